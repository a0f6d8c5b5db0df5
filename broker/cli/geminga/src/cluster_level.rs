//! `geminga admin cluster-level`. The rules are in [`level`].

use crate::cli::{ClusterLevelArgs, StorageRole};
use crate::failure;
use crate::level_check::failed;
use anyhow::Result;
use geminga_bookie_client::registry::record::{BookieRecord, NodeState};
use geminga_common::error::Code;
use geminga_common::metadata::MetadataStore;
use geminga_common::metadata::cluster_level::{self as level, Level, NodeLevel, Raise, Survey};
use geminga_common::metadata::keys::Keys;
use geminga_common::tasks::TaskGroup;
use std::io::Write as _;
use std::process::ExitCode;

/// How many times `--raise` lists the nodes before it gives up because they keep joining or leaving.
const RAISE_ATTEMPTS: usize = 5;

/// Runs `geminga admin cluster-level`.
pub(crate) async fn main(args: ClusterLevelArgs) -> Result<ExitCode> {
    let tasks = TaskGroup::new();
    let file = args.config.as_deref();
    let dir = args.data_dir.as_deref();
    let storage = match (args.role, dir) {
        (Some(StorageRole::Broker) | None, None) => crate::storage::of_cluster(file, &tasks).await?,
        (Some(StorageRole::Broker), Some(_)) => {
            let text = "--data-dir is for a standalone server. Leave it out, or leave out --role broker";
            return Err(failure::coded(Code::CONFIG_INVALID, text));
        }
        _ => crate::standalone::storage(file, dir, &tasks)?,
    };
    let outcome = run(&*storage.metadata, &storage.cluster, args.raise).await;
    tasks.stop();
    outcome.map(|()| ExitCode::SUCCESS)
}

async fn run(store: &dyn MetadataStore, cluster: &str, raise: bool) -> Result<()> {
    let keys = Keys::new(cluster);
    let is_removed = |record: &[u8]| BookieRecord::decode(record).is_ok_and(|r| r.state == NodeState::Gone);
    let mut out = std::io::stdout();
    let mut raised = false;
    for _ in 0..RAISE_ATTEMPTS {
        let survey = level::survey(store, &keys, is_removed).await.map_err(failed)?;
        if survey.nodes.is_empty() {
            let text = format!("cluster {cluster} has no brokers and no bookies. Check --config");
            return Err(failure::coded(Code::NOT_FOUND, text));
        }
        let outcome = match raise && !raised {
            true => level::raise(store, &keys, &survey, survey.target()).await.map_err(failed)?,
            false => Raise::NotNeeded,
        };
        match outcome {
            // Loop once more to list the nodes, and report any that started during the raise and supports
            // only cluster level 0.
            Raise::Raised => raised = true,
            Raise::Outdated => {}
            Raise::NotNeeded => {
                let done = if raised {
                    format!("Raised the cluster level to {}.\n", survey.level)
                } else {
                    String::new()
                };
                return Ok(write!(out, "{done}{}{}", table(cluster, &survey), advice(&survey))?);
            }
            Raise::Blocked => {
                write!(out, "{}", table(cluster, &survey))?;
                let text = format!(
                    "the cluster level, which enables new stored formats, was not raised. {}",
                    blocked(&survey)
                );
                return Err(failure::coded(Code::PRECONDITION_FAILED, text));
            }
        }
    }
    Err(failure::coded(Code::CONFLICT, "nodes kept joining or leaving the cluster. Run the command again"))
}

fn table(cluster: &str, survey: &Survey) -> String {
    let width = survey.nodes.iter().map(|node| node.name.chars().count()).fold("NAME".len(), usize::max);
    let row = |role: &str, name: &str, state: &str, level: &dyn std::fmt::Display| {
        format!("{role:<6}  {name:<width$}  {state:<7}  {level}\n")
    };
    let level = survey.level;
    let supported = Level::SUPPORTED;
    let mut text = format!("Cluster {cluster} is at level {level}. This build supports level {supported}.\n");
    text += &row("ROLE", "NAME", "STATE", &"SUPPORTS");
    for node in &survey.nodes {
        text += &row(node.role, &node.name, if node.running { "running" } else { "stopped" }, &node.level);
    }
    text
}

fn names<'a>(nodes: impl Iterator<Item = &'a NodeLevel>) -> String {
    nodes.map(|node| format!("{} {}", node.role, node.name)).collect::<Vec<_>>().join(", ")
}

fn blocked(survey: &Survey) -> String {
    let target = survey.target();
    let remedy = if target == Level::MINIMUM {
        "Stop these nodes, or upgrade them to release 0.3"
    } else {
        "Upgrade and start these nodes, or remove a lost bookie with `geminga admin remove-bookie`"
    };
    format!("Level {target} is blocked by {}. {remedy}", names(survey.blockers(target)))
}

fn advice(survey: &Survey) -> String {
    let too_old = names(survey.below(survey.level));
    if !too_old.is_empty() {
        format!("Warning: these nodes are below the cluster level and must be upgraded: {too_old}.\n")
    } else if survey.level >= Level::SUPPORTED {
        String::new()
    } else if survey.blockers(survey.target()).next().is_some() {
        format!("{}.\n", blocked(survey))
    } else if survey.level < Level::MINIMUM {
        format!(
            "This build needs level {}. Pass --raise; releases before 0.3 must not run afterwards.\n",
            Level::MINIMUM
        )
    } else {
        format!(
            "All nodes support level {}. Pass --raise once you no longer need a rollback.\n",
            Level::SUPPORTED
        )
    }
}
