//! Metrics of the disk reserve.

use jindou_core::request::ShardMetrics;
use prometheus::Opts;

use super::scrape::{
    Kind::{Counter, Gauge},
    Scrape,
};

pub(super) fn put(page: &Scrape, shards: &[ShardMetrics]) -> prometheus::Result<()> {
    let disk = shards.first().map(|stats| stats.disk).unwrap_or_default();
    for (name, value, help) in [
        ("jindou_disk_reserve_bytes", disk.reserve, "Space that the node keeps free."),
        ("jindou_disk_low", disk.is_low.into(), "1 while this node is at its disk reserve."),
        ("jindou_disk_writes_blocked", disk.rejects_writes.into(), "1 while new data is rejected."),
        (
            "jindou_disk_replication_paused",
            disk.is_replication_paused.into(),
            "1 while this node stores no entries.",
        ),
    ] {
        page.put(Opts::new(name, help), Gauge, value)?;
    }
    let opts = Opts::new("jindou_disk_rejected_total", "Writes rejected for lack of disk space.");
    page.put(opts, Counter, shards.iter().map(|stats| stats.rejected_by_disk).sum())
}
