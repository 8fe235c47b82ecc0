use std::cell::Cell;

use futures::{FutureExt as _, future::LocalBoxFuture};

use super::*;

const SENDS_LIMIT: usize = 64 << 20;

type Pending<'a> = LocalBoxFuture<'a, Result<Permit<'a>, Rejection>>;

struct Fixture {
    admission: Admission,
    now_ms: Cell<u64>,
}

impl Fixture {
    fn new() -> Self {
        Self { admission: Admission::new(SENDS_LIMIT), now_ms: Cell::new(0) }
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

/// Polls each send once, removes those that are decided, and returns the permits.
fn admitted<'a>(sends: &mut Vec<Pending<'a>>) -> Vec<Permit<'a>> {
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
