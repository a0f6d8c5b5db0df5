//! Sends requests to a work queue without keeping its topic loaded.

use crate::state::continuation::Resume;

use crate::subscriptions::subscription::queue::Work;

use crate::subscriptions::table::Subscriptions;

use geminga_common::names::SubscriptionName;

use std::sync::Arc;

#[derive(Clone)]
pub(crate) struct Address {
    pub(crate) resume: Resume<Subscriptions>,
    /// Its allocation distinguishes the queue from later ones on the same subscription.
    pub(crate) name: Arc<SubscriptionName>,
}

impl Address {
    pub(crate) fn find<'a>(&self, subs: &'a mut Subscriptions) -> Option<&'a mut Work> {
        subs.by_name
            .get_mut(&*self.name)?
            .work
            .as_deref_mut()
            .filter(|work| Arc::ptr_eq(&work.loader.name, &self.name))
    }

    pub(crate) fn run(&self, request: impl FnOnce(&mut Work) + Send + 'static) {
        let this = self.clone();
        self.resume.run(move |subs, topic| {
            if let Some(work) = this.find(subs).filter(|_| !topic.closing) {
                work.now_ms = topic.wall_ms();
                work.deleted_below = topic.batches.as_ref().map_or(0, |it| it.truncated.0);
                work.is_settled = false;
                request(work);
            }
        });
    }
}
