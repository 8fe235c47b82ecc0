//! The progress of retention passes, and the pauses after a restore.

use std::sync::atomic::Ordering::Relaxed;

use prometheus::Opts;

use super::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};
use crate::{
    pause::{Pause, Pauses},
    retention::RetentionStats,
};

pub(super) fn put(
    page: &Scrape,
    stats: &RetentionStats,
    pauses: &Pauses,
) -> prometheus::Result<()> {
    for pause in Pause::ALL {
        let help = "1 while a restore has paused clients, retention or integrations, an import has paused writes, or a conversion is unfinished.";
        let opts = Opts::new("jindou_paused", help).const_label("what", pause.name());
        page.put(opts, Gauge, pauses.contains(pause).into())?;
    }
    let help = "Completed retention scans of a Raft group.";
    page.put(Opts::new("jindou_retention_scans_total", help), Counter, stats.scans.load(Relaxed))?;
    let help = "Unfinished retention scans, plus channels that await deletion of messages.";
    page.put(Opts::new("jindou_retention_backlog", help), Gauge, stats.backlog.load(Relaxed))
}
