//! Handles the results that the topic's log reports.

use super::{Phase, RecordChange, TopicTask};
use crate::indexed::batch_index;
use crate::log::TopicLog;
use crate::subscriptions::{self};
use geminga_bookie_client::ledgers::AppendError;
use geminga_broker_rules::TopicError;
use geminga_broker_storage::managed_ledger as ml;
use geminga_common::error::Coded as _;

impl TopicTask {
    pub(super) fn handle_outputs(&mut self) {
        let mut outputs = std::mem::take(&mut self.outputs);
        // Update the tenant's usage before any client learns of these outputs.
        self.topic.size.set_stored(self.topic.log.stored_bytes());
        if outputs.iter().any(|o| matches!(o, ml::Output::RecordChanged { .. } | ml::Output::Trimmed { .. }))
        {
            self.topic.size.set_offloaded(self.topic.log.offloaded_bytes());
        }
        for output in outputs.drain(..) {
            self.handle_output(output);
        }
        self.outputs = outputs;
    }

    pub(super) fn handle_output(&mut self, output: ml::Output) {
        if !matches!(output, ml::Output::Read { .. }) {
            self.subscriptions.activate_all();
        }
        let topic = &mut self.topic;
        match output {
            ml::Output::Appended { first, count } => self.parts.publisher.appended(topic, first, count),
            ml::Output::AppendFailed { count, error } => {
                self.parts.publisher.append_failed(topic, count, &error)
            }
            ml::Output::Read { token, result } if self.parts.delivery.awaits(token) => {
                self.parts.delivery.read_done(&mut self.subscriptions, topic, token, result);
            }
            ml::Output::Read { token, result } => topic.read_done(token, result),
            ml::Output::Found { token, result } => topic.search_done(token, result),
            ml::Output::RecordChanged { token, result } if self.parts.offloader.awaits(token) => {
                self.parts.offloader.record_changed(topic, token, result);
            }
            ml::Output::RecordChanged { token, result } => {
                let result = result.map_err(|error| TopicError::Metadata(error.code(), error.to_string()));
                match (self.record_changes.remove(&token), topic.take_side_change(token)) {
                    (Some(change), _) => self.record_changed(change, result),
                    (_, Some(then)) => then(topic, result),
                    (None, None) => self.parts.publisher.record_changed(topic, token, result),
                }
            }
            ml::Output::Listed => subscriptions::listing::listed(&mut self.subscriptions, topic),
            ml::Output::Trimmed { first, ledgers } => {
                tracing::debug!(topic = %topic.name, %first, ledgers, "trimmed consumed ledgers");
            }
            ml::Output::Poisoned(ml::PoisonReason::Writer(AppendError::DiskFull)) => self.disk_full(),
            ml::Output::Poisoned(reason) => {
                self.ownership_in_doubt |= matches!(reason, ml::PoisonReason::RecordLost);
                self.fail(&TopicError::storage(&reason));
            }
        }
    }

    fn record_changed(&mut self, change: RecordChange, result: Result<(), TopicError>) {
        match change {
            // A ledger that could not be closed is recovered when the topic is next loaded.
            RecordChange::Close if self.phase == Phase::Ended => {}
            RecordChange::Close => {
                self.parts.publisher.unload(&self.topic);
                batch_index::unload(&mut self.topic);
                self.phase = Phase::Unloading { ledger_closed: true };
            }
            RecordChange::Terminate(reply) => {
                if result.is_ok() {
                    self.parts.publisher.close_all(&TopicError::Terminated);
                }
                // Of two concurrent requests to terminate, the second fails only because the first succeeded.
                let result = if self.topic.log.is_terminated() { Ok(()) } else { result };
                reply.send(result.map(|()| self.topic.log.last_confirmed()));
            }
            RecordChange::Delete(reply) => {
                self.is_deleted = result.is_ok();
                if self.is_deleted {
                    self.topic.context.quotas.storage.remove(&self.topic.name, &self.topic.size);
                }
                self.after_exit.push((reply, result));
                self.end(&TopicError::NotReady);
            }
        }
    }

    /// Ends the topic because the disk is full. Loading it again would fail in the same way, so its producers
    /// must back off.
    fn disk_full(&mut self) {
        let name = &self.topic.name;
        let failure = self.topic.context.disk_full.lock().failed(name, self.topic.mono());
        let since = failure.since;
        let pause = failure.pause;
        if failure.should_log {
            tracing::warn!(
                topic = %name, ?since, ?pause,
                "the store's disk is full: the topic takes no messages and refuses producers for a while; free disk space"
            );
        } else {
            tracing::debug!(topic = %name, ?since, ?pause, "the store's disk is still full");
        }
        self.end(&TopicError::DiskFull(pause));
    }
}
