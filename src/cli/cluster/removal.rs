//! What `jindou cluster remove` says, and asks, before it lowers the replica count.

use std::io::{BufRead, Write};

use anyhow::{Context as _, bail, ensure};
use serde::Deserialize;

use super::AdminClient;

/// The response of a dry run.
#[derive(Deserialize)]
struct Plan {
    plan: Vec<Step>,
    why_not: Option<String>,
}

#[derive(Deserialize)]
#[serde(tag = "what", rename_all = "snake_case")]
enum Step {
    ReplicaCountFalls {
        from: usize,
        to: usize,
        tolerates: usize,
    },
    NodeAwaited {
        node: String,
    },
    #[serde(other)]
    Other,
}

impl AdminClient {
    /// Warns if the node's replicas are dropped. If no failure is tolerated afterwards, an operator
    /// at a `terminal` must agree.
    pub(super) fn confirm_removal(
        &self,
        node: u16,
        terminal: Option<impl BufRead>,
        out: &mut dyn Write,
    ) -> anyhow::Result<()> {
        let path = format!("/manager/plan/cluster/nodes/{node}/remove");
        let Plan { plan, why_not } = serde_json::from_str(&self.request("POST", &path, "{}")?)
            .with_context(|| format!("POST {path}: invalid response"))?;
        if let Some(reason) = why_not {
            bail!("request rejected: {}", reason.escape_debug());
        }
        for step in &plan {
            if let Step::NodeAwaited { node } = step {
                let node = node.escape_debug();
                writeln!(
                    out,
                    "WARNING: node {node} is offline, so the removal may wait until it is back or removed"
                )?;
            }
        }
        let fall = plan.into_iter().find(|step| matches!(step, Step::ReplicaCountFalls { .. }));
        let Some(Step::ReplicaCountFalls { from, to, tolerates }) = fall else { return Ok(()) };
        writeln!(
            out,
            "WARNING: the replicas of node {node} are dropped, not moved: replicas per slot fall from {from} to {to}"
        )?;
        if tolerates > 0 {
            return Ok(writeln!(out, "node failures tolerated afterwards: {tolerates}")?);
        }
        writeln!(
            out,
            "WARNING: the cluster then tolerates no node failure; to avoid that, add a node first"
        )?;
        let Some(mut terminal) = terminal else { return Ok(()) };
        write!(out, "remove node {node}? [y/N] ")?;
        out.flush()?;
        let mut answer = String::new();
        terminal.read_line(&mut answer)?;
        let agrees = ["y", "yes"].contains(&answer.trim().to_lowercase().as_str());
        ensure!(agrees, "node {node} was not removed");
        Ok(())
    }
}
