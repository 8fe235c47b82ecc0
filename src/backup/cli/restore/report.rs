//! The result of a restore, and what the operator has to do next.

use std::io::{self, Write};

use jindou_api::Pause;
use jindou_backup::{LaterReport, Window};
use serde::Serialize;

use crate::backup::cli::{format_bytes, format_time};

#[derive(Serialize)]
pub(super) struct Report {
    pub(super) backup: String,
    pub(super) time_ms: u64,
    pub(super) bytes: u64,
    pub(super) dir: String,
    pub(super) node_id: u64,
    pub(super) slots: u16,
    pub(super) raft_groups: u16,
    pub(super) pending_webhooks: u64,
    pub(super) sends_webhooks: bool,
    pub(super) paused: Vec<&'static str>,
    /// Only for a drill.
    pub(super) manager_token: Option<String>,
    pub(super) later_erasures: Vec<LaterErasure>,
    /// `None` with `--keep-erased-users`.
    pub(super) erasure_search: Option<LaterReport>,
}

#[derive(Serialize)]
pub(super) struct LaterErasure {
    pub(super) uid: String,
    pub(super) started_ms: u64,
    pub(super) keep_messages: bool,
}

impl Report {
    pub(super) fn show(&self, out: &mut dyn Write) -> io::Result<()> {
        let Self { backup, dir, node_id, slots, raft_groups, .. } = self;
        let (time, size) = (format_time(self.time_ms), format_bytes(self.bytes));
        writeln!(out, "Restored the state of {time} ({size}) from backup {backup} into {dir}.")?;
        if self.pending_webhooks > 0 {
            let fate = if self.sends_webhooks { "will be sent" } else { "were discarded" };
            writeln!(out, "{} pending webhook events {fate}.", self.pending_webhooks)?;
        }
        self.show_erasures(out)?;
        for pause in self.paused.iter().filter_map(|name| Pause::from_name(name)) {
            writeln!(out, "PAUSED: {}.", pause.advice())?;
        }
        if let Some(token) = &self.manager_token {
            writeln!(out, "The drill's manager token, which is shown only now: {token}")?;
        }
        writeln!(
            out,
            "Node {node_id} will start as a new cluster with {slots} slots in {raft_groups} Raft \
             groups. To add nodes, start them on empty directories with cluster.seed set to it, \
             and run any `jindou cluster add` command that they print."
        )
    }

    fn show_erasures(&self, out: &mut dyn Write) -> io::Result<()> {
        let Some(search) = &self.erasure_search else {
            return writeln!(out, "Users who were erased after that time are restored.");
        };
        if !self.later_erasures.is_empty() {
            writeln!(out, "These users were erased later, and will be erased again:")?;
        }
        for LaterErasure { uid, started_ms, keep_messages } in &self.later_erasures {
            let kept = if *keep_messages { " (keeping messages)" } else { "" };
            writeln!(out, "  {}  {}{kept}", format_time(*started_ms), uid.escape_debug())?;
        }
        for problem in &search.problems {
            let (object, reason) = (problem.object.escape_debug(), &problem.reason);
            writeln!(out, "WARNING: erasures in {object} ({reason}) were not applied.")?;
        }
        for Window { from_ms, to_ms } in &search.blind_periods {
            let [from, to] = [*from_ms, *to_ms].map(format_time);
            writeln!(out, "WARNING: the destination does not show erasures from {from} to {to}.")?;
        }
        let until = format_time(search.until_ms);
        writeln!(out, "The destination ends at {until}. Repeat any erasures after that.")
    }
}
