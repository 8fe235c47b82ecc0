//! The counters of message searches.

use std::sync::atomic::Ordering::Relaxed;

use prometheus::Opts;

use super::scrape::{Kind::Counter, Scrape};
use crate::search::Searches;

pub(super) fn put(page: &Scrape, searches: &Searches) -> prometheus::Result<()> {
    let help = "Messages examined for the searches that this node coordinated.";
    page.put(
        Opts::new("jindou_search_scanned_total", help),
        Counter,
        searches.scanned.load(Relaxed),
    )?;
    let help = "Searches that reached a budget and returned partial results.";
    page.put(
        Opts::new("jindou_search_partial_total", help),
        Counter,
        searches.partial.load(Relaxed),
    )
}
