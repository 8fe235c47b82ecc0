#![expect(clippy::indexing_slicing, clippy::cast_possible_truncation, reason = "tests")]

use proptest::prelude::*;

use super::*;

/// Each letter is an entry, and a dot an unreadable one. Returns the chosen and the other entries.
fn choose(copies: &[&str]) -> (String, String) {
    let mut replicas = Replicas::default();
    for index in 0..20 {
        let entry = |(shard, copy): (usize, &&str)| {
            Some((shard, copy.as_bytes().get(index).copied().filter(|it| *it != b'.')?.into(), 0))
        };
        replicas
            .add(index as u64 + 1, &Vec::from_iter(copies.iter().enumerate().filter_map(entry)));
    }
    let log = replicas.choose(|_, _| true);
    let text = |run: Run| &copies[run.shard][run.first as usize - 1..run.last as usize];
    let chosen = (1..=log.last).map(|index| log.run_from(index).map_or(".", |run| &text(run)[..1]));
    (chosen.collect(), log.left_out.iter().copied().map(text).collect())
}

#[test]
fn longest_replica_wins_and_agreeing_ones_fill_its_gaps() {
    for (copies, chosen, left_out) in [
        (&["", "ab", "abc"][..], "abc", ""),
        (&["XY", "abc"], "abc", "XY"),
        (&["abX", "abc", "abc"], "abc", "X"),
        (&["a..de", "ab", "..c"], "abcde", ""),
        (&["a.c.e", "abXY"], "abc.e", "XY"),
        (&["X", "...d", "abc"], "abcd", "X"),
    ] {
        assert_eq!(choose(copies), (chosen.into(), left_out.into()), "{copies:?}");
    }
}

#[test]
fn any_replica_reveals_an_overwritten_start() {
    // The leader wrote entry 1 after losing its log, and later copied the rest from the follower.
    let mut replicas = Replicas::default();
    for (index, leader_ms, follower_ms) in [(1, 9000, 9000), (2, 9500, 100), (3, 9400, 200)] {
        replicas.add(index, &[(0, index, leader_ms), (1, index, follower_ms)]);
    }
    let log = replicas.choose(|_, _| true);
    assert_eq!((log.runs[0].shard, log.reversals), (0, vec![2]));
}

proptest! {
    #[test]
    fn no_entry_is_dropped_silently(copies in proptest::collection::vec("[aaaab.]{0,6}", 1..5)) {
        let (chosen, left_out) = choose(&Vec::from_iter(copies.iter().map(String::as_str)));
        let entries = copies.iter().flat_map(|copy| copy.bytes().enumerate()).filter(|it| it.1 != b'.');
        let dropped = entries.filter(|(index, entry)| chosen.as_bytes()[*index] != *entry).count();
        prop_assert!(dropped <= left_out.len() && (dropped > 0 || left_out.is_empty()));
    }
}
