use std::collections::BTreeMap;

use super::*;
use crate::model::id::ChannelId;

fn digest_of(number: u32) -> u128 {
    digest_of_id(&ChannelId::new("g", 2), number.into())
}

fn insert(dedupe: &mut Dedupe, number: u32) {
    dedupe.insert(digest_of(number), number.into(), number.into());
}

fn has(dedupe: &Dedupe, number: u32) -> bool {
    dedupe.find(digest_of(number)) == Some((number.into(), number.into()))
}

/// Applies an entry with the window that 0.5.0 wrote.
fn close(dedupe: &mut Dedupe, index: u32, count_max: u64, rows: &mut Vec<Row>) -> u64 {
    let window = DedupeWindow { count_max, ms: 100 };
    dedupe.close_entry(index.into(), index.into(), window, window.ms, rows)
}

/// Proposes and applies an entry that adds these records, with a window of five seconds.
fn lead(dedupe: &mut Dedupe, numbers: Range<u32>, (unix_ms, mono_ms): (i64, u64)) {
    let window = dedupe.plan_eviction(5_000, numbers.len(), unix_ms, mono_ms);
    numbers.for_each(|number| insert(dedupe, number));
    dedupe.close_entry(mono_ms, unix_ms, window, 5_000, &mut Vec::new());
    dedupe.mark(mono_ms);
}

fn allocation_size(dedupe: &Dedupe) -> usize {
    let index: usize = dedupe.by_digest.iter().map(HashTable::allocation_size).sum();
    dedupe.records.allocation_size() + dedupe.entries.allocation_size() + index
}

#[test]
fn has_plain_until_plain_records_are_evicted() {
    let record = DedupeRecord { digest: 1, id: 1, seq: 1, time_ms: 1 };
    let mut dedupe = Dedupe::new(vec![(1, vec![record])], 0);
    assert!(dedupe.has_plain());
    let add = |dedupe: &mut Dedupe, n: u32| {
        insert(dedupe, n);
        close(dedupe, n, 2, &mut Vec::new());
        dedupe.has_plain()
    };
    assert_eq!([2, 3, 4].map(|n| add(&mut dedupe, n)), [true, false, false]);
    dedupe.expect_plain();
    assert_eq!([5, 6, 7].map(|n| add(&mut dedupe, n)), [true, true, false]);
}

#[test]
fn entry_evicts_by_age_and_count() {
    let (mut dedupe, rows) = (Dedupe::default(), &mut Vec::new());
    for n in 1..=4 {
        insert(&mut dedupe, n);
        assert_eq!(close(&mut dedupe, n, 3, rows), u64::from(n == 4));
    }
    assert_eq!([1, 2].map(|n| has(&dedupe, n)), [false, true]);
    assert_eq!(close(&mut dedupe, 104, 3, rows), 0);
    assert_eq!([3, 4].map(|n| has(&dedupe, n)), [false, true]);
}

#[test]
fn budgeted_size_covers_allocations() {
    for per_entry in [1, 3, 20] {
        let mut dedupe = Dedupe::default();
        for ms in 0..15_000 {
            lead(&mut dedupe, ms * per_entry..(ms + 1) * per_entry, (ms.into(), ms.into()));
        }
        assert!((5_000..=6_001).contains(&dedupe.entries.len()), "{}", dedupe.entries.len());
        let (allocated, budgeted) = (allocation_size(&dedupe), dedupe.size());
        assert!(allocated <= budgeted, "{allocated} of {budgeted} bytes");
    }
}

#[test]
fn backlog_is_evicted_gradually_and_its_memory_freed() {
    let mut dedupe = Dedupe::default();
    for ms in 0..1_000 {
        lead(&mut dedupe, ms * 100..(ms + 1) * 100, (ms.into(), ms.into()));
    }
    dedupe.mark(1_000);
    for ms in (10_000..20_000).step_by(500) {
        let before = dedupe.records.len();
        lead(&mut dedupe, 0..0, (ms, ms.cast_unsigned()));
        assert!(before - dedupe.records.len() < 10_000);
    }
    assert_eq!(dedupe.size(), 0);
    assert!(allocation_size(&dedupe) < 64 << 10, "{}", allocation_size(&dedupe));
}

/// Record numbers grow without limit, but the index stores only their low 32 bits.
#[test]
fn newest_duplicate_is_found_until_evicted() {
    let records = Chunks::starting_at((1 << 32) - 256);
    let (mut dedupe, rows) = (Dedupe { records, ..Dedupe::default() }, &mut Vec::new());
    (0..254).for_each(|n| insert(&mut dedupe, n));
    close(&mut dedupe, 0, 0, rows);
    for (index, id) in [(1, 7), (2, 8), (3, 8), (4, 9)] {
        let n = index != 4;
        dedupe.insert(n.into(), id, n.into());
        close(&mut dedupe, index, 2, rows);
    }
    assert_eq!((dedupe.find(1), dedupe.find(0)), (Some((8, 1)), Some((9, 0))));
    close(&mut dedupe, 200, 2, rows);
    assert_eq!((dedupe.find(1), dedupe.find(0)), (None, None));
    assert!(dedupe.by_digest.iter().all(HashTable::is_empty));
}

#[test]
fn clock_jump_does_not_expire_records() {
    let mut dedupe = Dedupe::default();
    let mut step = |n: u32, unix_ms: i64, mono_ms: u64| {
        lead(&mut dedupe, n..n + 1, (unix_ms, mono_ms));
        (1..=n).filter(|n| has(&dedupe, *n)).collect::<Vec<u32>>()
    };
    assert_eq!(step(1, 0, 0), [1]);
    assert_eq!(step(2, 2_000, 2_000), [1, 2]);
    // The clock jumps an hour ahead.
    assert_eq!(step(3, 3_603_000, 3_000), [1, 2, 3]);
    assert_eq!(step(4, 3_605_500, 5_500), [2, 3, 4]);
    assert_eq!(step(5, 3_607_500, 7_500), [3, 4, 5]);
    // The clock jumps back.
    assert_eq!(step(6, 9_000, 9_000), [3, 4, 5, 6]);
}

#[test]
fn entry_from_the_future_does_not_block_eviction() {
    let mut dedupe = Dedupe::default();
    lead(&mut dedupe, 0..1, (86_400_000, 0));
    for second in 1..=100 {
        let ms = second * 1_000;
        lead(&mut dedupe, ms..ms + 1_000, (ms.into(), ms.into()));
        assert!(has(&dedupe, ms.saturating_sub(4_000).max(1_000)), "{second}");
    }
    assert_eq!(dedupe.records.len(), 5_000);
}

#[test]
fn follower_drops_marks_of_evicted_records() {
    let mut dedupe = Dedupe::default();
    let mut follow = |n: u32| {
        insert(&mut dedupe, n);
        let window = DedupeWindow { count_max: 99, ms: 5_000 };
        dedupe.close_entry(n.into(), i64::from(n) * 1_000, window, 0, &mut Vec::new());
        dedupe.mark(u64::from(n) * 1_000);
    };
    (0..=200).for_each(&mut follow);
    assert_eq!(dedupe.eviction.marks.len(), 6);
    // Elected with a clock that is ahead, it still protects the records from second 196 on.
    assert_eq!(dedupe.plan_eviction(5_000, 1, 900_000, 200_000).ms, 900_000 - 196_000);
}

#[test]
fn window_is_restored_from_rows() {
    let (mut dedupe, mut rows) = (Dedupe::default(), Vec::new());
    for n in 1..=9 {
        insert(&mut dedupe, n);
        if n % 4 != 0 {
            close(&mut dedupe, n, 4, &mut rows);
        }
    }
    let mut retained = BTreeMap::new();
    for row in rows {
        if let Row::Dedupe { index, records } = row {
            match records {
                Some(records) => retained.insert(index, records),
                None => retained.remove(&index),
            };
        }
    }
    let restored = Dedupe::new(retained.into_iter().collect(), 0);
    for dedupe in [dedupe, restored] {
        assert_eq!((1..=9).filter(|n| has(&dedupe, *n)).collect::<Vec<_>>(), [6, 7, 8, 9]);
        let (spans, first) = (&dedupe.entries, dedupe.records.first_number());
        let spans = (spans.first_number()..).map_while(|number| spans.get(number));
        let spans: Vec<_> =
            spans.map(|span| (span.index, span.time_ms, span.end - first)).collect();
        assert_eq!(spans, [(6, 6, 1), (7, 7, 2), (9, 9, 4)]);
    }
}

#[test]
fn loaded_records_keep_their_age_except_for_a_clock_jump() {
    // Ten entries a second, and a jump of an hour before the last two seconds.
    let entries = (0..50_u32).map(|n| {
        let time_ms = i64::from(n) * 100 + if n < 30 { 0 } else { 3_600_000 };
        (
            n.into(),
            vec![DedupeRecord { digest: digest_of(n), id: n.into(), seq: n.into(), time_ms }],
        )
    });
    let mut dedupe = Dedupe::new(entries.collect(), 0);
    lead(&mut dedupe, 0..0, (3_607_000, 2_000));
    let oldest = (0..50).find(|n| has(&dedupe, *n)).unwrap_or(50);
    assert!((10..=22).contains(&oldest), "{oldest}");
}
