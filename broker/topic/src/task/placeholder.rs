//! Creates the placeholder subscription before the sends that need it are stored.

use crate::message::{Message, resume};
use crate::publisher::{Publish, Publisher, keeping, publish_allowed};
use crate::state::TopicState;
use crate::subscriptions::{Subscriptions, placeholder};
use geminga_common::mailbox::Mailbox;

pub(super) fn publish(
    publisher: &mut Publisher,
    subs: &mut Subscriptions,
    topic: &mut TopicState,
    mailbox: &Mailbox<Message>,
    publish: Publish,
) {
    let Some(publish) = keeping::unless_held(publisher, publish) else { return };
    let needed = keeping::needed(publisher, topic, &publish, || placeholder::has_subscription(subs));
    let Some(keep) = needed.filter(|keep| !placeholder::is_kept(subs, topic, *keep)) else {
        return publish_allowed(publisher, topic, publish);
    };
    let key = publish.producer;
    keeping::hold(publisher, publish);
    let kept = resume(mailbox, Message::Publisher)
        .reply(move |publisher, topic, result| keeping::release(publisher, topic, key, result));
    placeholder::keep(subs, topic, keep, kept);
}
