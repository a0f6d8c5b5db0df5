//! `geminga node-zone`: prints the zone of a Kubernetes node, which pods cannot learn otherwise before Kubernetes 1.35.

use crate::kubernetes::Api;
use crate::process;
use std::io::Write as _;

pub(crate) fn main(node: &str) -> anyhow::Result<()> {
    let api = Api::of_this_pod()?;
    let node = process::runtime(1)?.block_on(api.get(&api.node(node)))?;
    let zone = node["metadata"]["labels"]["topology.kubernetes.io/zone"].as_str().unwrap_or_default();
    Ok(writeln!(std::io::stdout(), "{zone}")?)
}
