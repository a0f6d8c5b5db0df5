//! Paginated listing of a prefix.

use super::{ListedKey, MetaError, MetadataStore, Record};

/// Records per page.
const PAGE: usize = 256;

/// Lists a prefix in key order, one page at a time. This is not a snapshot: each page is read at the newest
/// revision.
pub struct Pages<'a> {
    store: &'a dyn MetadataStore,
    prefix: &'a str,
    after: Option<String>,
}

impl<'a> Pages<'a> {
    /// Creates a listing of the keys under `prefix`. The store is not called until `next`.
    #[must_use]
    pub fn new(store: &'a dyn MetadataStore, prefix: &'a str) -> Self {
        Self { store, prefix, after: None }
    }

    /// Returns the next non-empty page, or `None` at the end. A short page does not end the listing, because
    /// keys may have been added since.
    ///
    /// # Errors
    /// As [`MetadataStore::list`]. After an error or a cancellation, the next call requests the same page.
    pub async fn next(&mut self) -> Result<Option<Vec<Record>>, MetaError> {
        let page = self.store.list(self.prefix, self.after.as_deref(), PAGE).await?;
        let Some(last) = page.last() else { return Ok(None) };
        self.after = Some(last.key.clone());
        Ok(Some(page))
    }

    /// As [`Self::next`], without the values.
    ///
    /// # Errors
    /// As [`Self::next`].
    pub async fn next_keys(&mut self) -> Result<Option<Vec<ListedKey>>, MetaError> {
        let page = self.store.list_keys(self.prefix, self.after.as_deref(), 4 * PAGE).await?;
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

/// Lists the keys of a whole prefix at one revision.
///
/// # Errors
/// As [`MetadataStore::list`].
pub async fn list_all_keys(store: &dyn MetadataStore, prefix: &str) -> Result<Vec<ListedKey>, MetaError> {
    store.list_keys(prefix, None, usize::MAX).await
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
    async fn every_record_is_listed_once_even_after_a_short_page() {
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
