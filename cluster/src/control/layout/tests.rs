use super::*;
use crate::control::PeerGroupCount::{AtMost, Fixed, Negotiable};

const SMALL: LayoutSettings = LayoutSettings {
    shard_count: 2,
    initial_node_count: 0,
    slot_count: None,
    group_count: None,
    has_upgrade_hold: false,
};
const LARGE: LayoutSettings = LayoutSettings { shard_count: 48, ..SMALL };
const LARGE_AND_HELD: LayoutSettings = LayoutSettings { has_upgrade_hold: true, ..LARGE };

fn with_slots(count: u16) -> LayoutSettings {
    LayoutSettings { slot_count: Some(count), ..SMALL }
}

fn with_groups(count: u16) -> LayoutSettings {
    LayoutSettings { group_count: Some(count), ..SMALL }
}

/// Groups, then slots.
fn counts(layout: SlotLayout) -> (u16, u16) {
    (layout.group_count, layout.slot_count)
}

/// The fingerprint is the slot count itself.
fn negotiation(settings: LayoutSettings) -> Negotiation {
    Negotiation::new(settings, settings.for_new_cluster(), u64::from)
}

#[test]
fn groups_divide_evenly_among_any_shard_count() {
    for shards in 1..=1024 {
        let settings = LayoutSettings { shard_count: shards, ..SMALL };
        let (groups, slots) = counts(settings.for_new_cluster());
        let fullest = f64::from(groups.div_ceil(shards)) * f64::from(shards) / f64::from(groups);
        assert!(groups >= 3 * shards && fullest <= 1.25, "{shards} shards, {groups} groups");
        assert!(slots % 64 == 0 && slots % groups == 0 && slots <= 4096, "{shards} shards");
        assert_eq!(slots == 64, shards <= 20);
    }
}

#[test]
fn settings_and_stored_counts_take_precedence() {
    let of = |settings: LayoutSettings, stored| counts(settings.at_startup(stored));
    assert_eq!(of(with_slots(100), None), (20, 100));
    assert_eq!(of(with_slots(4), None), (4, 4));
    assert_eq!(of(LayoutSettings { slot_count: Some(64), ..LARGE }, None), (64, 64));
    assert_eq!(of(LARGE_AND_HELD, None), (64, 64));
    assert_eq!(of(with_groups(40), None), (64, 64));
    assert_eq!(of(with_groups(100), None), (104, 832));
    for settings in [LARGE, with_groups(4), LARGE_AND_HELD] {
        assert_eq!(of(settings, Some(SlotLayout::shared(100, 20))), (20, 100));
    }
}

#[test]
fn restore_keeps_the_layout_unless_the_machine_needs_more() {
    let of = |settings: LayoutSettings, slots| counts(settings.for_restore(slots, 72));
    assert_eq!(of(SMALL, 576), (72, 576));
    assert_eq!(of(LayoutSettings { shard_count: 24, ..SMALL }, 72), (72, 72));
    assert_eq!(of(LARGE, 576), (144, 1152));
    assert_eq!(of(with_groups(4), 576), (4, 64));
    assert_eq!(of(with_slots(256), 576), (128, 256));
    assert_eq!(of(LARGE_AND_HELD, 576), (64, 64));
    assert_eq!([0, u32::MAX].map(|slots| of(SMALL, slots)), [(64, 64); 2]);
}

#[test]
fn slots_are_added_only_if_all_initial_nodes_need_them() {
    let of =
        |settings| [32, 72, 100, 128].map(|count| negotiation(settings).classify(count, false));
    assert_eq!(of(SMALL), [Some(Negotiable(32)), None, None, None]);
    assert_eq!(of(LARGE), [Some(AtMost(64)), Some(AtMost(72)), None, Some(AtMost(128))]);
    assert_eq!(of(with_slots(256)), [Some(Negotiable(32)), None, None, Some(Negotiable(128))]);
}

#[test]
fn only_an_unset_slot_count_follows_the_cluster() {
    let [unset, set] = [SMALL, with_slots(64)].map(negotiation);
    assert_eq!(unset.classify(72, true), Some(Fixed(72)));
    assert_eq!(
        [set.classify(72, true), unset.classify(0, true), unset.classify(4097, true)],
        [None; 3]
    );
    let (same_settings, other_settings) = (80, u64::MAX);
    assert_eq!(unset.with_fingerprint(same_settings).map(counts), Some((16, 80)));
    assert_eq!(set.with_fingerprint(same_settings), None);
    assert_eq!(unset.with_fingerprint(other_settings), None);
}
