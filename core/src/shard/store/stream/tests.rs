#![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::stream::{LaneView, Snapshot, StreamKey, StreamView};

const NOW: i64 = 1_700_000_000_000;

fn event(lane: &str, id: &str, action: EventAction) -> StreamEvent {
    let kind = match &action {
        EventAction::Append(_) | EventAction::Replace => "stream.delta",
        EventAction::Snapshot => "Stream.Snapshot ",
        EventAction::End { .. } => "stream.close",
        EventAction::Note => "my.own",
    };
    StreamEvent {
        stream: StreamKey::new(ChannelId::new("g", 2), "c"),
        shown: "g".into(),
        from: "".into(),
        message_id: 0,
        event_id: id.into(),
        kind: kind.into(),
        lane: lane.into(),
        visibility: "".into(),
        occurred_ms: 0,
        payload: format!("{id}: {action:?}").into(),
        action,
        claimed: true,
    }
}

fn append(id: &str, text: &str) -> StreamEvent {
    event("main", id, EventAction::Append(text.into()))
}

fn close(id: &str, snapshot: Option<&'static str>) -> StreamEvent {
    let action = EventAction::End {
        status: LaneStatus::Closed,
        snapshot: snapshot.map(Into::into),
        end_reason: 3,
        error: "".into(),
    };
    event("main", id, action)
}

/// A stream's rows, as storage holds them.
#[derive(Default)]
struct Rows(BTreeMap<(u8, Name, u32), StreamPart>);

impl Rows {
    fn write(&mut self, stream: &mut Stream) {
        for part in stream.take_rows() {
            let key = match &part {
                StreamPart::Head(_) => (0, "".into(), 0),
                StreamPart::Lane { key, .. } => (1, key.clone(), 0),
                StreamPart::Text { key, number, .. } => (2, key.clone(), *number),
                StreamPart::Content { key, is_live, .. } => (3, key.clone(), u32::from(*is_live)),
            };
            self.0.insert(key, part);
        }
    }

    /// Loads the stream as a restarted node or another replica would: with only the last parts.
    fn read(&self) -> Stream {
        let mut parts: Vec<StreamPart> = Vec::new();
        for part in self.0.values().rev() {
            let of_lane = |other: &StreamPart| {
                matches!((part, other), (
                    StreamPart::Text { key, .. },
                    StreamPart::Text { key: other, .. },
                ) if key == other)
            };
            let is_old = parts.iter().filter(|other| of_lane(other)).count() >= PARTS_REMEMBERED;
            if !is_old && !matches!(part, StreamPart::Content { .. }) {
                parts.push(part.clone());
            }
        }
        parts.reverse();
        Stream::new(parts)
    }

    fn view(&self) -> StreamView {
        StreamView::of(self.0.values().cloned())
    }
}

#[test]
fn a_stream_goes_from_deltas_to_history() {
    let mut stream = Stream::default();
    stream.anchor(&"bot".into(), 7);
    let first = stream.apply(&append("e1", "Hel"), NOW).unwrap();
    assert_eq!((&*first.place.status, first.place.seq), ("open", 0));
    assert_eq!((&*first.place.from, first.message_id, first.push), ("bot", 7, Push::Next(1)));
    assert_eq!(stream.apply(&append("e2", "lo"), NOW).unwrap().push, Push::Next(2));
    let again = stream.apply(&append("e1", "Hel"), NOW).unwrap();
    assert_eq!((&*again.place.status, again.push), ("open", Push::None), "a repeated delta");
    let end = stream.apply(&close("e3", Some("\"theirs\"")), NOW).unwrap();
    assert_eq!((&*end.place.status, end.place.seq, end.push), ("closed", 1, Push::Next(3)));
    let repeated = stream.apply(&append("e2", "lo"), NOW).unwrap();
    assert_eq!((&*repeated.place.status, repeated.push), ("closed", Push::None));
    assert_eq!(stream.apply(&append("e4", "!"), NOW), Err(StreamRefusal::Closed));
    let late = stream.apply(&close("e5", None), NOW).unwrap();
    assert_eq!((late.place.seq, late.push), (1, Push::Again));
    let mut rows = Rows::default();
    rows.write(&mut stream);
    let view = rows.view();
    let main = view.lanes.first().unwrap();
    assert_eq!(main.snapshot(), Some(Snapshot::Text("Hello")));
    assert_eq!((main.lane.end_reason, main.lane.occurred_ms), (3, NOW));
    assert_eq!((view.head.seq, view.head.version), (1, 3));
    assert!(stream.take_rows().is_empty(), "unchanged rows are not written");
}

#[test]
fn bounds_refuse_and_change_nothing() {
    let mut stream = Stream::default();
    let large = "x".repeat(usize::try_from(TEXT_SIZE_MAX).unwrap());
    stream.apply(&append("1", &large), NOW).unwrap();
    assert_eq!(stream.apply(&append("2", "y"), NOW), Err(StreamRefusal::TooLarge));
    for n in 1..4 {
        let action = EventAction::Append(large.as_str().into());
        stream.apply(&event(&format!("l{n}"), "1", action), NOW).unwrap();
    }
    let refused = event("l9", "1", EventAction::Append("y".into()));
    assert_eq!(stream.apply(&refused, NOW), Err(StreamRefusal::TooLarge));
    assert_eq!((stream.head.version, stream.head.size), (4, STREAM_SIZE_MAX));
    stream.apply(&close("3", None), NOW).unwrap();

    let mut stream = Stream::default();
    for n in 0..LANE_COUNT_MAX {
        stream.apply(&event(&format!("{n}"), "1", EventAction::Note), NOW).unwrap();
    }
    let refused = event("more", "1", EventAction::Note);
    assert_eq!(stream.apply(&refused, NOW), Err(StreamRefusal::TooManyLanes));
    assert!(stream.size() < 1 << 20);
}

#[test]
fn contents_that_are_replaced_do_not_add_up() {
    let mut stream = Stream::default();
    let payload: Bytes = vec![b'1'; 1 << 20].into();
    for n in 0..100 {
        let action = if n % 2 == 0 { EventAction::Replace } else { EventAction::Snapshot };
        let mut event = event("main", &n.to_string(), action);
        event.payload = payload.clone();
        stream.apply(&event, NOW).unwrap();
    }
    assert_eq!(stream.head.size, 2 << 20);
}

#[test]
fn a_long_text_is_in_the_store_and_not_in_memory() {
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    let mut want = String::new();
    for n in 0..5_000 {
        let word = format!("word {n} ");
        want.push_str(&word);
        stream.apply(&append(&n.to_string(), &word), NOW).unwrap();
        if n % 100 == 0 {
            rows.write(&mut stream);
        }
        assert!(stream.size() < 8 << 10);
    }
    rows.write(&mut stream);
    assert_eq!(rows.view().lanes.first().unwrap().text, want);
    for n in 4_850..5_000 {
        let again = append(&n.to_string(), &format!("word {n} "));
        assert_eq!(stream.apply(&again, NOW).unwrap().push, Push::None, "{n}");
    }
}

#[test]
fn a_client_number_has_one_owner() {
    let (g, h): (ChannelId, ChannelId) = (ChannelId::new("g", 2), ChannelId::new("h", 2));
    let mut claim = Stream::default();
    claim.claim(&g, &"".into(), false, NOW);
    claim.claim(&g, &"ann".into(), false, NOW);
    claim.claim(&h, &"bob".into(), false, NOW + 1);
    assert_eq!((&claim.head.owner, &*claim.head.from), (&g, "ann"));
    claim.claim(&g, &"eve".into(), false, NOW + 2);
    assert_eq!(&*claim.head.from, "ann", "the first sender is retained");
    claim.claim(&h, &"bob".into(), true, NOW + 3);
    assert_eq!((&claim.head.owner, &*claim.head.from), (&h, "bob"), "a new message replaces the claim");
    claim.claim(&g, &"ann".into(), false, NOW + 4 + CLAIM_MS);
    assert_eq!(&claim.head.owner, &g, "the claim has expired");
}

#[test]
fn one_id_for_all_events_loses_nothing() {
    let mut stream = Stream::default();
    let words = ["the ", "cat ", "and ", "the ", "the ", "dog"];
    for word in words {
        stream.apply(&append("answer", word), NOW).unwrap();
    }
    let end = stream.apply(&close("answer", None), NOW).unwrap();
    assert_eq!((&*end.place.status, end.place.seq), ("closed", 1));
    let again = stream.apply(&close("answer", None), NOW).unwrap();
    assert_eq!((again.place.seq, again.push), (1, Push::Again));
    let mut rows = Rows::default();
    rows.write(&mut stream);
    let view = rows.view();
    let main = view.lanes.first().unwrap();
    assert_eq!(main.snapshot(), Some(Snapshot::Text(&words.concat())));
}

fn of_third(event: StreamEvent, text: Option<&str>, request: u64) -> StreamAppend {
    StreamAppend { event, text: text.map(Into::into), request }
}

/// The text of substream `main` after these deltas, each given as (ID, text).
fn text_of_words(words: &[(&str, &str)]) -> String {
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    for (id, word) in words {
        stream.append(&of_third(append(id, word), None, 0), NOW).unwrap();
    }
    rows.write(&mut stream);
    rows.view().lanes.first().unwrap().text.clone()
}

#[test]
fn ids_that_repeat_lose_no_words() {
    let one_id = [("chat", "ha"), ("chat", "ha"), ("chat", "ha"), ("chat", "!")];
    assert_eq!(text_of_words(&one_id), "hahaha!");
    let turns = [("0", "The "), ("1", "sky. "), ("0", "The "), ("1", "sea. "), ("1", "sea. ")];
    assert_eq!(text_of_words(&turns), "The sky. The sea. sea. ");
    let seconds = [("17", "a"), ("17", "b"), ("18", "c"), ("18", "c")];
    assert_eq!(text_of_words(&seconds), "abcc");
    let retried = [("1", "a"), ("2", "b"), ("2", "b"), ("3", "c"), ("3", "c")];
    assert_eq!(text_of_words(&retried), "abc");
}

#[test]
fn a_request_that_the_cluster_repeats_appends_once() {
    let mut stream = Stream::default();
    let mut push = |event: StreamEvent, request| {
        stream.append(&of_third(event, None, request), NOW).map(|applied| applied.push)
    };
    assert_eq!(push(append("1", "a"), 7), Ok(Push::Next(1)));
    assert_eq!(push(append("1", "a"), 8), Ok(Push::Next(2)), "another request");
    assert_eq!(push(append("1", "a"), 7), Ok(Push::None));
    assert_eq!(push(close("1", None), 9), Ok(Push::Next(3)));
    assert_eq!(push(append("1", "a"), 8), Ok(Push::None), "it was applied before the stream closed");
}

#[test]
fn the_kind_of_an_event_counts_and_not_its_id_alone() {
    let mut stream = Stream::default();
    let mut append = |event| stream.append(&of_third(event, None, 0), NOW).unwrap();
    let open = append(event("main", "turn-1", EventAction::Note));
    assert_eq!((&*open.place.status, open.place.seq), ("", 1));
    let end = append(close("turn-1", None));
    assert_eq!((&*end.place.status, end.place.seq, end.push), ("closed", 2, Push::Next(2)));
}

#[test]
fn a_snapshot_replaces_the_text_so_far_and_deltas_go_on_after_it() {
    let long = "x".repeat(700);
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    let mut ids = (0..).map(|id: u32| id.to_string());
    let mut id = || ids.next().unwrap();
    let snapshot = |id: &str, text| of_third(event("main", id, EventAction::Snapshot), text, 0);
    for round in 0..100 {
        for _ in 0..9 {
            stream.append(&of_third(append(&id(), &long), None, 0), NOW).unwrap();
        }
        if round % 3 == 0 {
            rows.write(&mut stream);
            stream = rows.read();
        }
        stream.append(&snapshot(&id(), Some("corrected")), NOW).unwrap();
        assert_eq!(stream.lanes.values().next().unwrap().lane.text_size, 9);
    }
    rows.write(&mut stream);
    let view = rows.view();
    assert_eq!(view.lanes.first().unwrap().snapshot(), Some(Snapshot::Text("corrected")));
    stream.append(&of_third(append(&id(), " and more"), None, 0), NOW).unwrap();
    stream.append(&of_third(close(&id(), None), None, 0), NOW).unwrap();
    rows.write(&mut stream);
    let view = rows.view();
    let main = view.lanes.first().unwrap();
    assert_eq!(main.snapshot(), Some(Snapshot::Text("corrected and more")));
    assert!(view.head.size < 200, "replaced text must not count: {}", view.head.size);
}

#[test]
fn a_snapshot_without_text_is_what_is_left() {
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    let mut append_all = |events: Vec<StreamEvent>| {
        for event in events {
            stream.append(&of_third(event, None, 0), NOW).unwrap();
        }
        rows.write(&mut stream);
        let view = rows.view();
        words(view.lanes.first().unwrap().snapshot().unwrap())
    };
    let json = |id, action| event("main", id, action);
    let events = vec![append("1", "old"), json("2", EventAction::Replace)];
    assert_eq!(append_all(events), "old");
    assert_eq!(append_all(vec![json("3", EventAction::Snapshot)]), "3: Snapshot");
    assert_eq!(append_all(vec![json("4", EventAction::Replace)]), "4: Replace");
    assert_eq!(append_all(vec![close("5", Some("\"theirs\""))]), "4: Replace");
}

/// A reference model of the same rules, without parts, digests or limits.
#[derive(Default)]
struct Model {
    lanes: BTreeMap<String, ModelLane>,
    seq: u64,
    version: u64,
}

#[derive(Default)]
struct ModelLane {
    /// The payloads seen with each event ID.
    seen: BTreeMap<String, BTreeSet<Bytes>>,
    last_stored: Name,
    text: String,
    live: Option<String>,
    stored: Option<Option<String>>,
    status: LaneStatus,
    seq: u64,
}

impl Model {
    fn apply(&mut self, event: &StreamEvent) -> Result<(u64, Push), StreamRefusal> {
        let lane = self.lanes.entry(event.lane.to_string()).or_default();
        let is_delta = event.action.is_delta();
        let content = Bytes::from([event.kind.as_bytes(), &event.payload].concat());
        let known = lane.seen.entry(event.event_id.to_string()).or_default();
        let is_repeated = known.len() == 1 && known.contains(&content);
        if is_repeated || !is_delta && lane.last_stored == event.event_id {
            return Ok((lane.seq, if is_delta { Push::None } else { Push::Again }));
        }
        if lane.status.is_end() {
            return if is_delta { Err(StreamRefusal::Closed) } else { Ok((lane.seq, Push::Again)) };
        }
        known.insert(content);
        self.version += 1;
        let payload = || String::from_utf8(event.payload.to_vec()).unwrap();
        match &event.action {
            EventAction::Append(text) => lane.text.push_str(text),
            EventAction::Replace => lane.live = Some(payload()),
            EventAction::Snapshot => lane.stored = Some(Some(payload())),
            EventAction::Note => {}
            EventAction::End { status, snapshot, .. } => {
                lane.status = *status;
                if !lane.text.is_empty() {
                    lane.stored = Some(None);
                } else if let Some(live) = &lane.live {
                    lane.stored = Some(Some(live.clone()));
                } else if let Some(json) = snapshot {
                    lane.stored = Some(Some(String::from_utf8(json.to_vec()).unwrap()));
                }
            }
        }
        if !is_delta {
            self.seq += 1;
            (lane.seq, lane.last_stored) = (self.seq, event.event_id.clone());
        }
        Ok((lane.seq, Push::Next(self.version)))
    }

    fn check(&self, view: &StreamView) {
        assert_eq!((view.head.seq, view.head.version), (self.seq, self.version));
        assert_eq!(view.lanes.len(), self.lanes.len());
        for LaneView { key, lane, text, .. } in &view.lanes {
            let want = self.lanes.get(key).unwrap();
            assert_eq!((text, lane.status, lane.seq), (&want.text, want.status, want.seq));
        }
        for view in &view.lanes {
            let want = self.lanes.get(&view.key).unwrap();
            let stored = match &want.stored {
                None => None,
                Some(None) => Some(want.text.clone()),
                Some(Some(json)) => Some(json.clone()),
            };
            assert_eq!(view.stored_snapshot().map(words), stored);
            if !want.status.is_end() {
                let open = if want.text.is_empty() {
                    want.live.clone().or(stored)
                } else {
                    Some(want.text.clone())
                };
                assert_eq!(view.snapshot().map(words), open);
            }
        }
    }
}

fn words(snapshot: Snapshot<'_>) -> String {
    match snapshot {
        Snapshot::Text(text) => text.to_owned(),
        Snapshot::Json(json) => String::from_utf8(json.to_vec()).unwrap(),
    }
}

#[derive(Debug, Clone)]
enum Step {
    Event(Box<StreamEvent>),
    /// Repeats an earlier event.
    Again(prop::sample::Index),
    /// Ends an entry and writes its rows.
    Write,
    /// Reloads the written rows and replays the entries since.
    Restart,
}

fn any_step() -> impl Strategy<Value = Step> {
    let ending =
        prop::sample::select(vec![LaneStatus::Closed, LaneStatus::Error, LaneStatus::Cancelled]);
    let snapshot = prop::option::of(prop::sample::select(vec!["\"a\"", "[1]"]));
    let action = prop_oneof![
        12 => "[a-z你]{0,6}".prop_map(|text| EventAction::Append(text.into())),
        2 => Just(EventAction::Replace),
        2 => Just(EventAction::Snapshot),
        2 => Just(EventAction::Note),
        1 => (ending, snapshot).prop_map(|(status, snapshot)| EventAction::End {
            status,
            snapshot: snapshot.map(Into::into),
            end_reason: 1,
            error: "e".into(),
        }),
    ];
    let lane = prop::sample::select(vec!["main", "tool", "__finish__"]);
    prop_oneof![
        10 => (lane, 0..90_u32, action)
            .prop_map(|(lane, id, action)| Step::Event(event(lane, &id.to_string(), action).into())),
        4 => any::<prop::sample::Index>().prop_map(Step::Again),
        2 => Just(Step::Write),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    /// For any sequence of events and duplicates, the stream matches the model, both in memory and
    /// after a restart.
    #[test]
    fn a_stream_is_what_its_events_say(steps in prop::collection::vec(any_step(), 0..160)) {
        let (mut stream, mut model, mut rows) = (Stream::default(), Model::default(), Rows::default());
        let (mut unwritten, mut all) = (Vec::new(), Vec::<Box<StreamEvent>>::new());
        for step in steps {
            let step = match step {
                Step::Again(_) if all.is_empty() => continue,
                Step::Again(which) => Step::Event(which.get(&all).clone()),
                step @ (Step::Event(_) | Step::Write | Step::Restart) => step,
            };
            match step {
                Step::Again(_) => {}
                Step::Event(event) => {
                    all.push(event.clone());
                    let got = stream.apply(&event, NOW);
                    let want = model.apply(&event);
                    match (got, want) {
                        (Ok(got), Ok((seq, push))) => {
                            prop_assert_eq!((got.place.seq, got.push), (seq, push));
                        }
                        (Err(got), Err(want)) => prop_assert_eq!(got, want),
                        (got, want) => panic!("{got:?}, not {want:?}"),
                    }
                    unwritten.push(event);
                }
                Step::Write => {
                    rows.write(&mut stream);
                    unwritten.clear();
                    model.check(&rows.view());
                }
                Step::Restart => {
                    stream = rows.read();
                    for event in &unwritten {
                        let _ = stream.apply(event, NOW);
                    }
                }
            }
        }
        rows.write(&mut stream);
        model.check(&rows.view());
        // A running replica and a restarted one write the same rows.
        let mut other = rows.read();
        let late = event("main", "late", EventAction::Note);
        prop_assert_eq!(stream.apply(&late, NOW), other.apply(&late, NOW));
        prop_assert_eq!(stream.take_rows(), other.take_rows());
    }
}
