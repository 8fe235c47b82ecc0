//! Pagination across Raft groups: fetches candidate rows from each and merges them.
//!
//! Memory use is about twice the page size. An unavailable group or a timeout does not fail the
//! page; `errors` reports what is missing.

use std::cmp::Reverse;

use futures::future::join_all;
use jindou_core::model::{
    id::RaftGroupId,
    scan::{Scan, ScanPage, ScanQuery, ScanRows, TimeRange},
};
use schemars::JsonSchema;
use serde::Serialize;

use super::scan;
use crate::{protocol::response::ApiError, request::ApiRequest, state::ApiState};

/// The default page size.
const LIMIT_DEFAULT: usize = 20;
/// The maximum page size.
const LIMIT_MAX: usize = 1000;
/// The number of Raft groups scanned concurrently.
pub(super) const SCAN_CONCURRENCY: usize = 8;
/// The timeout for one page. v2's `cluster.reqTimeout` is 10 s.
const TIMEOUT_MS: u64 = 8000;
/// Extra rows fetched per Raft group, which may tie with the page's last row.
const TIE_COUNT: usize = 8;

/// The requested page size.
pub(super) fn limit(req: &ApiRequest) -> usize {
    match usize::try_from(req.query.signed("limit")) {
        Ok(0) | Err(_) => LIMIT_DEFAULT,
        Ok(requested) => requested.min(LIMIT_MAX),
    }
}

/// Whether the request pages towards newer rows.
pub(super) fn is_backward(req: &ApiRequest) -> bool {
    req.query.signed("pre") == 1
}

/// The deadline for building a page.
pub(super) struct Deadline {
    until_ms: u64,
}

impl Deadline {
    pub(super) fn new(api: &ApiState) -> Self {
        Self { until_ms: api.node.now().mono_ms.saturating_add(TIMEOUT_MS) }
    }

    pub(super) fn is_expired(&self, api: &ApiState) -> bool {
        api.node.now().mono_ms >= self.until_ms
    }
}

/// Partial failures to report with a page.
#[derive(Debug, Default)]
pub(super) struct ScanErrors {
    errors: Vec<(RaftGroupId, String)>,
    first_error: Option<ApiError>,
}

impl ScanErrors {
    /// Records a Raft group that could not be read.
    pub(super) fn failed(&mut self, raft_group: RaftGroupId, error: ApiError) {
        self.errors.push((raft_group, error.to_string()));
        self.first_error.get_or_insert(error);
    }

    /// Records a Raft group whose scan did not finish in time.
    pub(super) fn timed_out(&mut self, raft_group: RaftGroupId) {
        let text = format!("scan timed out after {} s", TIMEOUT_MS / 1000);
        self.errors.push((raft_group, text));
    }

    /// Returns the error messages, or fails if no Raft group could be read.
    pub(super) fn into_messages(
        self,
        api: &ApiState,
        raft_group_count: usize,
    ) -> Result<Vec<String>, ApiError> {
        let describe =
            |(raft_group, text)| format!("{}: {text}", api.node.layout().describe(raft_group));
        match self.first_error {
            Some(error) if self.errors.len() >= raft_group_count => Err(error),
            _ => Ok(self.errors.into_iter().map(describe).collect()),
        }
    }
}

/// All Raft groups that hold slots.
pub(super) fn raft_groups(api: &ApiState) -> Vec<RaftGroupId> {
    (0..api.node.layout().group_count).map(RaftGroupId).collect()
}

/// A request for a page ordered by creation time.
#[derive(Clone, Copy, Debug)]
pub(super) struct TimePageQuery {
    limit: usize,
    range: TimeRange,
}

impl TimePageQuery {
    /// `limit`, `offset_created_at` (ns) and `pre`.
    pub(super) fn read(req: &ApiRequest) -> Self {
        let offset = req.query.signed("offset_created_at").max(0);
        let newest_first = !is_backward(req);
        let range = match (offset, newest_first) {
            (0, _) => TimeRange { after_ns: -1, before_ns: i64::MAX, newest_first },
            (before_ns, true) => TimeRange { after_ns: -1, before_ns, newest_first },
            (after_ns, false) => TimeRange { after_ns, before_ns: i64::MAX, newest_first },
        };
        Self { limit: limit(req), range }
    }

    /// The requested page of rows that are all in memory.
    pub(super) fn select<T>(self, mut rows: Vec<T>, created_ns: impl Fn(&T) -> i64) -> Page<T> {
        let TimeRange { after_ns, before_ns, newest_first } = self.range;
        rows.retain(|row| after_ns < created_ns(row) && created_ns(row) < before_ns);
        rows.sort_by_key(&created_ns);
        if newest_first {
            rows.reverse();
        }
        let end = end_of_page(&rows, self.limit, &created_ns);
        let more = rows.len() > end;
        rows.truncate(end);
        rows.sort_by_key(|row| Reverse(created_ns(row)));
        Page { rows, more, errors: Vec::new() }
    }
}

/// A row with a creation time.
pub(super) trait Timestamped: Sized {
    /// Extracts rows of this type from a scan result.
    fn from_rows(rows: ScanRows) -> Option<Vec<Self>>;
    fn created_ns(&self) -> i64;
}

/// A page merged from all Raft groups.
pub(super) struct Page<T> {
    /// Newest first.
    pub(super) rows: Vec<T>,
    /// Whether another page follows in the requested direction.
    pub(super) more: bool,
    /// Partial failures.
    pub(super) errors: Vec<String>,
}

/// Builds a page from the given Raft groups, ordered by creation time.
pub(super) async fn by_time<T: Timestamped>(
    api: &ApiState,
    raft_groups: &[RaftGroupId],
    requested: TimePageQuery,
    kind: impl Fn(TimeRange) -> ScanQuery,
) -> Result<Page<T>, ApiError> {
    let deadline = Deadline::new(api);
    let TimePageQuery { limit, mut range } = requested;
    let (mut best, mut scan_errors): (Vec<T>, ScanErrors) = (Vec::new(), ScanErrors::default());
    for batch in raft_groups.chunks(SCAN_CONCURRENCY) {
        let requested = batch
            .iter()
            .map(|raft_group| scan_group(api, *raft_group, kind(range), limit, &deadline));
        for (raft_group, found) in batch.iter().zip(join_all(requested).await) {
            match found {
                Ok((rows, is_complete)) => {
                    best.extend(rows);
                    if !is_complete {
                        scan_errors.timed_out(*raft_group);
                    }
                }
                Err(error) => scan_errors.failed(*raft_group, error),
            }
        }
        sort(&mut best, range.newest_first);
        let end = end_of_page(&best, limit, T::created_ns);
        // An extra row indicates that another page exists.
        best.truncate(end + 1);
        if let Some(beyond) = best.get(end) {
            if range.newest_first {
                range.after_ns = beyond.created_ns() - 1;
            } else {
                range.before_ns = beyond.created_ns().saturating_add(1);
            }
        }
    }
    let end = end_of_page(&best, limit, T::created_ns);
    let more = best.len() > end;
    best.truncate(end);
    sort(&mut best, true);
    Ok(Page { rows: best, more, errors: scan_errors.into_messages(api, raft_groups.len())? })
}

fn sort<T: Timestamped>(rows: &mut [T], newest_first: bool) {
    if newest_first {
        rows.sort_by_key(|row| Reverse(row.created_ns()));
    } else {
        rows.sort_by_key(Timestamped::created_ns);
    }
}

/// The page length. Rows with equal timestamps stay together, because the next page starts after
/// that timestamp.
fn end_of_page<T>(rows: &[T], limit: usize, created_ns: impl Fn(&T) -> i64) -> usize {
    let Some(last) = limit.checked_sub(1).and_then(|last| rows.get(last)) else {
        return rows.len();
    };
    let time = created_ns(last);
    rows.iter()
        .skip(limit)
        .position(|row| created_ns(row) != time)
        .map_or(rows.len(), |n| limit + n)
}

/// The first rows of a Raft group, and whether the scan finished in time.
async fn scan_group<T: Timestamped>(
    api: &ApiState,
    raft_group: RaftGroupId,
    kind: ScanQuery,
    limit: usize,
    deadline: &Deadline,
) -> Result<(Vec<T>, bool), ApiError> {
    let wanted = limit + TIE_COUNT;
    let (mut found, mut after) = (Vec::new(), None);
    while found.len() < wanted {
        if deadline.is_expired(api) {
            return Ok((found, false));
        }
        let count_max = wanted - found.len();
        let request = Scan { raft_group, query: kind.clone(), after, count_max };
        let ScanPage { rows, next } = scan(api, request).await?;
        found.extend(T::from_rows(rows).ok_or(ApiError::Internal)?);
        after = match next {
            Some(next) => Some(next),
            None => break,
        };
    }
    Ok((found, true))
}

/// `{"total":0,"more":0|1,"data":[…]}`. v2 does not compute a total either.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "{T}Page")]
pub(super) struct PageJson<T> {
    total: u64,
    more: u8,
    data: Vec<T>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<String>,
}

impl<T> PageJson<T> {
    pub(super) fn new(data: Vec<T>, more: bool, errors: Vec<String>) -> Self {
        Self { total: 0, more: more.into(), data, errors }
    }
}
