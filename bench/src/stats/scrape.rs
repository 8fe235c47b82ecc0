//! Scrapes the nodes' counters from `/metrics` on a background thread, so that measurement does
//! not block.

use std::{
    sync::{Arc, Mutex, OnceLock, PoisonError},
    thread::JoinHandle,
};

use crate::{args::CommonArgs, http::Api};

/// One node's counters since it started; `None` if not exported.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Counters {
    pub(crate) written: Option<u64>,
    pub(crate) fsyncs: Option<u64>,
    pub(crate) link_frames: Option<u64>,
    pub(crate) turns: Option<u64>,
    pub(crate) allocations: Option<u64>,
    /// Seconds that each shard has spent in event loop turns.
    pub(crate) shard_seconds: Vec<f64>,
}

/// A pending or completed scrape. The default yields no counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scrape(Arc<ScrapeState>);

#[derive(Debug, Default)]
struct ScrapeState {
    thread: Mutex<Option<JoinHandle<Vec<Counters>>>>,
    result: OnceLock<Vec<Counters>>,
}

impl Scrape {
    #[cfg(test)]
    pub(crate) fn completed(nodes: Vec<Counters>) -> Scrape {
        Scrape(Arc::new(ScrapeState { thread: Mutex::default(), result: nodes.into() }))
    }

    /// Starts a scrape of each known metrics URL.
    pub(crate) fn new(common: &CommonArgs) -> Scrape {
        let token = common.manager_token.as_deref();
        let nodes: Vec<Api> = common.all_metrics().map(|url| Api::new(url, token)).collect();
        if nodes.is_empty() {
            return Scrape::default();
        }
        let one = |api: &Api| match api.request("GET", "", "") {
            Ok((200, page)) => read(&page),
            Ok(_) | Err(_) => Counters::default(),
        };
        let scrape = move || nodes.iter().map(one).collect::<Vec<_>>();
        let thread =
            Mutex::new(std::thread::Builder::new().name("metrics".into()).spawn(scrape).ok());
        Scrape(Arc::new(ScrapeState { thread, result: OnceLock::new() }))
    }

    /// Waits for the result, which is in the order of `--metrics`.
    pub(crate) fn nodes(&self) -> &[Counters] {
        let ScrapeState { thread, result } = &*self.0;
        result.get_or_init(|| {
            let thread = thread.lock().unwrap_or_else(PoisonError::into_inner).take();
            thread.and_then(|thread| thread.join().ok()).unwrap_or_default()
        })
    }
}

fn read(page: &str) -> Counters {
    let sum = |name: &str| {
        let of_it = page.lines().filter_map(|line| {
            let rest = line.strip_prefix(name)?;
            let value = match rest.strip_prefix('{') {
                Some(labels) => labels.split_once("} ")?.1,
                None => rest.strip_prefix(' ')?,
            };
            value.split(' ').next()?.parse::<u64>().ok()
        });
        of_it.reduce(|all, one| all + one)
    };
    let shards = page.lines().filter(|line| line.starts_with("jindou_shard_turn_seconds_sum{"));
    Counters {
        written: sum("jindou_disk_written_bytes_total"),
        fsyncs: sum("jindou_log_fsyncs_total"),
        link_frames: sum("jindou_link_frames_out_total"),
        turns: sum("jindou_turns_total"),
        allocations: sum("jindou_allocations_total"),
        shard_seconds: shards.filter_map(|line| line.rsplit(' ').next()?.parse().ok()).collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_sums_disk_counters() {
        let page = "# HELP jindou_log_fsyncs_total Fsyncs.\n# TYPE jindou_log_fsyncs_total counter\n\
                    jindou_log_fsyncs_total{lane=\"a b\"} 5\njindou_log_fsyncs_total{lane=\"c\"} 2 1700000000\n\
                    jindou_log_fsyncs_total_of_others 9\njindou_disk_written_bytes_total 4096\n";
        assert_eq!(
            read(page),
            Counters { written: Some(4096), fsyncs: Some(7), ..Counters::default() }
        );
        assert_eq!(read("db_wal_bytes_written 7"), Counters::default());
    }
}
