//! The messages in a topic's mailbox.

use super::compaction::Compactor;
use super::offloader::Offloader;
use super::publisher::{Append, Publish, Publisher};
use super::request::{
    AdminRequest, Admitted, Attach, ConsumerRequest, ConsumerSpec, ProducerKey, ProducerSpec,
};
use super::retention::Retention;
use super::subscriptions::Subscriptions;
use super::suspended::SuspendedClients;
use super::transactions::Transactions;
use crate::state::continuation::{Continuation, Resume};
use geminga_bookie_client::registry::suspects::Suspect;
use geminga_broker_dispatch::ConsumerKey;
use geminga_broker_rules::{Reply, TopicError, transaction};
use geminga_broker_storage::cursor::WriteError;
use geminga_broker_storage::managed_ledger::{Event, Output};
use geminga_common::mailbox::Mailbox;
use std::sync::Arc;

pub(crate) enum Message {
    AddProducer(Box<ProducerSpec>, Reply<Attach<Admitted>>),
    Publish(Publish),
    Append(Box<Append>),
    /// Removes a producer. The reply is sent after the producer's last pending send is answered.
    RemoveProducer(ProducerKey, Option<Reply<()>>),
    Subscribe(Box<ConsumerSpec>, Reply<Attach<ConsumerKey>>),
    Consumer(ConsumerKey, ConsumerRequest),
    Admin(Box<AdminRequest>),
    Transaction(transaction::Request, Reply<transaction::Response>),
    /// Asks whether the topic has no producer, no consumer and no entry.
    IsUnused(Reply<bool>),
    /// Asks whether no dispatch or read for a subscription is in progress.
    #[cfg(any(test, feature = "test-util"))]
    IsSettled(Reply<bool>),
    /// Wakes the task, which checks for new policies whenever it wakes.
    PoliciesChanged,
    /// These bookies seem to have failed; an open ledger that uses one should probe it.
    SuspectBookies(Arc<Vec<Suspect>>),
    /// Unloads the topic, but returns its clients instead of closing them.
    Suspend(Reply<SuspendedClients>),
    /// Another broker owns the topic now: end without writing or closing anything.
    OwnershipLost(Reply<()>),
    Log(Event),
    /// A request that has waited for a read of the ledger list.
    Listed(Box<(Message, Result<(), TopicError>)>),
    /// The result of a call to a log that has no ledgers, or of a read after its conversion.
    LogOutput(Output),
    /// The record of a non-persistent topic that is being deleted or freed is gone (`true`), or is kept.
    RecordDeleted(Result<bool, TopicError>, Reply<()>),
    /// The cursor log has stored all earlier writes, so the deletion of the topic can go on.
    CursorsWritten(Result<(), WriteError>, Reply<()>),
    Subscriptions(Continuation<Subscriptions>),
    Retention(Continuation<Retention>),
    Publisher(Continuation<Publisher>),
    Compactor(Continuation<Compactor>),
    Transactions(Continuation<Transactions>),
    /// A callback that needs only the state that all parts share.
    State(Continuation<()>),
    /// Like [`Self::State`], for a callback that gives no subscription work.
    Reader(Continuation<()>),
    Offloader(Continuation<Offloader>),
}

pub(crate) fn resume<P: 'static>(
    mailbox: &Mailbox<Message>,
    wrap: fn(Continuation<P>) -> Message,
) -> Resume<P> {
    let mailbox = mailbox.clone();
    Resume::new(move |then| mailbox.put(wrap(then)))
}

impl Message {
    pub(crate) fn as_publish(&self) -> Option<&Publish> {
        if let Self::Publish(publish) = self { Some(publish) } else { None }
    }
}
