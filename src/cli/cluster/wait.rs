//! `jindou cluster wait`: the step between two nodes of a rolling restart.

use std::{
    io::Write,
    time::{Duration, Instant},
};

use anyhow::ensure;

use super::AdminClient;

impl AdminClient {
    /// Polls until the cluster has had its full redundancy for `stable`. The server itself may still be starting.
    pub(super) fn wait_until_stable(
        &self,
        stable: Duration,
        timeout: Duration,
        out: &mut dyn Write,
        interval: Duration,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        let (mut healthy_since, mut reported) = (None, String::new());
        loop {
            let state = match self.cluster_info() {
                Ok(info) => info.restart_blocker().map_or(Ok(info), Err),
                Err(error) if self.denies_access() => return Err(error),
                Err(error) => Err(format!("{error:#}")),
            };
            match state {
                Ok(info) if healthy_since.get_or_insert_with(Instant::now).elapsed() >= stable => {
                    ensure!(
                        info.tolerates_a_failure(),
                        "all replicas are in sync, but with fewer than three a restart interrupts service"
                    );
                    writeln!(out, "all replicas are in sync; one node may be restarted")?;
                    return Ok(());
                }
                Ok(_) => {}
                Err(reason) => {
                    ensure!(start.elapsed() < timeout, "timed out: {reason}");
                    healthy_since = None;
                    if reported != reason {
                        writeln!(out, "waiting: {reason}")?;
                        out.flush()?;
                        reported = reason;
                    }
                }
            }
            std::thread::sleep(interval);
        }
    }

    fn denies_access(&self) -> bool {
        matches!(
            self.api(self.token.as_deref()).request("GET", "/cluster/info", ""),
            Ok((401 | 403 | 404, _))
        )
    }
}
