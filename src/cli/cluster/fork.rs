//! `jindou cluster confirm` and `resolve-fork`: the operator's decisions after a restore.

use std::{io::Write, time::Duration};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use super::{AdminClient, ClusterCommand, args::RecoverArgs};

/// The response of GET /cluster/node.
#[derive(Deserialize)]
struct OwnNode {
    id: u16,
}

impl AdminClient {
    pub(super) fn confirm(&self, node: u16, out: &mut dyn Write) -> anyhow::Result<()> {
        self.request("POST", &format!("/cluster/nodes/{node}/confirm"), "{}")?;
        Ok(writeln!(out, "node {node} treats its data directory as current and joins its peers")?)
    }

    /// Keeps the history of one node's side. The data directories of the other side stay untouched.
    pub(super) fn resolve_fork(
        &self,
        keep: u16,
        out: &mut dyn Write,
        interval: Duration,
    ) -> anyhow::Result<()> {
        let OwnNode { id } = serde_json::from_str(&self.request("GET", "/cluster/node", "")?)
            .context("GET /cluster/node: invalid response")?;
        ensure!(id == keep, "this is node {id}: run the command on node {keep}, or use --server");
        let info = self.cluster_info()?;
        ensure!(!info.diverged.is_empty(), "node {keep} has detected no history fork");
        if let Some(missing) = info.missing() {
            ensure!(
                !info.could_have_quorum(),
                "start the other nodes first, since this side may have a quorum with them: {}. If they are lost, use \
                 `jindou cluster recover {keep}`",
                missing.escape_debug()
            );
            return self.recover(&RecoverArgs { node: keep, ..RecoverArgs::default() }, out);
        }
        for node in &info.diverged {
            self.execute(
                &ClusterCommand::Remove { node: *node, no_wait: false, yes: true },
                out,
                interval,
            )?;
        }
        Ok(writeln!(
            out,
            "the history of node {keep} is kept. Move the data directory of each removed node aside and restart it to \
             rejoin"
        )?)
    }
}
