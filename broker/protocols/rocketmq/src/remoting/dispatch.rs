//! Authenticates a request, and runs its handler.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::{group_admin, members, offsets, pull, queries, replies, retries, send, topics, transactions};
use crate::metrics::Counter;
use futures::FutureExt as _;
use geminga_common::budget::Permit;

const SEND: i32 = 10;
const PULL: i32 = 11;
const QUERY_MESSAGE: i32 = 12;
const QUERY_OFFSET: i32 = 14;
const COMMIT_OFFSET: i32 = 15;
const CREATE_TOPIC: i32 = 17;
const SEARCH_OFFSET: i32 = 29;
const MAX_OFFSET: i32 = 30;
const MIN_OFFSET: i32 = 31;
const HEARTBEAT: i32 = 34;
const UNREGISTER: i32 = 35;
const SEND_BACK: i32 = 36;
const END_TRANSACTION: i32 = 37;
const LIST_MEMBERS: i32 = 38;
const LOCK_QUEUES: i32 = 41;
const UNLOCK_QUEUES: i32 = 42;
const CHECK_FILTER: i32 = 46;
const ROUTE: i32 = 105;
const CLUSTER: i32 = 106;
const UPDATE_GROUP: i32 = 200;
const GROUP_CONNECTIONS: i32 = 203;
const LIST_TOPICS: i32 = 206;
const GROUP_PROGRESS: i32 = 208;
const DELETE_TOPIC: i32 = 215;
const DELETE_ROUTE: i32 = 216;
const RESET_OFFSETS: i32 = 222;
const GROUPS_OF_TOPIC: i32 = 300;
const SEND_V2: i32 = 310;
const SEND_BATCH: i32 = 320;
const REPLY: i32 = 324;
const REPLY_V2: i32 = 325;
const TOPIC_CONFIG: i32 = 351;
const LITE_PULL: i32 = 361;
const RECALL: i32 = 370;

pub(super) struct Response {
    /// `None` for a one-way request.
    pub(super) command: Option<Command>,
    pub(super) charge: Option<Permit>,
    pub(super) is_unauthenticated: bool,
}

pub(super) async fn run(cx: &Context, request: &Command) -> Response {
    let caller = cx.caller(request).await;
    let mut charge = None;
    let is_unauthenticated = matches!(&caller, Err(refusal) if refusal.0 == ResponseCode::NoPermission);
    let result = match caller {
        Ok(caller) => handle(cx, &caller, request, &mut charge).await,
        Err(_)
            if is_unauthenticated
                && request.code == ROUTE
                && request.fields.get("topic") == topics::TEMPLATE_TOPIC =>
        {
            Ok(topics::default_template(cx))
        }
        Err(refusal) => Err(refusal),
    };
    // Clients ask for the routes of topics that do not exist yet.
    if let Some(refusal) =
        result.as_ref().err().filter(|it| (request.code, it.0) != (ROUTE, ResponseCode::TopicNotFound))
    {
        cx.peer.deps.metrics.count(Counter::Errors, 1);
        let is_unseen =
            request.is_one_way() || matches!(request.code, HEARTBEAT | SEND_BACK | ROUTE | DELETE_TOPIC);
        // The gate logs missing permissions.
        if refusal.0 == ResponseCode::NotSupported || (is_unseen && refusal.0 != ResponseCode::NoPermission) {
            cx.warn(request.code, refusal);
        } else {
            tracing::debug!(code = request.code, ?refusal, "a RocketMQ Remoting request failed");
        }
    }
    Response { command: (!request.is_one_way()).then(|| request.answer(result)), charge, is_unauthenticated }
}

/// Boxing keeps each request from taking the memory of the largest handler.
async fn handle(
    cx: &Context,
    caller: &Caller,
    request: &Command,
    charge: &mut Option<Permit>,
) -> Result<Command> {
    let handler = match request.code {
        SEND | SEND_V2 | SEND_BATCH => return send::send(cx, caller, request, request.code == SEND).await,
        PULL | LITE_PULL => pull::pull(cx, caller, request, charge).boxed(),
        QUERY_OFFSET => offsets::query(caller, request).boxed(),
        COMMIT_OFFSET => offsets::commit(cx, caller, request).boxed(),
        SEARCH_OFFSET => offsets::search(caller, request).boxed(),
        MAX_OFFSET | MIN_OFFSET => offsets::bound(caller, request, request.code == MAX_OFFSET).boxed(),
        HEARTBEAT => members::heartbeat(cx, caller, request).boxed(),
        UNREGISTER => members::unregister(cx, caller, request).boxed(),
        LIST_MEMBERS => members::list(caller, request).boxed(),
        LOCK_QUEUES | UNLOCK_QUEUES => {
            members::lock(cx, caller, request, request.code == LOCK_QUEUES).boxed()
        }
        CHECK_FILTER => return members::check_filter(request),
        SEND_BACK => retries::send_back(cx, caller, request).boxed(),
        END_TRANSACTION => transactions::end(caller, request).boxed(),
        RECALL => send::recall(caller, request).boxed(),
        ROUTE => topics::route(cx, caller, request).boxed(),
        CLUSTER => return Ok(topics::cluster(cx)),
        CREATE_TOPIC => topics::create(caller, request).boxed(),
        DELETE_TOPIC | DELETE_ROUTE => topics::delete(cx, caller, request).boxed(),
        LIST_TOPICS => topics::list(caller).boxed(),
        TOPIC_CONFIG => topics::config(caller, request).boxed(),
        REPLY | REPLY_V2 => replies::reply(cx, caller, request, request.code == REPLY).boxed(),
        QUERY_MESSAGE => queries::by_key(cx, caller, request, charge).boxed(),
        UPDATE_GROUP => group_admin::update(caller, request).boxed(),
        GROUP_PROGRESS => group_admin::progress(cx, caller, request).boxed(),
        GROUP_CONNECTIONS => group_admin::connections(caller, request).boxed(),
        GROUPS_OF_TOPIC => group_admin::groups_of_topic(caller, request).boxed(),
        RESET_OFFSETS => group_admin::reset(cx, caller, request).boxed(),
        code => return Err(ResponseCode::NotSupported.with(format!(" request type {code} not supported"))),
    };
    handler.await
}
