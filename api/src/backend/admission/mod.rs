//! Admission of HTTP sends and syncs (docs/reference/http-api.md#backpressure). A send takes room in three nested windows,
//! and waits in FIFO order at each one that is full:
//!
//! ```text
//! one caller's sends to one channel, or its batches ─► all sends of that caller ─► all callers
//! ```
//! A window limits how much of the next one's queue its owner can occupy. So a throttled channel does not block its
//! caller's other sends, and busy callers get equal shares however many connections they open.
//!
//! Syncs have one window of their own. A sync reads from many Raft groups, so it is admitted as a whole: rejecting one
//! of its reads would waste the others. The excess waits before it is rejected, which paces callers that retry at once.
//!
//! Client API requests share one smaller window, and are rejected while sends or syncs of backends wait. Only one of
//! them starts in each turn of the shard, because every step of a send waits for all the responses of a turn.
//! Their users are [limited](crate::client::limits) once they are known; until then, equal credentials share a window.
//!
//! A shard and its thread for large calls have one set of windows each. Together they use at most half of the
//! shard's budget for sends and three quarters of that for requests; the rest is left to SDK clients and other routes.

use std::{cell::RefCell, collections::VecDeque, net::IpAddr};

use futures::channel::oneshot;
use jindou_core::{model::id::ChannelId, util::map::Map};

use crate::protocol::response::Rejection;

/// Window sizes in units. A small send takes one unit, a large one several.
const TOTAL_UNITS: usize = 2_048;
const CALLER_UNITS: usize = 1_024;
const BATCH_UNITS: usize = 256;
const CHANNEL_UNITS: usize = 64;
const CLIENT_UNITS: usize = 1_024;
/// The most client API requests in flight.
const CLIENT_COUNT_MAX: usize = 256;
/// A larger client API request counts as this, or all others would wait until it had the window to itself.
const CLIENT_REQUEST_UNITS_MAX: usize = CLIENT_UNITS / 8;
/// The most authentications in flight with the same credentials.
const CREDENTIALS_COUNT_MAX: usize = 4;
/// The most syncs in flight: enough to hide the round trips between nodes, and few enough to keep turns short.
const SYNC_COUNT_MAX: usize = 64;
/// The assumed bytes of a sync's shard requests, beyond those that its body lists.
const SYNC_SIZE: usize = 32 << 10;

/// A request whose turn comes later than this is rejected, so a backlog does not outlive the load. No timer is needed:
/// the requests ahead of it time out.
pub(crate) const WAIT_MS_MAX: u64 = 2_000;

#[derive(Clone, PartialEq, Eq, Hash)]
enum Scope {
    Channel(IpAddr, ChannelId),
    Batches(IpAddr),
    Caller(IpAddr),
    Total,
    Syncs,
    Credentials(u64),
    Clients,
    ClientStart,
}

impl Scope {
    /// An empty window takes a request of any size.
    fn has_room(&self, used: usize, units: usize) -> bool {
        let limit = match self {
            Self::Channel(..) => CHANNEL_UNITS,
            Self::Batches(_) => BATCH_UNITS,
            Self::Caller(_) => CALLER_UNITS,
            Self::Total | Self::Syncs => TOTAL_UNITS,
            Self::Credentials(_) => CREDENTIALS_COUNT_MAX,
            Self::Clients => CLIENT_UNITS,
            Self::ClientStart => 1,
        };
        used == 0 || used + units <= limit
    }
}

#[derive(Default)]
struct Window {
    used: usize,
    waiting: VecDeque<(usize, oneshot::Sender<()>)>,
}

pub(crate) struct Admission {
    /// Only windows in use.
    windows: RefCell<Map<Scope, Window>>,
    send_unit_size: usize,
    sync_unit_size: usize,
}

/// Room in one window, released on drop.
pub(crate) struct Reservation<'a> {
    admission: &'a Admission,
    scope: Scope,
    units: usize,
    /// `Some` while it waits.
    grant: Option<oneshot::Receiver<()>>,
}

/// Held until the send has its reply.
pub(crate) type Permit<'a> = [Reservation<'a>; 3];

impl Admission {
    /// Takes the shard's budgets for sends and requests, in bytes.
    pub(crate) fn new(sends_limit: usize, requests_limit: usize) -> Self {
        let [send_unit_size, sync_unit_size] =
            [sends_limit, requests_limit].map(|limit| (limit / 4 / TOTAL_UNITS).max(1));
        Self { windows: RefCell::default(), send_unit_size, sync_unit_size }
    }

    pub(crate) async fn admit(
        &self,
        now_ms: impl Fn() -> u64,
        caller: IpAddr,
        channel: &ChannelId,
        size: usize,
    ) -> Result<Permit<'_>, Rejection> {
        let deadline_ms = now_ms() + WAIT_MS_MAX;
        let reserve = async |scope, rejection| {
            let reservation = self.reserve(scope, size).await;
            if now_ms() > deadline_ms { Err(rejection) } else { Ok(reservation) }
        };
        Ok([
            reserve(Scope::Channel(caller, channel.clone()), Rejection::Caller).await?,
            reserve(Scope::Caller(caller), Rejection::Caller).await?,
            reserve(Scope::Total, Rejection::Overload).await?,
        ])
    }

    /// Waits for room for one message of a batch, without a deadline: the batch slows down instead of failing in part.
    pub(crate) async fn admit_batched(&self, caller: IpAddr, size: usize) -> Permit<'_> {
        [
            self.reserve(Scope::Batches(caller), size).await,
            self.reserve(Scope::Caller(caller), size).await,
            self.reserve(Scope::Total, size).await,
        ]
    }

    /// Waits for room for a sync, which holds it until it has its response.
    pub(crate) async fn admit_sync(
        &self,
        now_ms: impl Fn() -> u64,
        body_size: usize,
    ) -> Result<Reservation<'_>, Rejection> {
        let deadline_ms = now_ms() + WAIT_MS_MAX;
        let reservation = self.reserve(Scope::Syncs, SYNC_SIZE + body_size).await;
        if now_ms() > deadline_ms { Err(Rejection::Overload) } else { Ok(reservation) }
    }

    /// Waits behind the authentications whose credentials have the same hash.
    pub(crate) async fn admit_credentials(
        &self,
        now_ms: impl Fn() -> u64,
        hash: u64,
    ) -> Result<Reservation<'_>, Rejection> {
        let deadline_ms = now_ms() + WAIT_MS_MAX;
        let reservation = self.reserve(Scope::Credentials(hash), 0).await;
        if now_ms() > deadline_ms { Err(Rejection::Overload) } else { Ok(reservation) }
    }

    /// Waits for room for a client API request, or for its authentication.
    pub(crate) async fn admit_client(
        &self,
        now_ms: impl Fn() -> u64,
        size: usize,
        is_sync: bool,
    ) -> Result<Reservation<'_>, Rejection> {
        let has_backlog = |scope: &Scope| {
            self.windows.borrow().get(scope).is_some_and(|window| !window.waiting.is_empty())
        };
        if [Scope::Total, Scope::Syncs].iter().any(has_backlog) {
            return Err(Rejection::Overload);
        }
        let sync_size = (SYNC_SIZE + size).max(self.sync_unit_size * TOTAL_UNITS / SYNC_COUNT_MAX);
        let deadline_ms = now_ms() + WAIT_MS_MAX;
        let reservation =
            self.reserve(Scope::Clients, if is_sync { sync_size } else { size }).await;
        if now_ms() > deadline_ms { Err(Rejection::Overload) } else { Ok(reservation) }
    }

    /// Waits until an admitted client API request may start. `next_turn` ends with the shard's next turn.
    pub(crate) async fn pace_client(
        &self,
        now_ms: impl Fn() -> u64,
        next_turn: impl Future<Output = ()>,
    ) -> Result<(), Rejection> {
        let deadline_ms = now_ms() + WAIT_MS_MAX;
        let _reservation = self.reserve(Scope::ClientStart, 0).await;
        if now_ms() > deadline_ms {
            return Err(Rejection::Overload);
        }
        next_turn.await;
        Ok(())
    }

    async fn reserve(&self, scope: Scope, size: usize) -> Reservation<'_> {
        let units = if scope == Scope::Syncs {
            size.div_ceil(self.sync_unit_size).max(TOTAL_UNITS / SYNC_COUNT_MAX)
        } else if scope == Scope::Clients {
            size.div_ceil(self.sync_unit_size)
                .clamp(CLIENT_UNITS / CLIENT_COUNT_MAX, CLIENT_REQUEST_UNITS_MAX)
        } else {
            size.div_ceil(self.send_unit_size).max(1)
        };
        let grant = self.take_or_enqueue(&scope, units);
        let mut reservation = Reservation { admission: self, scope, units, grant };
        if let Some(grant) = &mut reservation.grant {
            // The sender leaves the queue only to grant.
            let _ = grant.await;
            reservation.grant = None;
        }
        reservation
    }

    fn take_or_enqueue(&self, scope: &Scope, units: usize) -> Option<oneshot::Receiver<()>> {
        let mut windows = self.windows.borrow_mut();
        let window = windows.entry(scope.clone()).or_default();
        if window.waiting.is_empty() && scope.has_room(window.used, units) {
            window.used += units;
            return None;
        }
        let (sender, grant) = oneshot::channel();
        window.waiting.push_back((units, sender));
        Some(grant)
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let is_granted = self.grant.take().is_none_or(|mut grant| grant.try_recv() == Ok(Some(())));
        let mut windows = self.admission.windows.borrow_mut();
        let Some(Window { used, waiting }) = windows.get_mut(&self.scope) else { return };
        if is_granted {
            *used -= self.units;
        }
        while let Some((units, sender)) = waiting.pop_front_if(|(units, sender)| {
            sender.is_canceled() || self.scope.has_room(*used, *units)
        }) {
            if sender.send(()).is_ok() {
                *used += units;
            }
        }
        if *used == 0 {
            windows.swap_remove(&self.scope);
        }
    }
}

#[cfg(test)]
mod tests;
