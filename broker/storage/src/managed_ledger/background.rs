//! Changes of the topic record that wait for a page, or for the metadata store's limit on background writes. Other
//! changes, such as rollovers, overtake them.

use super::context::Context;
use super::event::{Event, EventKind};
use super::history::Lookup;
use super::jobs::Job;
use futures::FutureExt as _;
use std::time::Duration;

/// The pause after a change of the layout was refused.
const RETRY_PAUSE: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Permit {
    #[default]
    None,
    Requested,
    Granted,
}

#[derive(Default)]
pub(super) struct Background {
    pub(super) waiting: Vec<Job>,
    /// The reads that the waiting jobs need, until they are started.
    pub(super) lookups: Vec<Lookup>,
    permit: Permit,
}

impl Background {
    /// Whether about `bytes` may be written now. If not, an event follows.
    pub(super) fn may_write(&mut self, cx: &Context, bytes: usize) -> bool {
        if self.permit == Permit::None {
            let meta = cx.deps.meta.clone();
            let mut paced = Box::pin(async move { meta.pace(bytes).await });
            if (&mut paced).now_or_never().is_some() {
                return true;
            }
            self.wait_for(cx, paced);
        }
        let is_granted = self.permit == Permit::Granted;
        if is_granted {
            self.permit = Permit::None;
        }
        is_granted
    }

    pub(super) fn pause(&mut self, cx: &Context) {
        self.wait_for(cx, tokio::time::sleep(RETRY_PAUSE));
    }

    fn wait_for(&mut self, cx: &Context, wait: impl Future<Output = ()> + Send + 'static) {
        self.permit = Permit::Requested;
        cx.spawn("background write", wait.map(|()| Event(EventKind::Paced)));
    }

    pub(super) fn grant(&mut self) {
        self.permit = Permit::Granted;
    }
}
