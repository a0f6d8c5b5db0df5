//! The process-wide list of extra metric sources, like the default registry of other Prometheus clients.
//!
//! It lets a standalone server export its bookie's metrics on the broker's page, although the broker does not
//! depend on the bookie crate. The metrics of the metadata store take the same route.

use super::Page;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

type Source = dyn Fn(&mut Page) + Send + Sync;

static SOURCES: Mutex<Vec<Weak<Source>>> = Mutex::new(Vec::new());

/// Keeps a function that adds metric samples registered until this guard is dropped.
#[must_use = "the source is unregistered when this is dropped"]
pub struct Registration {
    _source: Arc<Source>,
}

/// Registers a function that adds samples to every page of this process that calls [`add_registered`].
pub fn register(source: impl Fn(&mut Page) + Send + Sync + 'static) -> Registration {
    let source: Arc<Source> = Arc::new(source);
    let mut sources = SOURCES.lock();
    sources.retain(|source| source.strong_count() > 0);
    sources.push(Arc::downgrade(&source));
    Registration { _source: source }
}

/// Adds the samples of all registered sources.
pub fn add_registered(page: &mut Page) {
    let sources: Vec<_> = SOURCES.lock().iter().filter_map(Weak::upgrade).collect();
    for source in sources {
        source(page);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metrics::Labels;

    #[test]
    fn a_source_is_scraped_until_its_registration_is_dropped() {
        let is_scraped = || {
            let mut page = Page::default();
            add_registered(&mut page);
            page.encode().contains("extra{")
        };
        let registration = register(|page| page.gauge("extra", "Extra.", &Labels::cluster("c"), 1.0));
        assert!(is_scraped());
        drop(registration);
        assert!(!is_scraped());
    }
}
