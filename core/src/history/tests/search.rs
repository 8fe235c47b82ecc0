//! What a search step finds, and where it stops.

use super::*;
use crate::{
    model::{
        id::RaftGroupId,
        search::{FieldQuery, Search, SearchFilter, SearchRange, Searched},
    },
    release::format,
    request::Request,
};

fn fixture(count: u64, customize: impl Fn(&mut Message)) -> Fixture {
    let mut store = Fixture::with(count, |message| {
        message.payload = "{}".into();
        customize(message);
    });
    store.members = vec!["a".into(), "b".into()];
    store
}

fn whole() -> SearchRange {
    let (channel, max) = (ChannelId::new("g", 2), u64::MAX);
    SearchRange { channel, last: max, count_max: max, size_max: max, matches_max: max }
}

fn step(store: &Fixture, uid: &str, filter: SearchFilter, ranges: &[SearchRange]) -> Vec<Searched> {
    let (raft_group, reader, ranges) = (RaftGroupId(0), uid.into(), ranges.to_vec());
    let query = Query::Search(Box::new(Search { raft_group, reader, filter, ranges }));
    assert_eq!(Request::Query(Box::new(query.clone())).format(), format::RELEASED);
    let Ok(Page::Search(results)) = store.query(&query) else { panic!() };
    results
}

fn seqs(store: &Fixture, uid: &str, filter: SearchFilter) -> Vec<u64> {
    step(store, uid, filter, &[whole()])[0].matches.iter().map(|message| message.seq).collect()
}

#[test]
fn finds_only_what_the_reader_sees() {
    let mut store = fixture(10, |message| match message.seq {
        4 => expire_in(message, 5),
        5 => message.setting |= setting::SIGNAL,
        6 => message.flags |= flag::SYNC_ONCE,
        _ => {}
    });
    let all = SearchFilter::default;
    assert_eq!(seqs(&store, "b", all()), [10, 9, 8, 7, 4, 3, 2, 1]);
    store.elapsed_ms = 5_000;
    for (actor, operation) in [
        ("", trim(1)),
        ("b", Operation::Clear { through: 2 }),
        ("b", hide([7])),
        ("a", revoke([8])),
        ("a", edit(9, "not JSON", "r", 0)),
    ] {
        store.run(actor, operation).unwrap();
    }
    assert_eq!(seqs(&store, "a", all()), [10, 7, 3, 2]);
    assert_eq!(seqs(&store, "b", all()), [10, 3]);
    assert_eq!(step(&store, "outsider", all(), &[whole()]), [Searched::default()]);
    store.erase("a", false);
    assert!(seqs(&store, "b", all()).is_empty());
}

#[test]
fn sender_topic_and_times_are_exact() {
    let store = fixture(5, |message| {
        message.timestamp = message.id;
        message.from = ["a", "ab"][usize::from(message.seq == 2)].into();
        message.topic = ["", "t"][usize::from(message.seq == 3)].into();
    });
    let all = SearchFilter::default;
    assert_eq!(seqs(&store, "a", SearchFilter { from: "a".into(), ..all() }), [5, 4, 3, 1]);
    assert_eq!(seqs(&store, "a", SearchFilter { topic: "t".into(), ..all() }), [3]);
    assert_eq!(seqs(&store, "a", SearchFilter { start_time: 2, end_time: 4, ..all() }), [4, 3, 2]);
}

#[test]
fn stops_at_each_limit() {
    let ends = |store: &Fixture, ranges: &[SearchRange]| -> Vec<(u64, u64)> {
        let results = step(store, "a", SearchFilter::default(), ranges);
        results.iter().map(|result| (result.count, result.next)).collect()
    };
    let ranges = [
        SearchRange { count_max: 2, ..whole() },
        SearchRange { size_max: 5, ..whole() },
        SearchRange { matches_max: 1, last: 7, ..whole() },
        SearchRange { count_max: 4, last: 4, ..whole() },
        SearchRange { last: 0, ..whole() },
    ];
    assert_eq!(ends(&fixture(9, |_| ()), &ranges), [(2, 7), (3, 6), (1, 6), (4, 0), (0, 0)]);
    assert_eq!(ends(&fixture(5_000, |_| ()), &[whole(), whole()]), [(4_096, 904)]);
    let late = Fixture { is_overdue: true, ..fixture(100, |_| ()) };
    assert_eq!(ends(&late, &[whole(), whole()]), [(64, 36)]);
    let large = format!(r#"{{"content":"{}"}}"#, "x".repeat(600_000));
    let store = fixture(3, |message| message.payload = large.clone().into());
    assert_eq!(ends(&store, &[whole(), whole()]), [(2, 1)]);
}

#[test]
fn normalized_and_nested_text_counts_against_the_limits() {
    let examine = |path: &str, payload: String, size_max| {
        let store = fixture(40, |message| message.payload = payload.clone().into());
        let fields = vec![FieldQuery { path: path.into(), query: "y".into() }];
        let filter = SearchFilter { fields, ..SearchFilter::default() };
        let result = step(&store, "a", filter, &[SearchRange { size_max, ..whole() }]).remove(0);
        (result.count, result.size)
    };
    // The ligature has 3 bytes, and 33 when it is normalized.
    let ligatures = format!(r#"{{"a":"{}"}}"#, "\u{fdfa}".repeat(100));
    assert_eq!(examine("a", ligatures, 5_000), (2, 2 * 3_308));
    let nested = format!(r#"{{"a":{{"b":"{}"}}}}"#, "x".repeat(60_000));
    assert_eq!(examine("a.b", nested, u64::MAX), (18, 18 * (60_014 + 60_008)));
}
