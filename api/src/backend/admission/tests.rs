use std::{cell::Cell, future::poll_fn, task::Poll};

use futures::{FutureExt as _, future::LocalBoxFuture};
use http::{HeaderMap, StatusCode, header::RETRY_AFTER};
use jindou_core::request::{Failure, Reply};

use super::*;
use crate::testing;

const SENDS_LIMIT: usize = 64 << 20;

type Pending<'a, T = Permit<'a>> = LocalBoxFuture<'a, Result<T, Rejection>>;

struct Fixture {
    admission: Admission,
    now_ms: Cell<u64>,
}

impl Fixture {
    fn new() -> Self {
        Self { admission: Admission::new(SENDS_LIMIT, SENDS_LIMIT), now_ms: Cell::new(0) }
    }

    fn send(&self, caller: u8, channel: usize, size: usize) -> Pending<'_> {
        let (caller, channel) = (address(caller), ChannelId::new(channel.to_string(), 2));
        Box::pin(
            async move { self.admission.admit(|| self.now_ms.get(), caller, &channel, size).await },
        )
    }
}

fn address(caller: u8) -> IpAddr {
    [10, 0, 0, caller].into()
}

/// Polls each request once, removes those that are decided, and returns the permits.
fn admitted<T>(sends: &mut Vec<Pending<'_, T>>) -> Vec<T> {
    let mut permits = Vec::new();
    sends.retain_mut(|send| send.now_or_never().map(|result| permits.extend(result)).is_none());
    permits
}

#[test]
fn stalled_channel_is_isolated_and_backlog_expires() {
    let fixture = Fixture::new();
    let mut stalled = (0..2 * TOTAL_UNITS).map(|_| fixture.send(1, 0, 100)).collect();
    let mut permits = admitted(&mut stalled);
    assert_eq!(permits.len(), CHANNEL_UNITS);
    assert_eq!(admitted(&mut vec![fixture.send(1, 1, 100), fixture.send(2, 0, 100)]).len(), 2);
    fixture.now_ms.set(WAIT_MS_MAX + 1);
    permits.pop();
    assert!(admitted(&mut stalled).is_empty() && stalled.is_empty());
}

#[test]
fn one_client_request_starts_in_each_turn_and_backlog_expires() {
    let (fixture, turn) = (Fixture::new(), Cell::new(0));
    let next_turn = async || {
        let current = turn.get();
        poll_fn(|_| if turn.get() > current { Poll::Ready(()) } else { Poll::Pending }).await;
    };
    let start = |number| {
        let paced = fixture.admission.pace_client(|| fixture.now_ms.get(), next_turn());
        paced.map(move |result| result.map(|()| number))
    };
    let mut requests = (0..9).map(|number| start(number).boxed_local()).collect();
    assert!(admitted(&mut requests).is_empty());
    for number in 0..3 {
        turn.set(turn.get() + 1);
        assert_eq!(admitted(&mut requests), [number]);
    }
    fixture.now_ms.set(WAIT_MS_MAX + 1);
    turn.set(turn.get() + 1);
    assert_eq!((admitted(&mut requests), requests.len()), (vec![3], 0));
}

#[test]
fn new_caller_overtakes_busy_callers() {
    let fixture = Fixture::new();
    let flood =
        |caller| (0..TOTAL_UNITS).map(|channel| fixture.send(caller, channel, 100)).collect();
    let (mut first, mut second) = (flood(1), flood(2));
    let (mut permits, others) = (admitted(&mut first), admitted(&mut second));
    assert_eq!([permits.len(), others.len()], [CALLER_UNITS; 2]);
    let mut third = vec![fixture.send(3, 0, 100)];
    assert!(admitted(&mut third).is_empty());
    permits.pop();
    assert!(admitted(&mut first).is_empty());
    assert_eq!(admitted(&mut third).len(), 1);
}

#[test]
fn batches_are_limited_in_bytes_and_leave_room_for_single_sends() {
    let fixture = Fixture::new();
    let batched = |_| fixture.admission.admit_batched(address(1), 512 << 10).map(Ok).boxed_local();
    let mut batch = (0..64).map(batched).collect();
    let permits = admitted(&mut batch);
    assert_eq!(permits.len(), 4);
    assert_eq!(admitted(&mut vec![fixture.send(1, 0, 100)]).len(), 1);
}

#[test]
fn cancelled_sends_release_capacity() {
    let fixture = Fixture::new();
    let mut sends = (0..4).map(|_| fixture.send(1, 0, SENDS_LIMIT)).collect();
    let permits = admitted(&mut sends);
    assert_eq!(permits.len(), 1, "an oversized send passes alone");
    // One is cancelled while it waits, the next after its grant.
    drop(sends.remove(0));
    drop(permits);
    drop(sends.remove(0));
    assert_eq!(admitted(&mut sends).len(), 1);
    assert!(fixture.admission.windows.borrow().is_empty());
}

fn syncs<'a>(
    admission: &'a Admission,
    now_ms: &'a Cell<u64>,
    count: usize,
) -> Vec<Pending<'a, Reservation<'a>>> {
    (0..count).map(|_| admission.admit_sync(move || now_ms.get(), 0).boxed_local()).collect()
}

#[test]
fn excess_syncs_wait_and_expire_without_delaying_sends() {
    let fixture = Fixture::new();
    let mut waiting = syncs(&fixture.admission, &fixture.now_ms, 1_000);
    let mut running = admitted(&mut waiting);
    assert_eq!(running.len(), SYNC_COUNT_MAX);
    assert_eq!(admitted(&mut vec![fixture.send(1, 0, 100)]).len(), 1);
    running.pop();
    running.extend(admitted(&mut waiting));
    assert_eq!((running.len(), waiting.len()), (SYNC_COUNT_MAX, 999 - SYNC_COUNT_MAX));
    fixture.now_ms.set(WAIT_MS_MAX + 1);
    running.pop();
    assert!(admitted(&mut waiting).is_empty() && waiting.is_empty());
}

#[test]
fn syncs_fit_a_small_budget() {
    let (admission, now_ms) = (Admission::new(SENDS_LIMIT, 4 * 8 * SYNC_SIZE), Cell::new(0));
    assert_eq!(admitted(&mut syncs(&admission, &now_ms, 100)).len(), 8);
}

#[test]
fn read_routes_report_overload_and_only_syncs_wait() {
    let body = r#"{"uid":"u","login_uid":"u","msg_count":1,"channel_id":"g","channel_type":2,
        "client_msg_no":"n","message_seqs":[1],"channels":[{"channel_id":"g","channel_type":2}]}"#;
    let fixture = testing::Fixture::with_responder(|_, _| Reply::Failed(Failure::Busy));
    let now_ms = Cell::new(0);
    for (method, path, waits) in [
        ("POST", "/conversation/sync", true),
        ("POST", "/conversation/syncByChannels", true),
        ("POST", "/conversation/syncMessages", true),
        ("POST", "/conversation/channels", false),
        ("POST", "/message/sync", false),
        ("POST", "/channel/messagesync", false),
        ("POST", "/messages", false),
        ("POST", "/message", false),
        ("POST", "/message/eventsync", false),
        ("GET", "/message/byclientmsgno?channel_id=g&channel_type=2&client_msg_no=n", false),
        ("GET", "/channel/last_message?channel_id=g&channel_type=2&login_uid=u", false),
    ] {
        let running = admitted(&mut syncs(&fixture.api.state.admission, &now_ms, SYNC_COUNT_MAX));
        let request = testing::request(method, path, body, HeaderMap::new());
        let mut call = fixture.api.handle(request).boxed_local();
        let early = (&mut call).now_or_never();
        assert_eq!(early.is_none(), waits, "{path}");
        drop(running);
        let response = early.or_else(|| call.now_or_never());
        let found = response.map(|it| (it.status, it.headers.contains_key(RETRY_AFTER)));
        assert_eq!(found, Some((StatusCode::SERVICE_UNAVAILABLE, true)), "{path}");
    }
}

#[test]
fn large_client_request_leaves_room_for_others() {
    let admission = Admission::new(SENDS_LIMIT, 4 << 20);
    let request = |size| admission.admit_client(|| 0, size, true).boxed_local();
    assert_eq!(admitted(&mut [0, 4 << 20, 4 << 20, 0].map(request).into()).len(), 4);
}

#[test]
fn authentications_wait_only_for_equal_credentials() {
    let Fixture { admission, now_ms } = &Fixture::new();
    let request = |hash| admission.admit_credentials(|| now_ms.get(), hash).boxed_local();
    let mut waiting = [1; 100].map(request).into();
    let mut running = admitted(&mut waiting);
    assert_eq!((running.len(), admitted(&mut vec![request(2)]).len()), (CREDENTIALS_COUNT_MAX, 1));
    now_ms.set(WAIT_MS_MAX + 1);
    running.pop();
    assert!(admitted(&mut waiting).is_empty() && waiting.is_empty());
}
