//! `jindou cluster recover`: shows the plan of a forced recovery, and executes exactly that plan.

use std::io::{self, Write};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use super::{AdminClient, args::RecoverArgs};

const PATH: &str = "/cluster/recover";
/// The number that stands for the metadata group in lists of slots.
const METADATA: u16 = u16::MAX;

/// The response of GET /cluster/recover.
#[derive(Debug, Deserialize)]
struct Plan {
    plan: String,
    survivors: Vec<u64>,
    lost_nodes: Vec<u64>,
    sources: Vec<Source>,
    kept: Vec<u16>,
    doubtful: Vec<u16>,
    lost: Vec<u16>,
}

#[derive(Debug, Deserialize)]
struct Source {
    node: u64,
    slots: Vec<u16>,
}

impl AdminClient {
    pub(super) fn recover(&self, args: &RecoverArgs, out: &mut dyn Write) -> anyhow::Result<()> {
        let response = self.request("GET", PATH, "")?;
        let plan: Plan =
            serde_json::from_str(&response).context("GET /cluster/recover: invalid response")?;
        plan.show(out)?;
        out.flush()?;
        let id = plan.plan.escape_debug();
        ensure!(
            args.plan.as_ref().is_none_or(|confirmed| *confirmed == plan.plan),
            "the plan has changed, and nothing was done: review plan {id} above"
        );
        if args.dry_run {
            return Ok(());
        }
        let body = serde_json::json!({
            "node": args.node,
            "plan": plan.plan,
            "accept_data_loss": args.accept_data_loss,
        });
        self.request("POST", PATH, &body.to_string())?;
        match plan.survivors.as_slice() {
            [node] => writeln!(out, "\nnode {node} is now a single-node cluster.")?,
            nodes => writeln!(out, "\nnodes {} are now a new cluster.", join(nodes))?,
        }
        Ok(writeln!(
            out,
            "Writes acknowledged just before the failure may be missing from recovered slots. The lost nodes can rejoin with \
             empty data directories; one that still has data is rejected.\nPAUSED: {}",
            jindou_api::Pause::Logins.advice()
        )?)
    }
}

impl Plan {
    fn show(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "Recovery plan {}", self.plan.escape_debug())?;
        writeln!(out, "surviving nodes: {}", join(&self.survivors))?;
        writeln!(out, "lost nodes: {}", join(&self.lost_nodes))?;
        let mut list = |label: &str, slots: &[u16], is_listed: &dyn Fn(&u16) -> bool| {
            let slots: Vec<u16> = slots.iter().copied().filter(is_listed).collect();
            if slots.is_empty() { Ok(()) } else { writeln!(out, "{label}: {}", describe(&slots)) }
        };
        let is_forced = |slot: &u16| self.sources.iter().any(|source| source.slots.contains(slot));
        list("intact", &self.kept, &|slot| !is_forced(slot))?;
        for Source { node, slots } in &self.sources {
            let is_recent = |slot: &u16| !self.doubtful.contains(slot) && !self.lost.contains(slot);
            let label = format!("recovered from node {node}, may lack acknowledged writes");
            list(&label, slots, &is_recent)?;
            let label = format!("INCOMPLETE, recovered from an outdated replica on node {node}");
            list(&label, slots, &|slot| self.doubtful.contains(slot))?;
        }
        list("LOST, no surviving replica, restarted empty", &self.lost, &|_| true)
    }
}

fn join(numbers: &[impl ToString]) -> String {
    let names: Vec<String> = numbers.iter().map(ToString::to_string).collect();
    if names.is_empty() { "none".to_owned() } else { names.join(", ") }
}

/// Formats ascending slot numbers.
fn describe(slots: &[u16]) -> String {
    match slots {
        [METADATA] => "the metadata group".to_owned(),
        [slots @ .., METADATA] => format!("slots {} and the metadata group", join(slots)),
        slots => format!("slots {}", join(slots)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plan_names_the_outcome_of_every_slot() -> anyhow::Result<()> {
        let plan: Plan = serde_json::from_str(
            r#"{"plan":"1f","survivors":[1,2],"lost_nodes":[3,4],"kept":[0,1,2,3,65535],"doubtful":[3],"lost":[4],
                "sources":[{"node":1,"slots":[1,4,65535]},{"node":2,"slots":[2,3]}]}"#,
        )?;
        let mut out = Vec::new();
        plan.show(&mut out)?;
        let expected = "Recovery plan 1f
surviving nodes: 1, 2
lost nodes: 3, 4
intact: slots 0
recovered from node 1, may lack acknowledged writes: slots 1 and the metadata group
recovered from node 2, may lack acknowledged writes: slots 2
INCOMPLETE, recovered from an outdated replica on node 2: slots 3
LOST, no surviving replica, restarted empty: slots 4
";
        assert_eq!(String::from_utf8(out)?, expected);
        Ok(())
    }
}
