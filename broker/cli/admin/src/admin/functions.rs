//! `geminga admin functions`.

use crate::output::{Column, escape, note};
use crate::resource::Resource;
use crate::session::Session;
use crate::units::text;
use anyhow::Result;
use geminga_api::functions::FunctionSummary;
use geminga_common::names::NamespaceName;

#[derive(clap::Subcommand, Clone, Debug)]
pub enum Verb {
    /// List the functions, sources and sinks of a namespace, with their running instances and their backlog.
    #[command(alias = "ls")]
    List {
        /// The namespace, as `tenant/namespace`.
        #[arg(value_parser = NamespaceName::parse, default_value = "public/default")]
        namespace: NamespaceName,
    },
}

const COLUMNS: &[Column<FunctionSummary>] = &[
    ("NAME", |it| text(&it.name)),
    ("KIND", |it| text(it.kind)),
    ("RUNNING", |it| format!("{} of {}", it.running, it.instances)),
    ("BACKLOG", |it| text(it.backlog)),
    ("INPUTS", |it| text(&it.inputs)),
];

impl Verb {
    pub(crate) async fn run(self, Session { client, out }: &Session) -> Result<()> {
        let Self::List { namespace } = self;
        let all: Vec<FunctionSummary> = client.get(&Resource::namespace(&namespace).at("functions")).await?;
        out.list(&all, COLUMNS)?;
        for function in &all {
            for problem in &function.problems {
                note(escape(&format!("{}: {problem}", function.name)));
            }
        }
        Ok(())
    }
}
