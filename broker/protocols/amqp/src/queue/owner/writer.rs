//! Appends a queue's messages, and confirms them. Each is one entry, or else a chunked message.

use crate::queue::link::{Notice, Notices};
use crate::queue::types::{QueueError, QueueSpec};
use bytes::Bytes;
use futures::FutureExt as _;
use geminga_bookie_client::entry::Kind;
use geminga_broker_gateway::session::{Appender, QueueRate, SharedLog};
use geminga_broker_gateway::{Core, NewBatch};
use geminga_broker_rpc::mailbox::Mailbox;
use geminga_broker_rules::Reply;
use geminga_broker_rules::format::NATIVE;
use geminga_broker_rules::quota::Arrival;
use geminga_common::clock::Mono;
use geminga_common::tasks::OnFailure;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

const RETRY_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Publish {
    pub(super) id: u64,
    pub(super) arrival: Arrival,
    pub(super) payload: Bytes,
    pub(super) link: Notices,
}

impl Publish {
    pub(super) fn confirm(&self, result: Result<(), QueueError>) {
        self.link.send(Notice::Confirm(self.id, result).into());
    }
}

enum Job {
    Publish(Publish),
    /// Dropped when the earlier jobs are done.
    Flush(oneshot::Sender<()>),
}

pub(super) struct QueueWriter {
    jobs: Mailbox<Job>,
    closing: CancellationToken,
    /// Cancelled when the writer has stopped, also because the topic was unloaded.
    pub(super) ended: CancellationToken,
}

impl QueueWriter {
    /// `log` is `None` for a queue in memory.
    pub(super) fn start(core: &Arc<Core>, spec: &QueueSpec, log: Option<SharedLog>) -> Self {
        let jobs = Mailbox::default();
        let [closing, ended] = [(); 2].map(|()| core.tasks().token().child_token());
        let task = WriterTask {
            core: core.clone(),
            log,
            appender: None,
            rate: QueueRate::publish(core, &spec.topic),
        };
        let run = task.run(jobs.clone(), closing.clone()).boxed();
        let end = ended.clone();
        core.tasks().spawn("queue writer", OnFailure::Log, async move {
            end.run_until_cancelled(run).await;
            end.cancel();
        });
        Self { jobs, closing, ended }
    }

    pub(super) fn publish(&self, message: Publish) {
        self.jobs.put(Job::Publish(message));
    }

    /// Waits until all earlier messages are confirmed.
    pub(super) async fn flush(&self) {
        let (done, flushed) = oneshot::channel();
        self.jobs.put(Job::Flush(done));
        self.ended.run_until_cancelled(flushed).await;
    }

    /// Waits for the appends in progress, and closes the producer.
    pub(super) async fn close(&self) {
        self.closing.cancel();
        self.ended.cancelled().await;
    }
}

/// Opens a producer that takes all `messages`, after failing those that the topic refuses. If it refuses new messages, it may
/// still take moved ones.
async fn open_appender(
    log: &SharedLog,
    messages: &mut VecDeque<Publish>,
) -> Result<(Appender, Arrival), QueueError> {
    let mut arrival = Arrival::New;
    loop {
        let refusal = match log.appender(arrival).await.map_err(QueueError::from) {
            Err(refusal @ QueueError::Refused(_)) => refusal,
            opened => return opened.map(|appender| (appender, arrival)),
        };
        let (refused, others) =
            messages.drain(..).partition::<VecDeque<_>, _>(|message| message.arrival == arrival);
        refused.iter().for_each(|message| message.confirm(Err(refusal.clone())));
        *messages = others;
        if messages.is_empty() {
            return Err(refusal);
        }
        arrival = Arrival::Moved;
    }
}

struct WriterTask {
    core: Arc<Core>,
    log: Option<SharedLog>,
    appender: Option<Appender>,
    /// Used only without a log, because a topic applies the rate itself.
    rate: QueueRate,
}

impl WriterTask {
    async fn run(mut self, jobs: Mailbox<Job>, closing: CancellationToken) -> Option<()> {
        loop {
            let mut messages = VecDeque::new();
            let mut flushes = Vec::new();
            for job in closing.run_until_cancelled(jobs.take_all()).await? {
                match job {
                    Job::Publish(message) => messages.push_back(message),
                    Job::Flush(done) => flushes.push(done),
                }
            }
            // Only the newest appends can fail, so repeating them keeps the order.
            while !messages.is_empty() {
                let pause =
                    self.write(&mut messages, &closing).await?.saturating_sub(self.core.clock().mono());
                if !pause.is_zero() {
                    closing.run_until_cancelled(tokio::time::sleep(pause)).await?;
                }
            }
        }
    }

    /// Confirms the messages that the publish rate allows, and returns when it allows more.
    fn confirm_in_memory(&mut self, messages: &mut VecDeque<Publish>) -> Mono {
        let now = self.core.clock().mono();
        let mut until = Mono::ZERO;
        while until <= now
            && let Some(message) = messages.pop_front()
        {
            until = self.rate.charge(message.payload.len(), now);
            message.confirm(Ok(()));
        }
        until
    }

    /// Writes messages until a publish rate is exceeded, so that no confirm waits for later messages. Leaves the
    /// others and those to repeat, and returns when to continue. `None` if the topic is unloaded or the queue closes.
    async fn write(&mut self, messages: &mut VecDeque<Publish>, closing: &CancellationToken) -> Option<Mono> {
        let Some(log) = &self.log else {
            return Some(self.confirm_in_memory(messages));
        };
        let (appender, arrival) = match self.appender.take().filter(|appender| !appender.is_closed()) {
            Some(appender) => (appender, Arrival::New),
            None => match Box::pin(open_appender(log, messages)).await {
                Ok(opened) => opened,
                Err(QueueError::Refused(_)) => return Some(Mono::ZERO),
                Err(_) => return None,
            },
        };
        let mut appends = Vec::new();
        let max_time_ms = self.core.clock().wall_ms();
        while (appends.is_empty() || !appender.is_throttled())
            && let Some(message) = messages.pop_front()
        {
            let mut chunks = log.chunks(Kind::Amqp, &message.payload);
            let (kind, last) =
                chunks.pop().map_or((Kind::Amqp, message.payload.clone()), |last| (NATIVE, last));
            if let Some(text) = self.core.size_limits().refusal(chunks.first().unwrap_or(&last).len()) {
                message.confirm(Err(QueueError::Refused(text)));
                continue;
            }
            let batch = |payload: Bytes| NewBatch {
                kind,
                payload: payload.into(),
                messages: 1,
                max_time_ms,
                sequence: None,
                is_transactional: false,
            };
            let (reply, result) = Reply::channel();
            // The last chunk fails if an earlier one does.
            let append = async {
                for chunk in chunks {
                    appender.append(batch(chunk), Reply::new(drop)).await;
                }
                appender.append(batch(last), reply).await;
            };
            tokio::select! {
                biased;
                () = append => {}
                () = closing.cancelled(), if appends.is_empty() => return None,
            }
            appends.push((message, result));
        }
        let mut failed = Vec::new();
        for (message, result) in appends {
            match tokio::task::unconstrained(result).await {
                Ok(stored) => {
                    message.confirm(stored.map(drop).map_err(|it| QueueError::Refused(it.to_string())))
                }
                Err(_) => failed.push(message),
            }
        }
        if failed.is_empty() {
            self.appender = Some(appender).filter(|_| arrival == Arrival::New);
            return Some(Mono::ZERO);
        }
        failed.into_iter().rev().for_each(|message| messages.push_front(message));
        Some(self.core.clock().mono() + RETRY_INTERVAL)
    }
}
