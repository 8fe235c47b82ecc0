//! Rounds of the retention pass against a mock shard.

#![expect(clippy::wildcard_enum_match_arm, reason = "tests")]

use std::{cell::RefCell, rc::Rc};

use futures::executor::block_on;
use jindou_core::{
    model::{erasure::ErasureReply, id::ShardId},
    request::Failure,
};

use super::*;
use crate::{RetentionTriggers, retention::policy, testing::Fixture};

/// A shard whose channels always have more to delete.
#[derive(Default)]
struct Mock {
    led: Vec<u16>,
    max_count: u64,
    /// The next page.
    due: Vec<Due>,
    is_endless: bool,
    is_busy: bool,
    scan_count: usize,
    policy_read_count: usize,
    /// The channel and `through` of each step.
    steps: Vec<(String, u64)>,
}

impl Mock {
    fn reply(&mut self, request: &Request) -> Reply {
        match request {
            Request::ReadClusterKeys { prefix } => {
                self.policy_read_count += 1;
                Reply::ClusterKeys(vec![(prefix.clone(), format!("[0,{}]", self.max_count).into())])
            }
            Request::Query(query) if query.channel().is_some() => {
                let Query::Preview { channel, policy } = (**query).clone() else { unreachable!() };
                let through =
                    if channel.command_base().is_some() { 0 } else { 9 - policy.max_count };
                Reply::Page(Box::new(Ok(Page::Preview(Due { channel, floor: 0, through }))))
            }
            Request::Query(_) => {
                self.scan_count += 1;
                let next = self.is_endless.then(|| ChannelId::new("last", 2));
                Reply::Page(Box::new(Ok(Page::Due { channels: self.due.split_off(0), next })))
            }
            Request::Change(change) => {
                let Operation::Maintain { through, .. } = change.operation else {
                    return Reply::Changed(Box::new(Ok(Changed::Done)));
                };
                self.steps.push((change.channel.id.to_string(), through));
                let more = Reply::Changed(Box::new(Ok(Changed::Step { next: Some(1) })));
                if self.is_busy { Reply::Failed(Failure::Busy) } else { more }
            }
            _ => {
                let led = self.led.iter().map(|group| (RaftGroupId(*group), false));
                Reply::Erasure(Box::new(ErasureReply::LedGroups(led.collect())))
            }
        }
    }
}

struct Pass {
    mock: Rc<RefCell<Mock>>,
    fixture: Fixture,
    sweeper: Sweeper,
}

fn due(count: usize, through: u64) -> Vec<Due> {
    let due = |n: usize| Due { channel: ChannelId::new(n.to_string(), 2), floor: 0, through };
    (0..count).map(due).collect()
}

impl Pass {
    fn new(due: Vec<Due>) -> Self {
        let mock =
            Rc::new(RefCell::new(Mock { led: vec![0], max_count: 1, due, ..Mock::default() }));
        let shared = mock.clone();
        let fixture = Fixture::with_responder(move |_, request| shared.borrow_mut().reply(request));
        Self { mock, fixture, sweeper: Sweeper::default() }
    }

    /// Runs a round and returns its steps.
    fn round(&mut self) -> Vec<(String, u64)> {
        let job =
            Job { api: &self.fixture.api.state, shard: ShardId(0), sleep: &|_| unreachable!() };
        let result = block_on(self.sweeper.round(job));
        assert!(result.is_ok() || self.mock.borrow().is_busy);
        self.mock.borrow_mut().steps.split_off(0)
    }

    /// Runs five rounds and returns the total number of scans.
    fn scan_count(&mut self) -> usize {
        (0..5).for_each(|_| drop(self.round()));
        self.mock.borrow().scan_count
    }

    fn triggers(&self) -> &RetentionTriggers {
        &self.fixture.api.state.settings.retention_triggers
    }
}

#[test]
fn relaxed_policy_stops_the_trimming_of_queued_channels() {
    let mut pass = Pass::new(due(1, 9_000));
    assert_eq!([pass.round(), pass.round()], [vec![], vec![("0".to_owned(), 9_000)]]);
    pass.mock.borrow_mut().max_count = 0;
    assert_eq!(pass.round(), [("0".to_owned(), 0)]);
}

#[test]
fn pause_replaces_the_policy_and_its_end_starts_a_scan() {
    let mut pass = Pass::new(Vec::new());
    let pauses = pass.fixture.api.state.settings.pauses.clone();
    pauses.set(Pause::Retention, true);
    assert_eq!((pass.scan_count(), pass.sweeper.policy), (1, Policy::PAUSED));
    pauses.set(Pause::Retention, false);
    assert_eq!((pass.scan_count(), pass.sweeper.policy.max_count), (2, 1));
}

#[test]
fn channels_take_turns_and_rounds_grow_when_behind() {
    let mut pass = Pass::new(due(40, 9_000));
    let names =
        |steps: Vec<(String, u64)>| steps.into_iter().map(|step| step.0).collect::<String>();
    assert_eq!([(); 3].map(|()| names(pass.round())), ["", "01", "23"]);
    pass.mock.borrow_mut().due = due(40, 10_000);
    pass.sweeper.due_ms.clear();
    assert_eq!([(); 2].map(|()| pass.round().len()), [2, 16]);
}

#[test]
fn full_queue_pauses_the_scan() {
    let mut pass = Pass::new(due(QUEUE_MAX, 9_000));
    pass.mock.borrow_mut().is_endless = true;
    assert_eq!([(); 3].map(|()| pass.round().len()), [0, 2, 2]);
    assert_eq!(pass.mock.borrow().scan_count, 1);
}

#[test]
fn only_a_newly_led_group_is_scanned_before_the_interval() {
    let mut pass = Pass::new(Vec::new());
    for (led, scan_count) in [(vec![0], 1), (vec![0], 1), (vec![1], 2), (vec![0, 1], 3)] {
        pass.mock.borrow_mut().led = led;
        pass.round();
        assert_eq!(pass.mock.borrow().scan_count, scan_count);
    }
}

#[test]
fn explicit_trim_is_swept_at_once_with_limited_retries() {
    let mut pass = Pass::new(Vec::new());
    pass.round();
    pass.fixture.api.state.sweep_soon(ChannelId::new("g", 2), 0);
    pass.mock.borrow_mut().is_busy = true;
    assert_eq!([(); 6].map(|()| pass.round().len()), [1, 1, 1, 1, 1, 0]);
}

#[test]
fn scan_slows_down_only_while_it_is_early_and_finds_nothing() {
    let mut pass = Pass::new(Vec::new());
    pass.mock.borrow_mut().is_endless = true;
    pass.round();
    let api = &pass.fixture.api.state;
    let (now_ms, interval_ms) = (api.node.now().mono_ms, api.settings.retention_interval_ms);
    let is_early = |after_ms| pass.sweeper.is_early(now_ms + after_ms, interval_ms);
    assert_eq!([0, interval_ms / 4, 2 * interval_ms].map(is_early), [true, false, false]);
    pass.mock.borrow_mut().due = due(1, 9);
    pass.round();
    assert!(!pass.sweeper.is_early(now_ms, interval_ms));
}

#[test]
fn changed_cluster_policy_starts_one_scan_at_once() {
    let mut pass = Pass::new(Vec::new());
    assert_eq!(pass.scan_count(), 1);
    // This node's replica may apply a policy before the leader does.
    pass.triggers().on_cluster_key(policy::KEY, b"[0,2]");
    assert_eq!(pass.scan_count(), 1);
    pass.mock.borrow_mut().max_count = 2;
    assert_eq!(pass.scan_count(), 2);
    let read_count = pass.mock.borrow().policy_read_count;
    pass.triggers().on_cluster_key(policy::KEY, b"[0,2]");
    assert_eq!(pass.scan_count(), 2);
    assert_eq!(pass.mock.borrow().policy_read_count, read_count, "an idle job reads no policy");
}

#[test]
fn channel_policy_is_applied_without_a_scan() {
    for (field, through) in [(r#""max_count":4"#, 5), (r#""inherit":1"#, 8)] {
        let mut pass = Pass::new(Vec::new());
        pass.mock.borrow_mut().led.clear();
        let body = format!(r#"{{"channel_id":"g","channel_type":2,{field}}}"#);
        assert_eq!(pass.fixture.post("/channel/retention", &body).0, 200);
        assert_eq!(pass.round(), [("g".to_owned(), through)]);
    }
}

#[test]
fn low_disk_starts_one_scan_and_blocked_writes_make_it_urgent() {
    let mut pass = Pass::new(Vec::new());
    assert_eq!(pass.scan_count(), 1);
    pass.triggers().request_pass();
    assert_eq!(pass.scan_count(), 2);
    for _ in 0..2 {
        pass.triggers().set_writes_blocked(true);
        assert_eq!(pass.scan_count(), 3);
    }
    pass.mock.borrow_mut().due = due(40, 9_000);
    pass.triggers().request_pass();
    assert_eq!([(); 2].map(|()| pass.round().len()), [0, 16]);
    pass.triggers().set_writes_blocked(false);
    assert_eq!(pass.round().len(), 2);
}
