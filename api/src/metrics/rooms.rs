//! Room metrics.

use jindou_core::request::ShardMetrics;

use super::scrape::{
    Kind::{self, Counter, Gauge},
    Scrape, ShardGetter,
};

const BY_SHARD: &[(&str, Kind, ShardGetter, &str)] = &[
    (
        "jindou_room_viewers",
        Gauge,
        |v| v.rooms.viewers,
        "Connections that have joined a room, counted once per room.",
    ),
    (
        "jindou_room_refused_total",
        Counter,
        |v| v.rooms.refused,
        "Viewers' sends rejected by the limits of a room led here.",
    ),
    (
        "jindou_room_skipped_total",
        Counter,
        |v| v.rooms.skipped,
        "Deliveries to viewers skipped because of a slow connection or overload.",
    ),
];

pub(super) fn put(page: &Scrape, shards: &[ShardMetrics]) -> prometheus::Result<()> {
    for (name, kind, value, help) in BY_SHARD {
        page.put_by_shard(name, *kind, help, shards.iter().map(value))?;
    }
    Ok(())
}
