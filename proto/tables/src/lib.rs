//! The conversation between a broker and a process of `geminga-tables`, the *worker*.
//!
//! A worker runs one job. The broker sends the [`Job`], and then answers each [`Request`] until the worker is done. The
//! worker has no other input or output. Both programs come from the same release, so nothing here is a stored format,
//! except for [`Summary`] and the names of files.
//!
//! | Module | Contents |
//! |---|---|
//! | `frame` | a JSON head with a binary body |
//! | `job` | jobs, requests and answers |
//! | `schemas` | the schemas of messages |
//! | `batch` | messages in a body |
//! | [`files`] | the names of a table's files |

mod batch;
pub mod files;
mod frame;
mod job;
mod schemas;

pub use batch::{Message, read_batch};
pub use frame::{BODY_BYTES_MAX, PREFIX_BYTES, frame_sizes, frame_start};
pub use job::{Answer, Job, Outcome, PART_BYTES, Range, Request, Submission, Summary, Task, VERSION};
pub use schemas::{Definition, FoundSchema, SchemaName};
