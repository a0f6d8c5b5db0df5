//! A broker's connections to the in-memory bookies, with the deadlines of the gRPC client.

use crate::network::{Lane, Request, Step};
use crate::process::{Node, Process};
use crate::shared::remote_store::now;
use crate::sim::{Seen, count};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use geminga_bookie_client::grpc;
use geminga_bookie_client::in_memory_bookies::MemoryBookies;
use geminga_bookie_client::ownership::is_recovery;
use geminga_bookie_client::registry::record::{BookieRecord, Labels, LiveRecord, NodeState};
use geminga_bookie_client::rpc::*;
use geminga_common::ids::{EntryId, LedgerId, Term};
use geminga_common::metadata::keys::Keys;
use geminga_common::metadata::{MetadataStore, Op, Txn};
use geminga_common::tasks::{OnFailure, TaskGroup};
use std::sync::Arc;
use tokio::sync::oneshot;

const TIMED_OUT: ControlError = ControlError::Unknown("timed out");

type Control<T> = BoxFuture<'static, Result<T, ControlError>>;

pub(crate) fn register(bookies: &MemoryBookies, store: &dyn MetadataStore, keys: &Keys) {
    for BookieRef { id, incarnation } in bookies.refs() {
        let live = LiveRecord { incarnation, address: format!("{id}:1"), process: 1 };
        let record = BookieRecord {
            incarnation,
            boot: 1,
            address: live.address.clone(),
            labels: Labels { zone: id.to_string(), ..Labels::default() },
            state: NodeState::ReadWrite,
            capacity_bytes: 0,
            entry_bytes_max: None,
            damage: 0,
            room: Default::default(),
        };
        let ops =
            vec![Op::put(keys.bookie(&id), record.encode()), Op::put(keys.live_bookie(&id), live.encode())];
        now(store.txn(Txn { compares: Vec::new(), ops })).unwrap();
    }
}

pub(crate) struct RemoteBookies {
    process: Arc<Process>,
    tasks: TaskGroup,
    bookies: MemoryBookies,
    lanes: Vec<(BookieRef, Lane)>,
    config: grpc::Config,
}

impl RemoteBookies {
    pub(crate) fn new(process: Arc<Process>, tasks: TaskGroup, bookies: MemoryBookies) -> Self {
        let lanes = bookies.refs().into_iter().map(|it| (it, Lane::default())).collect();
        Self { process, tasks, bookies, lanes, config: grpc::Config::new("", "") }
    }

    fn index(&self, of: &BookieRef) -> usize {
        self.lanes.iter().position(|(it, _)| it == of).expect("a registered bookie")
    }

    fn call<T: Send + 'static>(
        &self,
        to: &BookieRef,
        unanswered: T,
        serve: impl FnOnce(&MemoryBookies, &BookieRef) -> BoxFuture<'static, T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let bookies = self.bookies.clone();
        let bookie = to.clone();
        let timeout = self.config.control_deadline;
        let request = Request {
            from: &self.process,
            to: Node::Bookie(self.index(to)),
            timeout,
            step: None,
            lane: None,
        };
        request
            .send(async move { serve(&bookies, &bookie).await }.boxed())
            .map(|it| it.unwrap_or(unanswered))
            .boxed()
    }
}

impl BookieRpc for RemoteBookies {
    fn add(&self, to: &BookieRef, add: Add, done: AddDone) {
        let bookies = self.bookies.clone();
        let bookie = to.clone();
        let index = self.index(to);
        if add.term > Term(1) && !is_recovery(add.term) {
            count(Seen::AddedToResumedLedger);
        }
        let request = Request {
            from: &self.process,
            to: Node::Bookie(index),
            timeout: self.config.add_deadline,
            step: (index == 0 && !add.entries.is_empty()).then_some(Step::Data),
            lane: Some(&self.lanes[index].1),
        };
        let response = request.send(Box::pin(async move {
            let (stored, result) = oneshot::channel();
            bookies.add(&bookie, add, Box::new(|it| _ = stored.send(it)));
            result.await.unwrap()
        }));
        let finish = response.map(|it| done(it.unwrap_or(Err(AddError::Unknown("timed out")))));
        self.tasks.spawn("add", OnFailure::StopProcess, finish);
    }

    fn read(&self, to: &BookieRef, read: Read) -> BoxFuture<'static, ReadAnswer> {
        self.call(to, ReadAnswer::Unknown(UnknownReason::Unreachable), move |it, to| it.read(to, read))
    }

    fn fence_tail(&self, to: &BookieRef, ledger: LedgerId, term: Term, from: EntryId) -> Control<Tail> {
        count(Seen::LedgerFenced);
        self.call(to, Err(TIMED_OUT), move |it, to| it.fence_tail(to, ledger, term, from))
    }

    fn fence_many(&self, to: &BookieRef, fences: Vec<(LedgerId, Term)>) -> Control<LedgerEnds> {
        self.call(to, Err(TIMED_OUT), move |it, to| it.fence_many(to, fences))
    }

    fn seal(&self, to: &BookieRef, ledger: LedgerId, last: Option<EntryId>) -> Control<()> {
        self.call(to, Err(TIMED_OUT), move |it, to| it.seal(to, ledger, last))
    }

    fn delete(&self, to: &BookieRef, ledger: LedgerId) -> Control<()> {
        count(Seen::LedgerDeleted);
        self.call(to, Err(TIMED_OUT), move |it, to| it.delete(to, ledger))
    }

    fn stat(&self, to: &BookieRef, ledger: LedgerId) -> Control<LedgerStat> {
        self.call(to, Err(TIMED_OUT), move |it, to| it.stat(to, ledger))
    }

    fn replicate(
        &self,
        to: &BookieRef,
        request: Replicate,
    ) -> BoxFuture<'static, Result<Replicated, ReplicateError>> {
        self.call(to, Err(TIMED_OUT.into()), move |it, to| it.replicate(to, request))
    }

    fn presence(&self, to: &BookieRef, ledger: LedgerId, ids: IdRange) -> Control<Presence> {
        self.call(to, Err(TIMED_OUT), move |it, to| it.presence(to, ledger, ids))
    }
}
