//! One fuzz case: the node's settings and a sequence of operations.

use jindou_core::settings::{Settings, VISITOR_SUFFIX};

use super::{Leads, Node, operations};
use crate::fuzz::input::Input;

/// Operations of one run.
const OPERATIONS_MAX: usize = 300;

/// Runs one fuzz case.
pub fn run(data: &[u8]) {
    let mut input = Input(data);
    let (choice, limits) = (input.byte(), input.byte());
    let mut settings = Settings {
        shard_count: u16::from(choice & 1) + 1,
        raft_group_count: 4,
        token_auth: choice & 2 != 0,
        visitor_suffix: VISITOR_SUFFIX.into(),
        encryption_off: choice & 4 == 0,
        json_off: choice & 0xf8 == 0xf8,
        person_allow_off: choice & 8 == 0,
        manager_token: if choice & 16 == 0 { "" } else { "ann" }.into(),
        expire_on: limits & 128 != 0,
        ..Settings::default()
    };
    if limits & 1 != 0 {
        settings.cache_size_max = 1_000;
    }
    if limits & 2 != 0 {
        (settings.unacked_count_max, settings.retry_count_max) = (2, 1);
    }
    if limits & 4 != 0 {
        (settings.dedupe_ms, settings.dedupe_size_target) = (1_000, 0);
    }
    if limits & 8 != 0 {
        (settings.accumulator_size_max, settings.entry_size_target) = (600, 200);
    }
    if limits & 16 != 0 {
        settings.state_queue_size_max = 300;
    }
    if limits & 32 != 0 {
        settings.sends_per_second_max = 2;
    }
    if limits & 64 != 0 {
        (settings.uid_size_max, settings.channel_id_size_max) = (3, 8);
    }
    let mut node = Node::new(settings);
    for _ in 0..OPERATIONS_MAX {
        if input.is_empty() {
            break;
        }
        operations::next(&mut node, &mut input);
    }
    node.finish([Leads::All, Leads::None, Leads::Some, Leads::All][usize::from(choice >> 5 & 3)]);
}
