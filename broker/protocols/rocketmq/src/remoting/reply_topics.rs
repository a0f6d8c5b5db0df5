//! The topics to which consumers send their replies.

use super::context::Context;

/// The topic that clients name in a reply.
pub(crate) fn is_reply_topic(cx: &Context, name: &str) -> bool {
    name.strip_suffix("_REPLY_TOPIC") == Some(&cx.peer.deps.core.config().cluster)
}
