//! A topic's list of closed ledgers, at a cost that does not grow with its length.
//!
//! Ledgers are numbered in order. The newest are in the topic record. Older ones are in *pages* in the metadata
//! store, where offloading and repair can change them. Pages whose ledgers are only in the object store move to the
//! *archive*, a forest of immutable nodes in that store. `docs/internals/paged-history.md` describes the design.
//!
//! | Module | Contents |
//! |---|---|
//! | `layout` | Where each ledger is listed, and the links to archive nodes |
//! | `list` | The ledgers that are in memory; no I/O |
//! | `format` | Stored formats |
//! | `source` | Reads pages and nodes |
//! | `sweep` | Schedules the deletion of trimmed parts of the archive |

pub(super) mod format;
mod layout;
mod list;
mod source;
mod sweep;

pub use format::{ArchiveGarbage, decode_page, encode_node, encode_page};
pub use layout::{Layout, LayoutChange, Link, Lookup, Node, PAGE_LEDGERS, Wanted};
pub use list::LedgerList;
pub use source::{ListError, NodeCache, Nodes, Source};
pub use sweep::sweep_archives;
