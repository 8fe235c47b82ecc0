//! `jindou cluster verify`: compares the replicas of each Raft group, one group at a time.

use std::{collections::BTreeSet, io::Write, time::Duration};

use anyhow::{Context as _, ensure};
use serde::Deserialize;

use super::AdminClient;

/// The slot number of the metadata group.
const METADATA: u16 = u16::MAX;
/// A request may meet a leader change.
const ATTEMPTS_MAX: u32 = 3;

/// The response of POST /cluster/slots/:id/verify.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Report {
    /// All slots of the Raft group.
    slots: Vec<u16>,
    done: Option<bool>,
    index: u64,
    replicas: Vec<Replica>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Replica {
    node: u64,
    hash: Option<String>,
    error: String,
}

#[derive(Default)]
struct Totals {
    consistent: usize,
    mismatched: usize,
    incomplete: usize,
}

impl Totals {
    fn add(&mut self, report: &Report, out: &mut dyn Write) -> std::io::Result<()> {
        let Report { slots, index, replicas, .. } = report;
        let hashes: BTreeSet<_> = replicas.iter().filter_map(|it| it.hash.as_ref()).collect();
        let name = name(slots);
        if hashes.len() > 1 {
            self.mismatched += 1;
            writeln!(out, "{name}: MISMATCH at index {index}")?;
        } else if hashes.is_empty() || replicas.iter().any(|replica| replica.hash.is_none()) {
            self.incomplete += 1;
            writeln!(out, "{name}: incomplete at index {index}")?;
        } else {
            self.consistent += 1;
            return writeln!(
                out,
                "{name}: {} replica(s) consistent at index {index}",
                replicas.len()
            );
        }
        replicas.iter().try_for_each(|Replica { node, hash, error }| {
            writeln!(out, "  node {node}: {}", hash.as_ref().unwrap_or(error).escape_debug())
        })
    }

    fn finish(self, out: &mut dyn Write) -> anyhow::Result<()> {
        let Self { consistent, mismatched, incomplete } = self;
        let summary = format!(
            "Raft groups: {consistent} consistent, {mismatched} mismatched, {incomplete} incomplete"
        );
        ensure!(mismatched + incomplete == 0, summary);
        Ok(writeln!(out, "{summary}")?)
    }
}

fn name(slots: &[u16]) -> String {
    match slots {
        [METADATA] => "metadata group".to_owned(),
        [slot] => format!("slot {slot}"),
        _ => format!("slots {}", slots.iter().map(u16::to_string).collect::<Vec<_>>().join(", ")),
    }
}

impl AdminClient {
    pub(super) fn verify(
        &self,
        only: Option<u16>,
        out: &mut dyn Write,
        backoff: Duration,
    ) -> anyhow::Result<()> {
        let mut remaining: BTreeSet<u16> = match only {
            Some(slot) => [slot].into(),
            None => self.cluster_info()?.slot_ids().chain([METADATA]).collect(),
        };
        let mut totals = Totals::default();
        while let Some(slot) = remaining.pop_first() {
            let verified = self.verify_slot(slot, backoff);
            let report = verified.with_context(|| format!("failed to verify {}", name(&[slot])))?;
            remaining.retain(|slot| !report.slots.contains(slot));
            totals.add(&report, out)?;
            out.flush()?;
        }
        totals.finish(out)
    }

    fn verify_slot(&self, slot: u16, backoff: Duration) -> anyhow::Result<Report> {
        let (path, mut attempts) = (format!("/cluster/slots/{slot}/verify"), 1);
        loop {
            match self.request("POST", &path, "{}") {
                Ok(text) => {
                    let report: Report = serde_json::from_str(&text).context("invalid response")?;
                    // The server has waited before it reports that the comparison is still running.
                    if report.done.context("invalid response")? {
                        return Ok(report);
                    }
                }
                Err(error) if attempts == ATTEMPTS_MAX => return Err(error),
                Err(_) => {
                    attempts += 1;
                    std::thread::sleep(backoff);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn mismatch_lists_every_replica_and_fails() {
        let report = r#"{"slots":[3,19],"done":true,"index":7,"replicas":
            [{"node":1,"hash":"aa"},{"node":2,"hash":"bb"},{"node":3,"error":"offline"}]}"#;
        let (mut totals, mut out) = (Totals::default(), Vec::new());
        totals.add(&serde_json::from_str(report).unwrap(), &mut out).unwrap();
        let error = totals.finish(&mut out).unwrap_err();
        assert_eq!(error.to_string(), "Raft groups: 0 consistent, 1 mismatched, 0 incomplete");
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "slots 3, 19: MISMATCH at index 7\n  node 1: aa\n  node 2: bb\n  node 3: offline\n"
        );
    }
}
