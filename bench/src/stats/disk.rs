//! Scrapes the server's disk counters from `/metrics` on a background thread, so that measurement
//! does not block.

use std::{
    sync::{Arc, Mutex, OnceLock, PoisonError},
    thread::JoinHandle,
};

use crate::{args::CommonArgs, http::Api};

/// Counters since server start; `None` if not exported.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DiskCounters {
    pub(crate) written: Option<u64>,
    pub(crate) fsyncs: Option<u64>,
}

/// A pending or completed scrape. The default yields no counters.
#[derive(Clone, Debug, Default)]
pub(crate) struct DiskScrape(Arc<ScrapeState>);

#[derive(Debug, Default)]
struct ScrapeState {
    thread: Mutex<Option<JoinHandle<DiskCounters>>>,
    result: OnceLock<DiskCounters>,
}

impl DiskScrape {
    /// Starts a scrape if the metrics URL is known.
    pub(crate) fn new(common: &CommonArgs) -> DiskScrape {
        let Some(url) = common.metrics() else { return DiskScrape::default() };
        let api = Api::new(&url, common.manager_token.as_deref());
        let scrape = move || match api.request("GET", "", "") {
            Ok((200, page)) => read(&page),
            Ok(_) | Err(_) => DiskCounters::default(),
        };
        let thread =
            Mutex::new(std::thread::Builder::new().name("metrics".into()).spawn(scrape).ok());
        DiskScrape(Arc::new(ScrapeState { thread, result: OnceLock::new() }))
    }

    /// Waits for the result.
    pub(crate) fn disk(&self) -> DiskCounters {
        let ScrapeState { thread, result } = &*self.0;
        *result.get_or_init(|| {
            let thread = thread.lock().unwrap_or_else(PoisonError::into_inner).take();
            thread.and_then(|thread| thread.join().ok()).unwrap_or_default()
        })
    }
}

fn read(page: &str) -> DiskCounters {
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
    DiskCounters {
        written: sum("jindou_disk_written_bytes_total"),
        fsyncs: sum("jindou_log_fsyncs_total"),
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
        assert_eq!(read(page), DiskCounters { written: Some(4096), fsyncs: Some(7) });
        assert_eq!(read("db_wal_bytes_written 7"), DiskCounters::default());
    }
}
