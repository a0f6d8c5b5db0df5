//! The storage of one topic, as the topic's task uses it.

use geminga_bookie_client::rpc::ReadClass;
use geminga_broker_storage::cursor::{Log, Span};
use geminga_broker_storage::managed_ledger::{
    Append, AppendRefused, EntryTime, Event, ManagedLedger, Output, ReadLimit, ReadOutcome, Retention, Stats,
    Token,
};
use geminga_common::ids::{LedgerId, Position, TopicId};
use std::collections::BTreeMap;

/// Declares the `TopicLog` trait, and implements it for [`ManagedLedger`] by calling the methods of the same
/// names.
macro_rules! topic_log {
    (
        $($(#[$doc:meta])* fn $get:ident(&self $(, $get_arg:ident: $get_type:ty)*) -> $get_result:ty;)*
        ---
        $($(#[$set_doc:meta])* fn $set:ident(&mut self $(, $arg:ident: $type:ty)*) $(-> $result:ty)?;)*
    ) => {
        /// An ordered log of entries.
        ///
        /// No method blocks. One that returns a [`Token`], or a pending read, completes later with an [`Output`] that
        /// carries the token. Appends complete in order, and only once the entries are durable.
        pub(crate) trait TopicLog: Log + Send {
            $($(#[$doc])* fn $get(&self $(, $get_arg: $get_type)*) -> $get_result;)*
            $($(#[$set_doc])* fn $set(&mut self $(, $arg: $type)*) $(-> $result)?;)*

            /// The managed ledger behind the log, for offloading and bookie failures; `None` if it has none.
            fn ledgers(&mut self) -> Option<&mut ManagedLedger>;

            /// A lower bound of the timestamps from a position on.
            fn ledger_start_ms(&self, _at: Position) -> Option<u64> {
                None
            }
        }

        impl TopicLog for ManagedLedger {
            $(fn $get(&self $(, $get_arg: $get_type)*) -> $get_result { ManagedLedger::$get(self $(, $get_arg)*) })*
            $(fn $set(&mut self $(, $arg: $type)*) $(-> $result)? { ManagedLedger::$set(self $(, $arg)*) })*

            fn ledgers(&mut self) -> Option<&mut ManagedLedger> {
                Some(self)
            }

            fn ledger_start_ms(&self, at: Position) -> Option<u64> {
                ManagedLedger::ledger_start_ms(self, at)
            }
        }
    };
}

topic_log! {
    fn topic_id(&self) -> TopicId;
    fn topic_epoch(&self) -> Option<u64>;
    fn properties(&self) -> &BTreeMap<String, String>;
    fn created_ms(&self) -> u64;
    fn is_terminated(&self) -> bool;
    fn stats(&self) -> Stats;
    fn stored_bytes(&self) -> u64;
    fn offloaded_bytes(&self) -> u64;

    fn first_position(&self) -> Position;
    /// The last durable entry.
    fn last_confirmed(&self) -> Option<Position>;
    fn previous_position(&self, position: Position) -> Option<Position>;
    /// The nearest position that the log still holds, or its end.
    fn clamp(&self, position: Position) -> Position;
    /// The position that is about `bytes` before the end of the log.
    fn position_leaving(&self, bytes: u64) -> Position;
    fn size_between(&self, from: Position, to: Position) -> u64;
    /// Exact for whole ledgers, and estimated within one.
    fn messages_between(&self, from: Position, to: Position) -> u64;
    /// An entry's time stamp or an estimate, without a read.
    fn entry_time(&self, at: Position) -> Option<EntryTime>;

    /// Whether a read at this position completes at once, without waiting for storage.
    fn has_in_memory(&self, from: Position) -> bool;
    fn cached_batch_size(&self, at: Position) -> Option<u32>;
    /// The batch size of the last entry, if it was recorded with `set_batch`.
    fn last_batch(&self) -> Option<u32>;
    fn has_closed(&self, ledger: LedgerId) -> bool;
    /// Whether the log has an open ledger. Only then does `on_tick` need to be called.
    fn has_open_ledger(&self) -> bool;
    /// Whether the first ledger ends, or will end, before this position.
    fn first_ledger_ends_before(&self, to: Position) -> bool;
    /// When `trim` could next delete something, in milliseconds since 1970.
    fn next_trim_ms(&self, floor: Option<Position>, retention: Retention, now_ms: u64) -> Option<u64>;
    ---
    fn on_event(&mut self, event: Event, outputs: &mut Vec<Output>);
    /// Checks whether the open ledger is due for time-based rollover.
    fn on_tick(&mut self, outputs: &mut Vec<Output>);

    fn append(&mut self, entries: Vec<Append>) -> Result<(), AppendRefused>;
    fn read(&mut self, from: Position, limit: ReadLimit, class: ReadClass) -> ReadOutcome;
    fn read_at(&mut self, positions: &[Position], bytes_max: usize) -> ReadOutcome;
    fn find_by_time(&mut self, time_ms: u64) -> Token;
    fn set_batch(&mut self, at: Position, messages: u32);

    /// Deletes ledgers below `floor` that retention does not keep. A trim that is already in progress uses
    /// the arguments of the latest call.
    fn trim(&mut self, floor: Option<Position>, retention: Retention);
    fn roll_now(&mut self) -> Token;
    fn set_topic_epoch(&mut self, epoch: u64) -> Token;
    fn terminate(&mut self) -> Token;
    fn close(&mut self) -> Token;
    fn delete(&mut self) -> Token;
}

impl Log for Box<dyn TopicLog> {
    fn span_from(&self, from: LedgerId) -> Option<Span> {
        (**self).span_from(from)
    }

    fn end(&self) -> Position {
        (**self).end()
    }

    fn settle(&self, position: Position) -> Position {
        (**self).settle(position)
    }

    fn entries_between(&self, from: Position, to: Position) -> u64 {
        (**self).entries_between(from, to)
    }
}
