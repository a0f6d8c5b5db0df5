//! The broker's part of Pulsar Functions. The functions themselves run in the workers of `deploy/functions`.
//!
//! | Module | Contents |
//! |---|---|
//! | `table`, `row` | the state table that holds function state and the list of packages; its stored format |
//! | `packages`, `contents` | the list of a namespace's packages; the topics that hold their bytes |
//! | `form` | multipart forms, whose file is stored while it arrives |
//! | `workers` | requests to the workers |

pub(crate) mod contents;
pub(crate) mod form;
pub(crate) mod packages;
pub(crate) mod row;
pub(crate) mod table;
pub(crate) mod workers;

use geminga_broker_gateway::Core;

/// What a broker keeps for functions while it runs.
pub(crate) struct Functions {
    pub(crate) table: table::FunctionTable,
    pub(crate) workers: workers::Workers,
}

impl Functions {
    pub(crate) fn start(core: &Core) -> Self {
        Self { table: table::FunctionTable::register(core), workers: workers::Workers::default() }
    }
}
