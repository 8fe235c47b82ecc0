//! The progress of retention passes.

use std::sync::atomic::Ordering::Relaxed;

use prometheus::Opts;

use super::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};
use crate::retention::RetentionStats;

pub(super) fn put(page: &Scrape, stats: &RetentionStats) -> prometheus::Result<()> {
    let help = "Completed retention scans of a Raft group.";
    page.put(Opts::new("jindou_retention_scans_total", help), Counter, stats.scans.load(Relaxed))?;
    let help = "Unfinished retention scans, plus channels that await deletion of messages.";
    page.put(Opts::new("jindou_retention_backlog", help), Gauge, stats.backlog.load(Relaxed))
}
