#![expect(clippy::unwrap_used, reason = "tests")]

use super::*;
use crate::link::Reassembler;

const SEND_SIZE: usize = 64 << 10;
const LARGE: usize = 1 << 20;

/// An output and its receiver. Frames are identified by the byte that fills them; pings are 0.
struct Link(Output, Reassembler);

impl Link {
    fn new(may_fragment: bool) -> Self {
        Self(Output { may_fragment, ..Output::default() }, Reassembler::new(2 * LARGE))
    }

    fn raft(&mut self, tag: u8, group: u16, size: usize) {
        self.0.push(&Frame::RaftRequest { id: 0, group, body: vec![tag; size].into() });
    }

    fn envelope(&mut self, tag: u8, size: usize) {
        self.0.push_envelope(None, LARGE, |out| out.extend_from_slice(&vec![tag; size]));
    }

    /// The frames that one send completes.
    fn send(&mut self) -> Option<Vec<u8>> {
        self.1.push(&self.0.pop(SEND_SIZE)?);
        let tag = |frame| {
            let (Frame::RaftRequest { body, .. }
            | Frame::Envelopes(body)
            | Frame::RelayEnvelopes { body, .. }) = frame
            else {
                return 0;
            };
            let tag = *body.first().unwrap();
            assert!(body == vec![tag; body.len()]);
            tag
        };
        Some(std::iter::from_fn(|| self.1.next_frame().unwrap()).map(tag).collect())
    }

    fn drain(&mut self) -> Vec<u8> {
        let tags = std::iter::from_fn(|| self.send()).flatten().collect();
        assert_eq!(self.0.size(), 0);
        tags
    }
}

#[test]
fn small_frames_of_all_classes_share_one_send() {
    let mut link = Link::new(true);
    link.envelope(9, LARGE + 1);
    link.envelope(3, 10);
    link.raft(2, 2, BULK_SIZE + 1);
    link.raft(1, 1, 10);
    link.0.push(&Frame::Pong(0));
    assert_eq!(link.send().unwrap(), [0, 1, 2, 3]);
}

#[test]
fn raft_overtakes_a_partly_sent_envelope() {
    let mut link = Link::new(true);
    link.envelope(2, 2 * SEND_SIZE);
    assert!(link.send().unwrap().is_empty());
    link.envelope(3, 10);
    link.raft(1, 1, 10);
    assert_eq!(link.drain(), [1, 2, 3]);
}

#[test]
fn small_requests_overtake_other_groups_only() {
    let mut link = Link::new(true);
    link.raft(2, 1, LARGE);
    link.send();
    link.raft(3, 1, 10);
    link.raft(1, 2, 10);
    assert!(link.0.has_bulk_of(1) && !link.0.has_bulk_of(2));
    assert_eq!(link.drain(), [1, 2, 3]);
    assert!(!link.0.has_bulk_of(1));
}

#[test]
fn raft_and_envelopes_share_a_saturated_link() {
    for may_fragment in [false, true] {
        let mut link = Link::new(may_fragment);
        (1..4).for_each(|tag| link.envelope(10 + tag, LARGE));
        (1..4).for_each(|tag| link.raft(tag, 1, LARGE));
        assert_eq!(link.drain(), [1, 11, 2, 12, 3, 13]);
    }
}

#[test]
fn raft_does_not_overtake_a_fence() {
    let mut link = Link::new(true);
    link.envelope(1, LARGE);
    link.0.fence();
    link.envelope(3, 10);
    link.raft(2, 1, 10);
    assert_eq!(link.drain(), [1, 2, 3]);
}

#[test]
fn small_requests_neither_starve_a_large_one_nor_fall_behind_it() {
    let mut link = Link::new(true);
    (0..40).for_each(|_| link.raft(1, 1, BULK_SIZE));
    link.raft(2, 1, 2 * BULK_SIZE);
    (0..40).for_each(|_| link.raft(3, 2, BULK_SIZE));
    let position = link.drain().iter().position(|tag| *tag == 2).unwrap();
    assert!((40..60).contains(&position), "{position}");
}

#[test]
fn interleaved_targets_get_one_frame_each_in_one_send() {
    let mut link = Link::new(true);
    for _ in 0..2 {
        for (relay_to, tag) in [(Some(7), 1), (None, 2), (Some(0), 3)].repeat(5) {
            link.0.push_envelope(relay_to, LARGE, |out| out.push(tag));
        }
        assert_eq!(link.send().unwrap(), [1, 2, 3]);
    }
}
