//! Listing a prefix that may hold more records than one answer should carry.

use super::{MetaError, MetadataStore, Record};

/// Records in a page of those who work on each before they read on.
const PAGE: usize = 256;

/// The records under a prefix in the order of their keys, a page at a time. It is no snapshot: each page is as new as the call that brought it.
pub struct Pages<'a> {
    store: &'a dyn MetadataStore,
    prefix: &'a str,
    after: Option<String>,
}

impl<'a> Pages<'a> {
    /// Before the first key under `prefix`. Nothing is asked yet.
    #[must_use]
    pub fn new(store: &'a dyn MetadataStore, prefix: &'a str) -> Self {
        Self { store, prefix, after: None }
    }

    /// The next page, never an empty one; `None` behind the last. A short page is not the end: keys may have come while it was worked on.
    ///
    /// # Errors
    /// As [`MetadataStore::list`]. The next call then asks for the same page, as it does after one that was dropped.
    pub async fn next(&mut self) -> Result<Option<Vec<Record>>, MetaError> {
        let page = self.store.list(self.prefix, self.after.as_deref(), PAGE).await?;
        let Some(last) = page.last() else { return Ok(None) };
        self.after = Some(last.key.clone());
        Ok(Some(page))
    }
}

/// Lists a whole prefix at one revision.
///
/// # Errors
/// As [`MetadataStore::list`].
pub async fn list_all(store: &dyn MetadataStore, prefix: &str) -> Result<Vec<Record>, MetaError> {
    store.list(prefix, None, usize::MAX).await
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::ManualClock;
    use crate::metadata::memory::MemoryStore;
    use crate::metadata::{Op, Txn};
    use std::ops::Range;
    use std::sync::Arc;

    async fn put(store: &MemoryStore, prefix: &str, numbers: Range<usize>) {
        for n in numbers {
            let ops = vec![Op::put(format!("{prefix}{n:05}"), "x")];
            store.txn(Txn { compares: Vec::new(), ops }).await.unwrap();
        }
    }

    #[tokio::test]
    async fn every_record_comes_once_and_so_do_those_behind_a_short_page() {
        let store = MemoryStore::new(Arc::new(ManualClock::at_wall_ms(0)));
        put(&store, "p/", 0..PAGE + 1).await;
        put(&store, "q/", 0..4 * PAGE).await;
        let mut pages = Pages::new(&store, "p/");
        let mut seen = pages.next().await.unwrap().unwrap();
        assert_eq!(seen.len(), PAGE);
        seen.extend(pages.next().await.unwrap().unwrap());
        put(&store, "p/", PAGE + 1..PAGE + 3).await;
        seen.extend(pages.next().await.unwrap().unwrap());
        assert_eq!(pages.next().await.unwrap(), None);
        assert_eq!(seen, list_all(&store, "p/").await.unwrap());
        assert_eq!(list_all(&store, "q/").await.unwrap().len(), 4 * PAGE);
    }
}
