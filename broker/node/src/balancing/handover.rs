//! Passes a bundle to another broker.
//!
//! The owner closes the bundle's topics and cursor log. The successor then replaces the owner key under its
//! own lease, in a transaction that compares the old value and raises the epoch. Finally the owner closes the
//! clients with the successor's address. The bundle has an owner throughout, and no ledger needs recovery.
//!
//! A crash at any step leaves an owner key that disappears with its lease, and at worst open ledgers. That is
//! the same state as after any other crash.

use super::suspension::Suspension;
use geminga_broker_cluster::Peer;
use geminga_broker_cluster::ownership::Member;
use geminga_broker_cluster::placement::requests::{Request, Status};
use geminga_broker_cluster::placement::{Assigner, BundleError};
use geminga_broker_topic::NewOwner;
use geminga_broker_topic::loading::Topics;
use geminga_common::names::Bundle;
use geminga_common::span;
use geminga_common::trace::traced;
use std::collections::BTreeSet;
use std::sync::Arc;

pub(super) struct Handover<'a> {
    pub(super) topics: &'a Topics,
    pub(super) assigner: &'a Assigner,
    pub(super) bundle: &'a Bundle,
}

impl Handover<'_> {
    /// Returns the broker with this id if it may serve the bundle and is ready to.
    pub(super) async fn named_successor(&self, id: &str) -> Result<Arc<Peer>, BundleError> {
        let peer = self.assigner.peers.get(id).ok_or_else(|| BundleError::UnknownBroker(id.to_owned()))?;
        let namespace = &self.bundle.namespace;
        let name = peer.member.name();
        if !self.assigner.eligible(namespace, &BTreeSet::new()).contains(&peer) {
            return Err(BundleError::Refused(format!(
                "a preferred zone, isolation policy or anti-affinity group keeps namespace {namespace} off broker {name}"
            )));
        }
        self.check_ready(&peer).await.map(|()| peer)
    }

    /// Returns the least loaded other broker that may serve the bundle and is ready to.
    pub(super) async fn best_successor(&self) -> Option<Arc<Peer>> {
        let own_id = &self.topics.bundles.ownership.member().id;
        // A broker that stays still counts when the rules divide the brokers among namespaces.
        let mut absent: BTreeSet<String> =
            self.topics.bundles.leaving.is_cancelled().then(|| own_id.clone()).into_iter().collect();
        loop {
            let mut candidates = self.assigner.eligible(&self.bundle.namespace, &absent);
            candidates.retain(|peer| peer.member.id != *own_id);
            let peer = self.assigner.choose(self.bundle, candidates).ok()?;
            if self.check_ready(&peer).await.is_ok() {
                return Some(peer);
            }
            absent.insert(peer.member.id.clone());
        }
    }

    async fn check_ready(&self, peer: &Peer) -> Result<(), BundleError> {
        let status: Status = Request::Ping.send(&self.assigner.link, peer).await?;
        if status.leaving || status.lease.is_none() || status.process != peer.process {
            let name = peer.member.name();
            return Err(BundleError::Unavailable(format!(
                "broker {name} is shutting down or has no valid lease"
            )));
        }
        Ok(())
    }

    /// Hands the bundle over. With `cooldown`, the balancer leaves it on the successor for a while.
    pub(super) async fn run(&self, successor: &Peer, cooldown: bool) -> Result<(), BundleError> {
        let span = span!("bundle.move", bundle = %self.bundle, to = successor.member.id);
        traced(span, self.hand_over(successor, cooldown)).await
    }

    async fn hand_over(&self, successor: &Peer, cooldown: bool) -> Result<(), BundleError> {
        let bundle = self.bundle;
        let clock = &self.topics.context.clock;
        let started = clock.mono();
        let suspension = Suspension::begin(self.topics, bundle).await?;
        let take =
            Request::Take { bundle: bundle.clone(), from: Some(suspension.grant.acquisition_id()), cooldown };
        let error = match take.send::<Member>(&self.assigner.link, successor).await {
            Ok(member) if member == successor.member => {
                tracing::info!(%bundle, to = member.id, took = ?clock.mono() - started, "handed the bundle over");
                suspension.finish(&NewOwner { member, tls: successor.tls.clone() });
                return Ok(());
            }
            Ok(member) => BundleError::Unavailable(format!("broker {} acquired the bundle first", member.id)),
            Err(error) => error,
        };
        tracing::warn!(%bundle, to = successor.member.id, %error, "the hand-over failed; releasing the bundle");
        suspension.abort(self.topics).await;
        Err(error)
    }
}
