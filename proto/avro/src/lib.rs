//! Reads Avro's binary encoding. `apache-avro` limits neither the depth of a value nor its items, and allocates for each.
//!
//! | Module | Contents |
//! |---|---|
//! | `types` | a definition with its named types in a table |
//! | `input` | numbers, strings and blocks |
//! | `to_json` | a value as JSON |
//! | `limits` | the depth and the work that a value may take |

mod input;
mod limits;
mod to_json;
mod types;

pub use input::Input;
pub use limits::{DEPTH_MAX, work_max};
pub use to_json::{Style, next_as_json, to_json};
pub use types::{AvroTypes, branch_name, items};
