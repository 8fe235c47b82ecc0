//! The link contract, tested against both real and simulated links.

use std::ops::Range;

/// Node 1 with one shard and node 2 with two, which have links to each other.
pub trait Pair {
    /// Waits until node 1 reports its links to node 2 as up or down.
    fn wait_for(&self, is_up: bool);
    /// Node 1 sends these numbers to a shard of node 2, each as an envelope of its own.
    fn send(&self, shard: u16, numbers: Range<u64>);
    /// Waits for the next number at node 2, and the shard that got it.
    fn next(&self) -> (u16, u64);
    /// Sends a Raft request to node 2, which responds with its shard, the group and the text. The
    /// text "nothing" gets no response.
    fn request(&self, raft_group: u16, text: &str) -> PendingResponse;
    /// The connections from node 1 to node 2 fail.
    fn cut(&self);
}

/// Waits for a response; `None`: the links failed.
pub type PendingResponse = Box<dyn FnOnce() -> Option<String>>;

/// Epoch `n` sends numbers starting at `n * EPOCH`.
const EPOCH: u64 = 1_000_000;

/// Each shard gets all that was sent to it, once and in order.
pub fn check_ordering(pair: &impl Pair) {
    pair.wait_for(true);
    const COUNT: u64 = 1_000;
    for first in (0..COUNT).step_by(50) {
        for shard in 0..2 {
            pair.send(shard, first..first + 50);
        }
    }
    let mut next = [0; 2];
    while next != [COUNT; 2] {
        let (shard, number) = pair.next();
        let next = &mut next[usize::from(shard)];
        assert_eq!(number, *next);
        *next += 1;
    }
}

/// A failure loses only a suffix: nothing arrives after a gap until the links are up again.
pub fn check_no_gaps(pair: &impl Pair) {
    for epoch in 0..4 {
        pair.wait_for(true);
        for step in 0..40 {
            let first = epoch * EPOCH + step * 10;
            for shard in 0..2 {
                pair.send(shard, first..first + 10);
            }
            if step == 20 {
                pair.cut();
            }
        }
        pair.wait_for(false);
    }
    pair.wait_for(true);
    let last = 9 * EPOCH;
    for shard in 0..2 {
        pair.send(shard, last..last + 1);
    }
    let mut next = [0; 2];
    while next != [last + 1; 2] {
        let (shard, number) = pair.next();
        let next = &mut next[usize::from(shard)];
        let is_new = number % EPOCH == 0 && number > *next;
        assert!(number == *next || is_new, "{number} came where {next} was next");
        *next = number + 1;
    }
}

/// A request reaches its Raft group's shard, or fails if the links do.
pub fn check_requests(pair: &impl Pair) {
    pair.wait_for(true);
    for raft_group in 0..5 {
        let response = pair.request(raft_group, "ping");
        assert_eq!(response(), Some(format!("{} {raft_group} ping", raft_group % 2)));
    }
    let response = pair.request(1, "nothing");
    pair.cut();
    assert_eq!(response(), None);
    pair.wait_for(false);
    pair.wait_for(true);
    assert!(pair.request(3, "again")().is_some());
}
