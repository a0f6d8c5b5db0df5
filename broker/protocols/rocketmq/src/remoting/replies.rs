//! Request-reply. A reply is not stored: it goes straight to the connection that has sent the request, on any broker.
//!
//! A requester is the only member of a group whose name is its address. The broker adds a random part to the client's id, so
//! only those who have read a request can answer it, and nobody else can join.

use super::context::{Caller, Context};
use super::error::{ResponseCode, Result};
use super::frame::Command;
use super::members;
use super::message::{NAME_END, PROPERTY_END};
use crate::groups::{Description, Event, GroupLink, Member, Request};
use crate::message::{property, set_property};
use crate::remoting::send_fields::reply_fields;
use geminga_broker_gateway::Message;
use geminga_common::metadata::cluster_level::Level;
use geminga_common::rng::Rng;

const PUSH_REPLY: i32 = 326;
const REPLY_TO: &str = "REPLY_TO_CLIENT";
const STORED_REPLY_TO: &str = "rocketmq.system.REPLY_TO_CLIENT";
/// No consumer group has this character in its name.
const SEPARATOR: char = '~';
const CLIENT_ID_BYTES_MAX: usize = 255;

/// A request that a consumer forwards keeps its address.
pub(super) fn is_request(message: &Message) -> bool {
    property(message, STORED_REPLY_TO)
        .is_some_and(|it| it.len() <= CLIENT_ID_BYTES_MAX && !it.contains(SEPARATOR))
}

/// Gives a request the address of its sender, and makes sure that replies arrive there.
pub(super) async fn expect(cx: &Context, caller: &Caller, request: &mut Message) -> Result<()> {
    let core = &cx.peer.deps.core;
    if !core.has_level(Level::TENANT_ISOLATION) {
        return Ok(());
    }
    let client_id = property(request, STORED_REPLY_TO).unwrap_or_default();
    let open = async || {
        let mut random = Rng::from_system();
        let address = format!("{client_id}{SEPARATOR}{:016x}{:016x}", random.next_u64(), random.next_u64());
        let notices = cx.notices.clone();
        let budget = cx.budget.clone();
        let on_event = Box::new(move |event| {
            let Event::Reply(fields, body) = event else { return };
            // A client that is this far behind has stopped waiting.
            let Some(charge) = budget.try_take(body.len() as u64) else { return };
            let mut reply =
                fields.iter().fold(Command::one_way(PUSH_REPLY), |it, (name, value)| it.with(name, value));
            reply.body = body;
            let _or_it_times_out = notices.try_send((reply, Some(charge)));
        });
        let member = Member { id: client_id.to_owned(), description: Description::default(), on_event };
        let link = GroupLink::new(core, &caller.client.default_namespace, &address, Some(member));
        link.call(Request::Members).await.map(|_| (address, link))
    };
    let (address, _) = caller.inbox.get_or_try_init(open).await?;
    set_property(request, STORED_REPLY_TO, address);
    Ok(())
}

pub(super) async fn reply(
    cx: &Context,
    caller: &Caller,
    request: &Command,
    has_long_names: bool,
) -> Result<Command> {
    let core = &cx.peer.deps.core;
    core.require_level(Level::TENANT_ISOLATION, "RocketMQ's request-reply").await?;
    let size_max = core.config().max_message();
    if request.body.len() > size_max {
        return Err(
            ResponseCode::MessageIllegal.with(format!("the body exceeds the limit of {size_max} bytes"))
        );
    }
    let mut fields = reply_fields(request, has_long_names);
    let now_ms = caller.client.now_ms();
    let no_address = || ResponseCode::SystemError.with("the reply lacks the address of a request");
    let (_, properties) = fields.iter_mut().find(|(name, _)| name == "properties").ok_or_else(no_address)?;
    let mut pairs = properties.split(PROPERTY_END).filter_map(|it| it.split_once(NAME_END));
    let found = pairs.find(|(name, address)| *name == REPLY_TO && address.contains(SEPARATOR));
    let address = found.ok_or_else(no_address)?.1.to_owned();
    *properties = format!("PUSH_REPLY_TIME{NAME_END}{now_ms}{PROPERTY_END}{properties}");
    let added = [
        ("bornHost", cx.remote.clone()),
        ("storeHost", cx.local.to_string()),
        ("storeTimestamp", now_ms.to_string()),
    ];
    fields.extend(added.map(|(name, value)| (name.to_owned(), value)));
    let told =
        members::call(caller, &address, Request::Tell(Event::Reply(fields, request.body.clone()))).await?;
    ResponseCode::SystemError
        .unless(!told.members.is_empty(), "the sender of the request is no longer connected")?;
    Ok(Command::success().with("msgId", 0).with("queueId", 0).with("queueOffset", 0))
}
