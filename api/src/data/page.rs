//! Pagination across Raft groups: fetches candidate rows from each and merges them.
//!
//! Memory use is about twice the page size. An unavailable group or a timeout does not fail the
//! page; `errors` reports what is missing.

use std::cmp::Reverse;

use futures::future::join_all;
use jindou_core::{
    id::SlotId,
    scan::{Made, Scan, ScanOf, ScanPage, ScanRows},
};
use serde::Serialize;

use super::scan;
use crate::{
    api::{Api, Call},
    response::Refusal,
};

/// The default page size.
const LIMIT_DEFAULT: usize = 20;
/// The maximum page size.
const LIMIT_MAX: usize = 1000;
/// The number of Raft groups scanned concurrently.
pub(super) const SLOTS_AT_ONCE: usize = 8;
/// The timeout for one page. v2's `cluster.reqTimeout` is 10 s.
const TIME_MAX_MS: u64 = 8000;
/// Extra rows fetched per Raft group, which may tie with the page's last row.
const TIE_COUNT: usize = 8;

/// The requested page size.
pub(super) fn limit(call: &Call) -> usize {
    match usize::try_from(call.query.signed("limit")) {
        Ok(0) | Err(_) => LIMIT_DEFAULT,
        Ok(asked) => asked.min(LIMIT_MAX),
    }
}

/// Whether the request pages towards newer rows.
pub(super) fn is_backward(call: &Call) -> bool {
    call.query.signed("pre") == 1
}

/// The deadline for building a page.
pub(super) struct Patience {
    until_ms: u64,
}

impl Patience {
    pub(super) fn new(api: &Api) -> Self {
        Self { until_ms: api.node.now().mono_ms.saturating_add(TIME_MAX_MS) }
    }

    pub(super) fn is_over(&self, api: &Api) -> bool {
        api.node.now().mono_ms >= self.until_ms
    }
}

/// Partial failures to report with a page.
#[derive(Debug, Default)]
pub(super) struct Gaps {
    errors: Vec<(SlotId, String)>,
    refusal: Option<Refusal>,
}

impl Gaps {
    /// Records a Raft group that could not be read.
    pub(super) fn failed(&mut self, slot: SlotId, refusal: Refusal) {
        self.errors.push((slot, refusal.to_string()));
        self.refusal.get_or_insert(refusal);
    }

    /// Records a Raft group whose scan did not finish in time.
    pub(super) fn unread(&mut self, slot: SlotId) {
        let text = format!("scan timed out after {} s", TIME_MAX_MS / 1000);
        self.errors.push((slot, text));
    }

    /// Returns the error messages, or fails if no Raft group could be read.
    pub(super) fn told(self, api: &Api, slot_count: usize) -> Result<Vec<String>, Refusal> {
        let told = |(slot, text)| format!("{}: {text}", api.node.slots().name(slot));
        match self.refusal {
            Some(refusal) if self.errors.len() >= slot_count => Err(refusal),
            _ => Ok(self.errors.into_iter().map(told).collect()),
        }
    }
}

/// All Raft groups that hold slots.
pub(super) fn slots(api: &Api) -> Vec<SlotId> {
    (0..api.node.slots().count).map(SlotId).collect()
}

/// A request for a page ordered by creation time.
#[derive(Clone, Copy, Debug)]
pub(super) struct ByTime {
    limit: usize,
    made: Made,
}

impl ByTime {
    /// `limit`, `offset_created_at` (ns) and `pre`.
    pub(super) fn read(call: &Call) -> Self {
        let offset = call.query.signed("offset_created_at").max(0);
        let newest_first = !is_backward(call);
        let made = match (offset, newest_first) {
            (0, _) => Made { after_ns: -1, before_ns: i64::MAX, newest_first },
            (before_ns, true) => Made { after_ns: -1, before_ns, newest_first },
            (after_ns, false) => Made { after_ns, before_ns: i64::MAX, newest_first },
        };
        Self { limit: limit(call), made }
    }
}

/// A row with a creation time.
pub(super) trait Dated: Sized {
    /// Extracts rows of this type from a scan result.
    fn pick(rows: ScanRows) -> Option<Vec<Self>>;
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
pub(super) async fn by_time<T: Dated>(
    api: &Api,
    slots: &[SlotId],
    asked: ByTime,
    what: impl Fn(Made) -> ScanOf,
) -> Result<Page<T>, Refusal> {
    let patience = Patience::new(api);
    let ByTime { limit, mut made } = asked;
    let (mut best, mut gaps): (Vec<T>, Gaps) = (Vec::new(), Gaps::default());
    for wave in slots.chunks(SLOTS_AT_ONCE) {
        let asked = wave.iter().map(|slot| of_slot(api, *slot, what(made), limit, &patience));
        for (slot, found) in wave.iter().zip(join_all(asked).await) {
            match found {
                Ok((rows, is_whole)) => {
                    best.extend(rows);
                    if !is_whole {
                        gaps.unread(*slot);
                    }
                }
                Err(refusal) => gaps.failed(*slot, refusal),
            }
        }
        sort(&mut best, made.newest_first);
        let end = end_of_page(&best, limit);
        // An extra row indicates that another page exists.
        best.truncate(end + 1);
        if let Some(beyond) = best.get(end) {
            if made.newest_first {
                made.after_ns = beyond.created_ns() - 1;
            } else {
                made.before_ns = beyond.created_ns().saturating_add(1);
            }
        }
    }
    let end = end_of_page(&best, limit);
    let more = best.len() > end;
    best.truncate(end);
    sort(&mut best, true);
    Ok(Page { rows: best, more, errors: gaps.told(api, slots.len())? })
}

fn sort<T: Dated>(rows: &mut [T], newest_first: bool) {
    if newest_first {
        rows.sort_by_key(|row| Reverse(row.created_ns()));
    } else {
        rows.sort_by_key(Dated::created_ns);
    }
}

/// The page length. Rows with equal timestamps stay together, because the next page starts after
/// that timestamp.
fn end_of_page<T: Dated>(rows: &[T], limit: usize) -> usize {
    let Some(last) = limit.checked_sub(1).and_then(|last| rows.get(last)) else {
        return rows.len();
    };
    let time = last.created_ns();
    rows.iter()
        .skip(limit)
        .position(|row| row.created_ns() != time)
        .map_or(rows.len(), |n| limit + n)
}

/// The first rows of a Raft group, and whether the scan finished in time.
async fn of_slot<T: Dated>(
    api: &Api,
    slot: SlotId,
    what: ScanOf,
    limit: usize,
    patience: &Patience,
) -> Result<(Vec<T>, bool), Refusal> {
    let wanted = limit + TIE_COUNT;
    let (mut found, mut after) = (Vec::new(), None);
    while found.len() < wanted {
        if patience.is_over(api) {
            return Ok((found, false));
        }
        let count_max = wanted - found.len();
        let request = Scan { slot, what: what.clone(), after, count_max };
        let ScanPage { rows, next } = scan(api, request).await?;
        found.extend(T::pick(rows).ok_or(Refusal::Confused)?);
        after = match next {
            Some(next) => Some(next),
            None => break,
        };
    }
    Ok((found, true))
}

/// `{"total":0,"more":0|1,"data":[…]}`. v2 does not compute a total either.
#[derive(Serialize)]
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
