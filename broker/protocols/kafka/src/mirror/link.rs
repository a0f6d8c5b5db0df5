//! One mirror with its parsed settings, and its topics on this side.

use crate::catalog::TopicInfo;
use crate::context::{Ports, Shared};
use anyhow::{Context as _, Result, anyhow, bail, ensure};
use geminga_api::mirrors::{Mirror, MirrorTls};
use geminga_api::users::ScramMechanism;
use geminga_broker_auth::{Permission, Resource};
use geminga_broker_catalog::Secret;
use geminga_broker_catalog::mirrors::TopicMirror;
use geminga_broker_gateway::Session;
use geminga_broker_gateway::session::Admin;
use geminga_broker_gateway::topology::Endpoint;
use geminga_broker_rpc::Caller;
use geminga_broker_rules::TopicError;
use geminga_common::log_limit::LogLimiter;
use geminga_common::names::NamespaceName;
use geminga_common::tls::{Connector, system_ca_file};
use regex::{Regex, RegexBuilder};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The record `mirror/{tenant}/{ns}`, in the versioned JSON format.
pub(super) type Record = Stored<Secret<Mirror>>;

/// The reason of each topic or group that cannot be copied.
pub(super) type Failures = BTreeMap<String, String>;

/// A mirror, with its settings decrypted or as they are stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored<S = Mirror> {
    pub(super) namespace: NamespaceName,
    /// The record is void once the namespace has another.
    pub(super) incarnation: u64,
    pub(super) creator: Caller,
    pub(super) settings: S,
    /// The topics that it has promoted, which it does not create again.
    #[serde(default)]
    pub(super) promoted: BTreeSet<String>,
}

impl<S> Stored<S> {
    /// Whether its namespace still exists.
    pub(super) fn is_current(&self, shared: &Shared) -> bool {
        let catalog = shared.core.catalog();
        catalog.policies(&self.namespace).is_some()
            && catalog.incarnations().of(&self.namespace) == self.incarnation
    }

    pub(super) fn with_settings<T>(&self, settings: T) -> Stored<T> {
        Stored {
            namespace: self.namespace.clone(),
            incarnation: self.incarnation,
            creator: self.creator.clone(),
            settings,
            promoted: self.promoted.clone(),
        }
    }
}

pub(super) struct Link {
    pub(super) shared: Arc<Shared>,
    pub(super) ports: Arc<Ports>,
    pub(super) stored: Arc<Stored>,
    pub(super) servers: Vec<Endpoint>,
    pub(super) topics: Regex,
    pub(super) groups: Regex,
    pub(super) tls: Option<Connector>,
    /// `None` with PLAIN.
    pub(super) scram: Option<ScramMechanism>,
    log: LogLimiter,
}

fn whole_names(pattern: Option<&str>, default: &str) -> Result<Regex> {
    let build = |pattern: &str| RegexBuilder::new(pattern).size_limit(1 << 20).build();
    // Unbalanced parentheses could pair with those that are added.
    let pattern = pattern.unwrap_or(default);
    build(pattern)
        .and_then(|_| build(&format!("^(?:{pattern})$")))
        .with_context(|| format!("invalid regular expression {pattern:?}"))
}

fn endpoint(address: &str) -> Result<Endpoint> {
    let parts = address
        .trim()
        .rsplit_once(':')
        .and_then(|(host, port)| Some((host.trim_matches(['[', ']']), port.parse().ok()?)));
    let (host, port) = parts
        .filter(|(host, _)| !host.is_empty() && !host.contains('/'))
        .with_context(|| format!("{address:?} is not HOST:PORT"))?;
    Ok(Endpoint { host: host.to_owned(), port })
}

fn connector(MirrorTls { ca, certificate, key }: &MirrorTls) -> Result<Connector> {
    ensure!(certificate.is_some() == key.is_some(), "a client certificate and its key go together");
    let ca = match ca {
        Some(ca) => ca.clone(),
        None => std::fs::read_to_string(
            system_ca_file().context("the broker's system has no CAs. Give the source's CA")?,
        )?,
    };
    Ok(Connector::of_texts(ca, certificate.clone().zip(key.clone()))?)
}

impl Link {
    pub(super) fn new(shared: Arc<Shared>, ports: Arc<Ports>, stored: Arc<Stored>) -> Result<Self> {
        let settings = &stored.settings;
        ensure!(!settings.bootstrap_servers.is_empty(), "the source needs at least one broker");
        let scram = match settings.sasl.as_ref().map(|it| it.mechanism.as_str()) {
            None | Some("PLAIN") => None,
            Some("SCRAM-SHA-256") => Some(ScramMechanism::Sha256),
            Some("SCRAM-SHA-512") => Some(ScramMechanism::Sha512),
            Some(_) => bail!("the SASL mechanism must be PLAIN, SCRAM-SHA-256 or SCRAM-SHA-512"),
        };
        Ok(Self {
            servers: settings.bootstrap_servers.iter().map(|it| endpoint(it)).collect::<Result<_>>()?,
            topics: whole_names(settings.topics.as_deref(), "[^_].*")?,
            groups: whole_names(settings.groups.as_deref(), "(?s).*")?,
            tls: settings.tls.as_ref().map(connector).transpose()?,
            scram,
            log: LogLimiter::default(),
            shared,
            ports,
            stored,
        })
    }

    pub(super) fn namespace(&self) -> &NamespaceName {
        &self.stored.namespace
    }

    /// Logs an error after which the copy is repeated.
    pub(super) fn report(&self, error: anyhow::Error) {
        if let Some(suppressed) = self.log.admit(self.shared.core.clock().mono()) {
            let error = format!("{error:#}");
            tracing::warn!(namespace = %self.namespace(), error, suppressed, "a mirror cannot copy; retrying");
        }
    }

    /// Whether a topic of the source is to be created here.
    pub(super) fn selects(&self, name: &str) -> bool {
        self.topics.is_match(name) && !self.stored.promoted.contains(name)
    }

    /// The session of the mirror's creator, who must still be a super user.
    pub(super) async fn creator(&self) -> Result<(Session, Admin)> {
        let session = Session::of_caller(&self.shared.core, self.stored.creator.clone()).await?;
        let admin = session.admin(Permission::SuperUser, &Resource::Cluster)?;
        Ok((session, admin))
    }

    /// Permanently stops copying a topic.
    pub(super) async fn fail(&self, topic: &TopicInfo, reason: String) -> Result<()> {
        tracing::error!(topic = %topic.topic, reason, "a mirror topic has failed. Delete it to copy it again, or promote it by force");
        update(&self.shared, topic, |it| it.failure = Some(reason.clone())).await
    }
}

/// The topics of a namespace that a mirror has created, each with its state.
pub(super) async fn local_topics(
    shared: &Shared,
    namespace: &NamespaceName,
) -> Result<Vec<(Arc<TopicInfo>, TopicMirror)>> {
    let all = shared.catalog.list(namespace).await?.into_iter();
    Ok(all.filter_map(|info| info.record.mirror.clone().map(|mirror| (info, mirror))).collect())
}

/// Changes the state of a topic, unless it is promoted.
pub(super) async fn update(
    shared: &Shared,
    topic: &TopicInfo,
    change: impl Fn(&mut TopicMirror) + Sync,
) -> Result<()> {
    let updated = shared.core.catalog().update_topic_record(&topic.topic, |record| {
        record.mirror.iter_mut().filter(|it| !it.is_promoted()).for_each(&change);
        Ok(())
    });
    Ok(updated.await?)
}

/// The end of a partition on any broker.
pub(super) async fn local_end(shared: &Shared, topic: &TopicInfo, index: i32) -> Result<u64> {
    match shared.groups.bounds(&topic.partition(index)?).await {
        Ok(bounds) => Ok(bounds.end),
        Err(TopicError::NotFound(_)) => Ok(0),
        Err(error) => Err(anyhow!("partition {index} of {} is unavailable here: {error}", topic.name)),
    }
}
