//! Yields between turns, so that a busy event loop does not starve sockets and timers.

use std::{
    io,
    rc::Rc,
    time::{Duration, Instant},
};

use crate::runtime::{
    handle::Handle,
    notify::Notify,
    rt::{self, EventStream},
};

/// Limits on turns and busy time before the run queue is emptied.
const TURN_COUNT_MAX: u32 = 64;
const BUSY_MAX: Duration = Duration::from_micros(500);
/// The same limit for sends, which cost the kernel more than the turn, and may wait in the ring
/// until then.
const SEND_COUNT_MAX: usize = 32;
/// How far timers, and with them the pings of links, may fall behind on a busy shard.
const TIMER_LAG_MAX: Duration = Duration::from_millis(20);

/// Yields to other tasks without a self-wake.
pub(super) struct Yielder {
    handle: Handle,
    /// Notified by the task that reads the eventfd.
    signalled: Rc<Notify>,
    /// Triggers the relay task, which notifies the driver.
    relay: Rc<Notify>,
    /// Turns since the run queue was last empty.
    count: u32,
    /// Sends started since the run queue was last emptied.
    send_count: usize,
    busy_since: Instant,
}

impl Yielder {
    pub(super) fn new(handle: &Handle) -> io::Result<Self> {
        let signalled = Rc::new(Notify::default());
        let relay = Rc::new(Notify::default());
        let event = EventStream::new(handle.waker().0.event.duplicate()?)?;
        rt::spawn(forward_wakeups(handle.clone(), event, Rc::clone(&signalled)));
        rt::spawn(relay_to_driver(handle.clone(), Rc::clone(&relay)));
        let busy_since = Instant::now();
        Ok(Self { handle: handle.clone(), signalled, relay, count: 0, send_count: 0, busy_since })
    }

    pub(super) fn count_sends(&mut self, count: usize) {
        self.send_count += count;
    }

    /// The event loop was idle until now.
    pub(super) fn restart_busy_time(&mut self) {
        self.busy_since = Instant::now();
    }

    /// Counts a turn and returns whether the run queue should be emptied.
    pub(super) fn is_due(&mut self) -> bool {
        self.count += 1;
        if self.busy_since.elapsed() >= BUSY_MAX {
            self.count = TURN_COUNT_MAX;
        }
        self.count >= TURN_COUNT_MAX
    }

    /// Returns whether the run queue was emptied.
    pub(super) async fn yield_now(&mut self) -> bool {
        let must_yield = self.count >= TURN_COUNT_MAX || self.send_count >= SEND_COUNT_MAX;
        if must_yield {
            self.drain_run_queue().await;
        } else {
            self.relay.notify();
            self.handle.0.notify.clear();
            self.handle.0.notify.wait().await;
        }
        must_yield
    }

    /// Waits until the run queue has been empty.
    pub(super) async fn drain_run_queue(&mut self) {
        self.signalled.clear();
        self.handle.waker().0.event.write();
        self.signalled.wait().await;
        // monoio also polls I/O while tasks are runnable, so the eventfd does not prove that timers
        // were served.
        self.serve_timers().await;
        self.handle.0.notify.clear();
    }

    /// Waits for a deadline in the past, which is ready immediately unless the timer wheel lags
    /// behind it.
    pub(super) async fn serve_timers(&mut self) {
        (self.count, self.send_count) = (0, 0);
        if let Some(past) = Instant::now().checked_sub(TIMER_LAG_MAX) {
            monoio::time::sleep_until(past.into()).await;
        }
        self.busy_since = Instant::now();
    }
}

/// Forwards cross-thread wake-ups to the driver.
async fn forward_wakeups(handle: Handle, event: EventStream, signalled: Rc<Notify>) {
    while event.readable().await.is_ok() {
        handle.0.waker.0.event.clear();
        signalled.notify();
        handle.0.notify.notify();
    }
    // The eventfd cannot fail. If it did, the driver would sleep forever.
    panic!("the wake-up descriptor failed");
}

/// Reschedules the driver behind all runnable tasks.
async fn relay_to_driver(handle: Handle, relay: Rc<Notify>) {
    loop {
        relay.wait().await;
        handle.0.notify.notify();
    }
}
