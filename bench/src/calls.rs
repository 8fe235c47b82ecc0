//! Open-loop HTTP load. A slow response does not delay the next request as long as a connection is
//! free.

use std::borrow::Cow;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use anyhow::ensure;
use memchr::memmem;

use crate::args::Common;
use crate::engine::nanos;
use crate::http::authority_of;
use crate::report::Called;
use crate::requests::Connection;
use crate::schedule::Schedule;
use crate::setup::spread;

/// One API request.
pub(crate) struct Call<'a> {
    pub(crate) path: &'static str,
    pub(crate) body: Cow<'a, str>,
}

/// A schedule of API requests.
pub(crate) struct Calls {
    /// Origin of all timestamps, which are in ns.
    pub(crate) clock: Instant,
    pub(crate) schedule: Schedule,
    /// No request starts after this time, in ns.
    pub(crate) end: u64,
    /// Each connection has one request in flight.
    pub(crate) callers: usize,
    /// Substring that occurs once per item in a response. If empty, items are not counted.
    pub(crate) item: &'static str,
}

/// An API client that reuses its connection.
pub(crate) struct Caller<'a> {
    authority: String,
    token: Option<&'a str>,
    connection: Option<Connection>,
}

/// Arrival time and size of a response.
pub(crate) struct Response {
    pub(crate) came: Instant,
    pub(crate) bytes: usize,
    pub(crate) items: usize,
}

/// The schedule from which all connections take their next request.
struct Turns {
    schedule: Schedule,
    /// Number of requests taken so far.
    number: u64,
}

impl Calls {
    /// Runs the schedule. `write` builds a request from its index.
    pub(crate) fn make<'a>(
        self,
        common: &Common,
        write: &(dyn Fn(u64) -> Call<'a> + Sync),
    ) -> anyhow::Result<Called> {
        let Calls { clock, schedule, end, callers, item } = self;
        let turns = Mutex::new(Turns { schedule, number: 0 });
        let parts = spread(&vec![(); callers], |_, ()| {
            let mut caller = Caller::new(common)?;
            let mut called = Called::new()?;
            while let Some((due, number)) = Turns::take(&turns) {
                called.planned += 1;
                let call = write(number);
                let now = nanos(clock.elapsed());
                if now >= end {
                    continue; // too late
                }
                std::thread::sleep(Duration::from_nanos(due.saturating_sub(now)));
                match caller.ask(&call, item) {
                    Ok(answer) => {
                        let came = nanos(answer.came.saturating_duration_since(clock));
                        called.latency.record(came.saturating_sub(due));
                        called.bytes += u64::try_from(answer.bytes).unwrap_or(0);
                        called.items += u64::try_from(answer.items).unwrap_or(0);
                    }
                    Err(error) => {
                        called.failed += 1;
                        called.why.get_or_insert_with(|| format!("{error:#}"));
                    }
                }
            }
            Ok(called)
        })?;
        let mut called = Called::new()?;
        for part in parts {
            called.merge(part)?;
        }
        Ok(called)
    }
}

impl Turns {
    /// Returns the due time in ns and the index of the next request.
    fn take(turns: &Mutex<Turns>) -> Option<(u64, u64)> {
        let mut turns = turns.lock().unwrap_or_else(PoisonError::into_inner);
        let due = turns.schedule.take(u64::MAX)?;
        turns.number += 1;
        Some((due, turns.number - 1))
    }
}

impl<'a> Caller<'a> {
    pub(crate) fn new(common: &'a Common) -> anyhow::Result<Caller<'a>> {
        let authority = authority_of(common.http())?;
        Ok(Caller { authority, token: common.manager_token.as_deref(), connection: None })
    }

    pub(crate) fn open(&self) -> anyhow::Result<Connection> {
        Connection::open(&self.authority, self.token)
    }

    /// Sends one request. The connection is discarded on failure.
    pub(crate) fn ask(&mut self, call: &Call<'_>, item: &str) -> anyhow::Result<Response> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.open()?,
        };
        let answer = connection.ask(call.path, &call.body)?;
        let came = Instant::now();
        let items = match item {
            "" => 0,
            item => memmem::find_iter(answer, item.as_bytes()).count(),
        };
        ensure!(items > 0 || item.is_empty(), "{} returned no items", call.path);
        let bytes = answer.len();
        self.connection = Some(connection);
        Ok(Response { came, bytes, items })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::args::Arrivals;

    #[test]
    fn each_turn_is_taken_once_and_in_order() {
        let schedule = Schedule::new(100, 1_000_000_100, 2.0, Arrivals::Uniform, 1);
        let turns = Mutex::new(Turns { schedule, number: 0 });
        let all: Vec<_> = std::iter::from_fn(|| Turns::take(&turns)).collect();
        assert_eq!(all, [(100, 0), (500_000_100, 1)]);
    }
}
