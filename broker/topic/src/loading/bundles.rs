//! Maps topics to bundles, and bundles to their owners. A bundle without an owner is assigned to the least
//! loaded eligible broker.

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use geminga_broker_catalog::{Changes, Namespaces, Scope};
use geminga_broker_cluster::ownership::orphans::AssignedBundle;
use geminga_broker_cluster::ownership::{BundleOwner, Grant, Member, Ownership};
use geminga_broker_cluster::placement::requests::Request;
use geminga_broker_cluster::placement::{Assigner, BundleError};
use geminga_broker_cluster::{Assignment, Peer};
use geminga_broker_rules::TopicError;
use geminga_common::error::Code;
use geminga_common::ids::OwnerEpoch;
use geminga_common::names::{Bundle, NamespaceName, TopicName};
use geminga_common::tasks::{OnFailure, TaskGroup};
use parking_lot::Mutex;
use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// How often the owner of a topic is looked up while its bundle keeps being split.
const ATTEMPTS: usize = 4;

type Resolving = Shared<BoxFuture<'static, Result<BundleOwner, BundleError>>>;

/// Finds and acquires the bundles of topics.
#[derive(Clone)]
pub struct Bundles {
    /// The catalog.
    pub namespaces: Namespaces,
    /// The bundles that this broker owns.
    pub ownership: Ownership,
    /// The owners of all bundles.
    pub assignment: Arc<Assignment>,
    /// `None` in a standalone server.
    pub assigner: Option<Arc<Assigner>>,
    /// Cancelled when the broker starts to hand its bundles over before a shutdown.
    pub leaving: CancellationToken,
    tasks: TaskGroup,
    resolving: Arc<Mutex<HashMap<Bundle, Resolving>>>,
}

impl Bundles {
    pub(crate) fn new(
        namespaces: Namespaces,
        ownership: Ownership,
        assignment: Arc<Assignment>,
        assigner: Option<Assigner>,
        tasks: TaskGroup,
    ) -> Self {
        Self {
            namespaces,
            ownership,
            assignment,
            assigner: assigner.map(Arc::new),
            leaving: CancellationToken::new(),
            tasks,
            resolving: Arc::default(),
        }
    }

    /// The current bundles of a namespace that this broker maintains.
    pub fn assigned(&self, namespace: &NamespaceName) -> Vec<AssignedBundle> {
        self.namespaces.boundaries().list(namespace).iter().filter_map(|it| self.assignment.get(it)).collect()
    }

    /// Returns all namespaces now, and later each one whose record or owners have changed.
    pub fn namespace_changes(&self) -> Arc<Changes<NamespaceName>> {
        let changes = Arc::<Changes<_>>::default();
        self.namespaces.changed_scopes().forward(&changes, |scope| match scope {
            Scope::Namespace(name) => Some(name.clone()),
            _ => None,
        });
        self.assignment.forward(&changes, |bundle| Some(bundle.namespace.clone()));
        changes.extend(self.namespaces.all_namespaces());
        changes
    }

    /// Whether this is the epoch in which the bundles of a namespace get their first owners.
    pub fn is_first_epoch(&self, namespace: &NamespaceName, epoch: OwnerEpoch) -> bool {
        epoch.0 == self.namespaces.incarnations().of(namespace) + 1
    }

    /// The bundle of a topic.
    pub fn bundle_of(&self, name: &TopicName) -> Result<Bundle, TopicError> {
        match self.namespaces.boundaries().of(name.namespace()) {
            Some(bundles) => Ok(bundles.bundle_of(name)),
            None if self.namespaces.policies(name.namespace()).is_none() => {
                Err(TopicError::NamespaceNotFound(name.clone()))
            }
            None => {
                let corrupt = format!("the bundle boundaries of {} are corrupt", name.namespace());
                Err(TopicError::Metadata(Code::RECORD_UNREADABLE, corrupt))
            }
        }
    }

    /// Finds the owner of a topic's bundle, and assigns the bundle if it has none.
    pub async fn owner(&self, name: &TopicName) -> Result<BundleOwner, TopicError> {
        for _ in 0..ATTEMPTS {
            match self.resolve(&self.bundle_of(name)?).await {
                Err(BundleError::NoSuchBundle) => {}
                result => return Ok(result?),
            }
        }
        Err(TopicError::NotReady)
    }

    /// Returns this broker's ownership of the topic's bundle. Fails if another broker owns it or is assigned it.
    pub fn grant<'a>(&'a self, name: &'a TopicName) -> BoxFuture<'a, Result<Grant, TopicError>> {
        Box::pin(async move {
            let is_outdated =
                |grant: &Grant| grant.epoch.0 <= self.namespaces.incarnations().of(name.namespace());
            let mut owner = self.owner(name).await?;
            // This broker may learn of a new incarnation before it learns that it has lost the bundles of the old one.
            if let BundleOwner::Local(grant) = &owner
                && is_outdated(grant)
            {
                self.ownership.verify(&grant.bundle).await;
                owner = self.owner(name).await?;
            }
            match owner {
                BundleOwner::Local(grant) if is_outdated(&grant) => Err(TopicError::NotReady),
                BundleOwner::Local(grant) => Ok(grant),
                BundleOwner::Remote(member) => Err(TopicError::NotOwner(Box::new(member))),
            }
        })
    }

    /// Finds the owner of a bundle, and assigns the bundle if it has none. It waits for a hand-over or split
    /// on this broker. Concurrent calls for one bundle share the work.
    pub async fn resolve(&self, bundle: &Bundle) -> Result<BundleOwner, BundleError> {
        if let Some(grant) = self.ownership.held(bundle) {
            return Ok(BundleOwner::Local(grant));
        }
        let resolving = self
            .resolving
            .lock()
            .entry(bundle.clone())
            .or_insert_with(|| self.start_resolving(bundle))
            .clone();
        resolving.await
    }

    fn start_resolving(&self, bundle: &Bundle) -> Resolving {
        let bundles = self.clone();
        let bundle = bundle.clone();
        let resolve = async move {
            let result = bundles.find_or_assign(&bundle).await;
            if result == Err(BundleError::NoSuchBundle) {
                // The bundle was split. If this read fails, the watch brings the new boundaries.
                let _reloaded = bundles.namespaces.boundaries().reload(&bundle.namespace).await;
            }
            bundles.resolving.lock().remove(&bundle);
            result
        };
        let resolving = resolve.boxed().shared();
        // The work takes the bundle's lock, so it must finish even if all callers are cancelled.
        self.tasks.spawn("resolve bundle", OnFailure::Log, resolving.clone().map(drop));
        resolving
    }

    async fn find_or_assign(&self, bundle: &Bundle) -> Result<BundleOwner, BundleError> {
        if let Some(owner) = self.ownership.find(bundle).await? {
            return Ok(owner);
        }
        let Some(assigner) = &self.assigner else { return Ok(self.ownership.acquire(bundle, None).await?) };
        let own_id = &self.ownership.member().id;
        let mut absent: BTreeSet<String> =
            self.leaving.is_cancelled().then(|| own_id.clone()).into_iter().collect();
        let mut failure = None;
        loop {
            let peer = match assigner.choose(bundle, assigner.eligible(&bundle.namespace, &absent)) {
                Ok(peer) => peer,
                // This broker is leaving, or has just lost its lease: the client should ask another one.
                Err(_) if absent.contains(own_id) || assigner.peers.get(own_id).is_none() => {
                    return Err(BundleError::NoSession);
                }
                Err(error) => return Err(failure.unwrap_or(error)),
            };
            match self.assign(assigner, bundle, &peer, false).await {
                Err(error) if error != BundleError::NoSuchBundle && peer.member.id != *own_id => {
                    tracing::debug!(%bundle, broker = peer.member.id, %error, "cannot assign the bundle; trying another broker");
                    failure = Some(error);
                    absent.insert(peer.member.id.clone());
                }
                result => return result,
            }
        }
    }

    /// Makes `peer` the owner of a bundle unless it has one, and returns the owner.
    pub async fn assign(
        &self,
        assigner: &Assigner,
        bundle: &Bundle,
        peer: &Peer,
        cooldown: bool,
    ) -> Result<BundleOwner, BundleError> {
        let own_id = &self.ownership.member().id;
        if peer.member.id != *own_id {
            let take = Request::Take { bundle: bundle.clone(), from: None, cooldown };
            let owner: Member = take.send(&assigner.link, peer).await?;
            if owner.id != *own_id {
                return Ok(BundleOwner::Remote(owner));
            }
        }
        Ok(self.ownership.acquire(bundle, None).await?)
    }
}
