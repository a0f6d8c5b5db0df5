//! The publisher and the groups that a client has open on a topic, so that calls need no set-up.

use crate::names;
use crate::settings::{self, CONSUME, GroupSettings, TopicSettings};
use crate::timers::TimerWriter;
use crate::wire::{Code, Resource, Status};
use geminga_broker_gateway::{
    Consumer, Core, GatewayError, Message, PublishOptions, Published, Publisher, Reader, Session, Start,
    SubscribeOptions, Topic,
};
use geminga_broker_rules::Client;
use geminga_broker_rules::quota::Arrival;
use geminga_common::checksum::crc32c;
use geminga_common::names::{SubscriptionName, TopicName};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::{Mutex, OnceCell, watch};
use tokio::time::{Instant, timeout};

/// How long a group's settings are cached.
const SETTINGS_TTL: Duration = Duration::from_secs(2);
/// The first partition has the settings. While it moves, the cached ones stay in use for the other partitions.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(200);
const GROUPS_MAX: usize = 16;
const READERS_MAX: usize = 256;

/// A consumer group on one topic.
pub(crate) struct Group {
    pub(crate) name: SubscriptionName,
    pub(crate) subscription: Arc<Consumer>,
    pub(crate) settings: GroupSettings,
    /// Identifies the topic and the group in receipt handles.
    pub(crate) scope: u32,
    expires: Instant,
}

/// Reads a topic by offset.
pub(crate) struct OpenReader {
    /// The group, and whether the reader serves its pulls. Other reads would discard what it has read ahead.
    key: (String, bool),
    pub(crate) handle: Reader,
    /// The queues from which the client has pulled.
    pub(crate) started: parking_lot::Mutex<HashSet<u32>>,
}

pub(crate) struct OpenTopic {
    /// The topic as the client names it.
    pub(crate) resource: Resource,
    pub(crate) name: TopicName,
    pub(crate) handle: Topic,
    connection: Arc<dyn Client>,
    /// The session of a Remoting client.
    remoting: Option<Session>,
    publisher: OnceCell<Publisher>,
    /// For dead letters and committed messages.
    mover: OnceCell<Publisher>,
    pub(crate) timer_writer: TimerWriter,
    /// Most recently opened first.
    readers: Mutex<Vec<Arc<OpenReader>>>,
    /// Most recently refreshed first.
    groups: Mutex<Vec<Arc<Group>>>,
    is_stale: AtomicBool,
    /// Valid until the catalog changes.
    send_settings: parking_lot::Mutex<(Option<Arc<TopicSettings>>, watch::Receiver<u64>)>,
}

impl OpenTopic {
    pub(super) fn new(
        resource: Resource,
        name: TopicName,
        handle: Topic,
        connection: Arc<dyn Client>,
        catalog_changes: watch::Receiver<u64>,
        remoting: Option<Session>,
    ) -> Self {
        Self {
            resource,
            name,
            handle,
            connection,
            remoting,
            publisher: Default::default(),
            mover: OnceCell::new(),
            timer_writer: Default::default(),
            readers: Default::default(),
            groups: Default::default(),
            is_stale: Default::default(),
            send_settings: (None, catalog_changes).into(),
        }
    }

    pub(crate) fn is_stale(&self) -> bool {
        self.is_stale.load(Relaxed)
    }

    /// Converts the error of a publisher or subscription. After a final one, the next call opens the topic again.
    pub(crate) fn failed(&self, error: GatewayError) -> Status {
        use GatewayError::{Forbidden, Refused, SubscriptionNotFound, TopicNotFound};
        if matches!(error, Forbidden(_) | Refused(_) | SubscriptionNotFound(_) | TopicNotFound(_)) {
            self.is_stale.store(true, Relaxed);
        }
        error.into()
    }

    pub(crate) fn settings(&self) -> Result<TopicSettings, Status> {
        TopicSettings::parse(self.handle.properties()?)
    }

    /// Like [`Self::settings`], but cached. The caller must check the client's permission.
    pub(crate) fn send_settings(&self) -> Result<Arc<TopicSettings>, Status> {
        let (cached, changes) = &mut *self.send_settings.lock();
        if changes.has_changed().unwrap_or(true) {
            changes.mark_unchanged();
            *cached = None;
        }
        match cached {
            Some(settings) => Ok(settings.clone()),
            None => Ok(cached.insert(Arc::new(self.settings()?)).clone()),
        }
    }

    pub(crate) async fn publisher(&self) -> Result<&Publisher, GatewayError> {
        self.publisher_for(Arrival::New).await
    }

    pub(crate) async fn publisher_for(&self, arrival: Arrival) -> Result<&Publisher, GatewayError> {
        let open = || {
            // Broadcasting consumers create no subscription, so the messages could wait for the first one forever.
            let keeps_unclaimed = self.remoting.as_ref().is_none_or(|it| !it.keeps_entries(&self.name));
            Box::pin(self.handle.publisher_for(arrival, &self.connection, keeps_unclaimed))
        };
        let slot = if arrival == Arrival::New { &self.publisher } else { &self.mover };
        slot.get_or_try_init(open).await
    }

    pub(crate) fn has_publisher(&self) -> bool {
        self.publisher.initialized()
    }

    /// With an empty group, the reader can only find offsets.
    pub(crate) async fn reader(&self, group: &str, is_for_pulls: bool) -> Result<Arc<OpenReader>, Status> {
        let mut readers = self.readers.lock().await;
        if let Some(open) = readers.iter().find(|it| it.key.0 == group && it.key.1 == is_for_pulls) {
            return Ok(open.clone());
        }
        let name = (!group.is_empty()).then(|| names::group(group)).transpose()?;
        let handle = Box::pin(self.handle.reader(&self.connection, name)).await?;
        readers.insert(
            0,
            Arc::new(OpenReader {
                key: (group.to_owned(), is_for_pulls),
                handle,
                started: Default::default(),
            }),
        );
        readers.truncate(READERS_MAX);
        Ok(readers[0].clone())
    }

    pub(crate) async fn publish(&self, arrival: Arrival, messages: &[Message]) -> Result<Published, Status> {
        let published = self.publisher_for(arrival).await?.publish(messages, PublishOptions::default());
        published.await.map_err(|error| self.failed(error))
    }

    pub(super) async fn group(&self, core: &Core, name: &str) -> Result<Arc<Group>, Status> {
        let mut groups = self.groups.lock().await;
        let old = match groups.iter().position(|it| it.name.as_str() == name) {
            Some(at) if Instant::now() < groups[at].expires => return Ok(groups[at].clone()),
            at => at.map(|at| groups.remove(at)),
        };
        let group = Arc::new(Box::pin(self.open_group(core, names::group(name)?, old)).await?);
        groups.insert(0, group.clone());
        groups.truncate(GROUPS_MAX);
        Ok(group)
    }

    async fn open_group(
        &self,
        core: &Core,
        name: SubscriptionName,
        old: Option<Arc<Group>>,
    ) -> Result<Group, Status> {
        let time_limit = if old.is_some() { REFRESH_TIMEOUT } else { Duration::MAX };
        let settings = match timeout(time_limit, self.handle.subscription_properties(&name)).await {
            Ok(own) => {
                let mut properties = settings::of_group(core, self.name.namespace(), name.as_str());
                Code::Forbidden
                    .unless(!settings::is_off(&properties, CONSUME), "the group's consumeEnable is false")?;
                properties.extend(own?.unwrap_or_default());
                self.settings()?.group(&properties)?
            }
            Err(_) => old.as_ref().map(|old| old.settings.clone()).unwrap_or_default(),
        };
        let subscription = match old.filter(|old| old.settings.is_fifo == settings.is_fifo) {
            Some(old) => old.subscription.clone(),
            None => {
                let options = SubscribeOptions {
                    name: name.clone(),
                    durable: true,
                    fifo: settings.is_fifo,
                    start: Start::Earliest,
                };
                Arc::new(self.handle.consumer(&self.connection, options).await?)
            }
        };
        let scope = crc32c(format!("{} {name}", self.name).as_bytes());
        Ok(Group { name, subscription, settings, scope, expires: Instant::now() + SETTINGS_TTL })
    }
}
