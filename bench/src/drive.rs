//! The per-thread event loop: sends due messages and records responses.

use std::time::Duration;

use crate::chat::Chat;
use crate::client::{Answer, Sink};
use crate::counts::Counts;
use crate::live::Teller;
use crate::process::Usage;
use crate::schedule::Window;
use crate::wire::Wire;

/// Observers of a running workload.
pub(crate) struct Watch<'a> {
    /// Samples server and generator resource usage. `None` if another thread does.
    pub(crate) usage: Option<&'a dyn Fn() -> Usage>,
    pub(crate) live: Teller<'a>,
    pub(crate) heed: Heed<'a>,
}

/// Called several times per second with the counts and the time in ns. Returns whether to continue.
pub(crate) type Heed<'a> = Option<&'a (dyn Fn(&Counts, u64) -> bool + Sync)>;

/// In ns.
const HEED_EVERY: u64 = 200_000_000;

/// Drives the workload until its window has ended and either nothing is outstanding or nothing has
/// arrived for `drain` ns. Returns the window's length and the resource usage at its start and end.
pub(crate) fn drive(
    wire: &mut impl Wire,
    chat: &mut Chat,
    window: Window,
    drain: u64,
    watch: &Watch<'_>,
) -> anyhow::Result<Option<(Duration, Usage, Usage)>> {
    let mut before = None;
    let mut after = None;
    let mut looked = 0;
    let mut heeded = 0;
    loop {
        let now = wire.now();
        chat.turn(now);
        if let Some(heed) = watch.heed.filter(|_| now >= heeded + HEED_EVERY) {
            heeded = now;
            if !heed(&chat.counts, now) {
                chat.end(now);
            }
        }
        let end = window.end.min(chat.ended.unwrap_or(u64::MAX));
        if now >= window.begin && before.is_none() {
            before = Some((now, watch.usage.map(|read| read())));
            chat.measuring = true;
        }
        if let Some((since, _)) = before.as_ref().filter(|_| now >= end && after.is_none()) {
            after = Some((Duration::from_nanos(now - since), watch.usage.map(|read| read())));
            chat.measuring = false;
        }
        if let Some((live, thread)) = watch.live {
            live.tell(thread, now, || chat.counts.told(now));
        }
        if now >= end && now >= looked + 5_000_000 {
            looked = now;
            // A lagging open loop must still send the messages that were due before the end.
            let owed = chat.next_due().is_some();
            if !owed && chat.pending() == 0 {
                break;
            }
            if now >= end.max(chat.progress) + drain || now >= end + 6 * drain {
                break;
            }
        }
        let owes = now < end || chat.next_due().is_some();
        if owes {
            chat.pump(wire, now);
        }
        wire.flush();
        let next = match chat.next_due() {
            Some(due) => due.saturating_sub(now),
            None if now < window.begin => window.begin - now,
            None if now < end => end - now,
            None => 5_000_000,
        };
        wire.turn(Duration::from_nanos(next.min(100_000_000)), chat)?;
        let gone = wire.lose();
        if !gone.is_empty() {
            chat.lose(&gone);
        }
    }
    wire.flush();
    Ok(match (before, after) {
        (Some((_, Some(before))), Some((elapsed, Some(after)))) => Some((elapsed, before, after)),
        _ => None,
    })
}

/// Runs one turn for idle clients.
pub(crate) fn step(wire: &mut impl Wire, left: Duration) -> anyhow::Result<()> {
    wire.turn(left.min(Duration::from_millis(100)), &mut Quiet)?;
    wire.flush();
    wire.lose();
    Ok(())
}

struct Quiet;

impl Sink for Quiet {
    fn live(&mut self, _: usize) {}

    fn answer(&mut self, _: usize, _: Answer) {}

    fn recv(&mut self, _: usize, _: &str, _: Option<u32>) {}
}
