//! The log of a non-persistent topic. It holds only the entries of the current turn, whose size the publish
//! budget limits.
//!
//! All entries belong to one notional ledger. Its id is the time of the load, so message ids also rise across
//! reloads: some clients discard a message whose id is not above the last one.

use super::log::TopicLog;
use super::message::Message;
use geminga_bookie_client::entry::Header;
use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_storage::cursor::{Log, Span};
use geminga_broker_storage::managed_ledger::{
    Append, AppendRefused, Entry, EntryTime, Event, ManagedLedger, Output, ReadEntry, ReadLimit, ReadOutcome,
    Retention, Stats, Token,
};
use geminga_common::ids::{EntryId, LedgerId, MessageIndex, Position, TopicId};
use geminga_common::mailbox::Mailbox;
use std::collections::BTreeMap;

static NO_PROPERTIES: BTreeMap<String, String> = BTreeMap::new();

pub(crate) struct MemoryLog {
    mailbox: Mailbox<Message>,
    created_ms: u64,
    entries: Vec<ReadEntry>,
    /// The id of the first of `entries`.
    first: u64,
    next_index: u64,
    topic_epoch: Option<u64>,
    last_token: u64,
}

impl MemoryLog {
    pub(crate) fn new(mailbox: Mailbox<Message>, now_ms: u64) -> Self {
        let entries = Vec::new();
        Self {
            mailbox,
            created_ms: now_ms,
            entries,
            first: 0,
            next_index: 0,
            topic_epoch: None,
            last_token: 0,
        }
    }

    fn position(&self, entry: u64) -> Position {
        Position::new(LedgerId(self.created_ms), EntryId(entry))
    }

    /// The entries at and after a position.
    fn entries_from(&self, from: Position) -> &[ReadEntry] {
        &self.entries[(self.clamp(from).entry.0 - self.first) as usize..]
    }

    fn get(&self, at: Position) -> Option<&ReadEntry> {
        self.entries_from(at).first().filter(|read| read.position == at)
    }

    fn complete(&mut self, output: impl FnOnce(Token) -> Output) -> Token {
        self.last_token += 1;
        self.mailbox.put(Message::LogOutput(output(Token(self.last_token))));
        Token(self.last_token)
    }

    fn changed(&mut self) -> Token {
        self.complete(|token| Output::RecordChanged { token, result: Ok(()) })
    }
}

impl Log for MemoryLog {
    fn entries_between(&self, from: Position, to: Position) -> u64 {
        self.clamp(to).entry.0.saturating_sub(self.clamp(from).entry.0)
    }

    fn span_from(&self, from: LedgerId) -> Option<Span> {
        let end = self.end();
        (from <= end.ledger && end.entry.0 > 0).then_some(Span { ledger: end.ledger, entries: end.entry.0 })
    }

    fn end(&self) -> Position {
        self.position(self.first + self.entries.len() as u64)
    }

    fn settle(&self, position: Position) -> Position {
        position.max(self.first_position())
    }
}

impl TopicLog for MemoryLog {
    /// The id is used only to store cursors, and this log has none.
    fn topic_id(&self) -> TopicId {
        TopicId(u64::MAX)
    }

    fn topic_epoch(&self) -> Option<u64> {
        self.topic_epoch
    }

    fn properties(&self) -> &BTreeMap<String, String> {
        &NO_PROPERTIES
    }

    fn created_ms(&self) -> u64 {
        self.created_ms
    }

    fn is_terminated(&self) -> bool {
        false
    }

    fn stats(&self) -> Stats {
        Stats {
            entries_added: self.end().entry.0,
            entries: 0,
            bytes: 0,
            current_ledger_entries: 0,
            current_ledger_bytes: 0,
            last_ledger_created_ms: 0,
            last_ledger_creation_failure_ms: 0,
            rolls_for_repair: 0,
            pending_appends: 0,
            last_publish_ms: 0,
            last_confirmed: None,
            state: "NoLedger",
            offload: None,
            offloaded_bytes: 0,
            ledger_count: 0,
            ledgers: Vec::new(),
        }
    }

    fn stored_bytes(&self) -> u64 {
        0
    }

    fn offloaded_bytes(&self) -> u64 {
        0
    }

    fn first_position(&self) -> Position {
        self.position(self.first)
    }

    fn last_confirmed(&self) -> Option<Position> {
        None
    }

    fn previous_position(&self, _: Position) -> Option<Position> {
        None
    }

    fn clamp(&self, position: Position) -> Position {
        position.clamp(self.first_position(), self.end())
    }

    fn position_leaving(&self, _: u64) -> Position {
        self.first_position()
    }

    fn messages_between(&self, from: Position, to: Position) -> u64 {
        self.entries_between(from, to)
    }

    fn size_between(&self, _: Position, _: Position) -> u64 {
        0
    }

    fn entry_time(&self, _: Position) -> Option<EntryTime> {
        None
    }

    fn has_in_memory(&self, _: Position) -> bool {
        true
    }

    fn cached_batch_size(&self, at: Position) -> Option<u32> {
        self.get(at).map(|read| read.entry.header.messages)
    }

    fn last_batch(&self) -> Option<u32> {
        None
    }

    fn has_closed(&self, _: LedgerId) -> bool {
        false
    }

    fn has_open_ledger(&self) -> bool {
        false
    }

    fn first_ledger_ends_before(&self, _: Position) -> bool {
        false
    }

    fn next_trim_ms(&self, _: Option<Position>, _: Retention, _: u64) -> Option<u64> {
        None
    }

    fn on_event(&mut self, _: Event, _: &mut Vec<Output>) {}

    fn on_tick(&mut self, _: &mut Vec<Output>) {}

    /// The receipts follow in the next turn, so the entries count against the publish budget while they are
    /// held here.
    fn append(&mut self, entries: Vec<Append>) -> Result<(), AppendRefused> {
        let appended = Output::Appended { first: self.end(), count: entries.len() as u32 };
        self.entries.reserve(entries.len());
        for Append { kind, payload, messages, publish_ms, .. } in entries {
            let header = Header {
                kind,
                messages,
                first_index: MessageIndex(self.next_index),
                timestamp_ms: publish_ms,
                bytes_before: 0,
            };
            self.next_index += u64::from(messages);
            let entry = Entry { header, payload: (*payload).clone() };
            self.entries.push(ReadEntry::new(self.end(), entry));
        }
        self.mailbox.put(Message::LogOutput(appended));
        Ok(())
    }

    fn read(&mut self, from: Position, limit: ReadLimit, _: ReadClass) -> ReadOutcome {
        let entries = self.entries_from(from).iter().take(limit.entries.max(1));
        let entries = up_to_bytes(entries, limit.bytes);
        if entries.is_empty() { ReadOutcome::AtEnd } else { ReadOutcome::Ready(entries) }
    }

    fn read_at(&mut self, positions: &[Position], bytes_max: usize) -> ReadOutcome {
        ReadOutcome::Ready(up_to_bytes(positions.iter().filter_map(|at| self.get(*at)), bytes_max))
    }

    fn find_by_time(&mut self, _: u64) -> Token {
        self.complete(|token| Output::Found { token, result: Ok(None) })
    }

    fn set_batch(&mut self, _: Position, _: u32) {}

    /// Drops all entries if `floor` is the end of the log.
    fn trim(&mut self, floor: Option<Position>, _: Retention) {
        if floor == Some(self.end()) {
            self.first += std::mem::take(&mut self.entries).len() as u64;
        }
    }

    fn roll_now(&mut self) -> Token {
        self.changed()
    }

    fn set_topic_epoch(&mut self, epoch: u64) -> Token {
        self.topic_epoch = Some(epoch);
        self.changed()
    }

    /// The topic refuses the request before it reaches the log.
    fn terminate(&mut self) -> Token {
        let result = Err(geminga_broker_storage::managed_ledger::ChangeError::Dead);
        self.complete(|token| Output::RecordChanged { token, result })
    }

    fn close(&mut self) -> Token {
        self.changed()
    }

    fn delete(&mut self) -> Token {
        self.changed()
    }

    fn ledgers(&mut self) -> Option<&mut ManagedLedger> {
        None
    }
}

/// The first entry, and as many further ones as fit into `bytes_max`.
fn up_to_bytes<'a>(entries: impl Iterator<Item = &'a ReadEntry>, bytes_max: usize) -> Vec<ReadEntry> {
    let mut bytes = 0;
    let fits = |read: &&ReadEntry| {
        let is_first = bytes == 0;
        bytes += read.entry.size();
        is_first || bytes <= bytes_max
    };
    entries.take_while(fits).cloned().collect()
}
