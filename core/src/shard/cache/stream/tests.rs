#![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use proptest::prelude::*;

use super::*;
use crate::model::stream::{Snapshot, StreamKey, StreamView, SubstreamView};

const NOW: i64 = 1_700_000_000_000;

fn event(substream: &str, id: &str, action: EventAction) -> StreamEvent {
    let kind = match &action {
        EventAction::Append(_) | EventAction::Replace => "stream.delta",
        EventAction::Snapshot => "Stream.Snapshot ",
        EventAction::End { .. } => "stream.close",
        EventAction::Note => "my.own",
    };
    StreamEvent {
        stream: StreamKey::new(ChannelId::new("g", 2), "c"),
        display_channel_id: "g".into(),
        from: "".into(),
        message_id: 0,
        event_id: id.into(),
        kind: kind.into(),
        substream: substream.into(),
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
        status: SubstreamStatus::Closed,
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
                StreamPart::Substream { key, .. } => (1, key.clone(), 0),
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
            let is_same_substream = |other: &StreamPart| {
                matches!((part, other), (
                    StreamPart::Text { key, .. },
                    StreamPart::Text { key: other, .. },
                ) if key == other)
            };
            let is_old =
                parts.iter().filter(|other| is_same_substream(other)).count() >= DEDUPE_PARTS;
            if !is_old && !matches!(part, StreamPart::Content { .. }) {
                parts.push(part.clone());
            }
        }
        parts.reverse();
        Stream::new(parts)
    }

    fn view(&self) -> StreamView {
        StreamView::from_parts(self.0.values().cloned())
    }
}

#[test]
fn deltas_accumulate_into_history() {
    let mut stream = Stream::default();
    stream.anchor(&"bot".into(), 7);
    let first = stream.apply(&append("e1", "Hel"), NOW).unwrap();
    assert_eq!((&*first.position.status, first.position.seq), ("open", 0));
    assert_eq!(
        (&*first.position.from, first.message_id, first.push),
        ("bot", 7, PushMode::Next(1))
    );
    assert_eq!(stream.apply(&append("e2", "lo"), NOW).unwrap().push, PushMode::Next(2));
    let again = stream.apply(&append("e1", "Hel"), NOW).unwrap();
    assert_eq!((&*again.position.status, again.push), ("open", PushMode::None), "a repeated delta");
    let end = stream.apply(&close("e3", Some("\"theirs\"")), NOW).unwrap();
    assert_eq!(
        (&*end.position.status, end.position.seq, end.push),
        ("closed", 1, PushMode::Next(3))
    );
    let repeated = stream.apply(&append("e2", "lo"), NOW).unwrap();
    assert_eq!((&*repeated.position.status, repeated.push), ("closed", PushMode::None));
    assert_eq!(stream.apply(&append("e4", "!"), NOW), Err(StreamError::Closed));
    let late = stream.apply(&close("e5", None), NOW).unwrap();
    assert_eq!((late.position.seq, late.push), (1, PushMode::Repeat));
    let mut rows = Rows::default();
    rows.write(&mut stream);
    let view = rows.view();
    let main = view.substreams.first().unwrap();
    assert_eq!(main.snapshot(), Some(Snapshot::Text("Hello")));
    assert_eq!((main.state.end_reason, main.state.occurred_ms), (3, NOW));
    assert_eq!((view.head.seq, view.head.version), (1, 3));
    assert!(stream.take_rows().is_empty(), "unchanged rows are not written");
}

#[test]
fn limits_reject_without_changing_state() {
    let mut stream = Stream::default();
    let large = "x".repeat(usize::try_from(TEXT_SIZE_MAX).unwrap());
    stream.apply(&append("1", &large), NOW).unwrap();
    assert_eq!(stream.apply(&append("2", "y"), NOW), Err(StreamError::TooLarge));
    for n in 1..4 {
        let action = EventAction::Append(large.as_str().into());
        stream.apply(&event(&format!("l{n}"), "1", action), NOW).unwrap();
    }
    let rejected = event("l9", "1", EventAction::Append("y".into()));
    assert_eq!(stream.apply(&rejected, NOW), Err(StreamError::TooLarge));
    assert_eq!((stream.head.version, stream.head.size), (4, STREAM_SIZE_MAX));
    stream.apply(&close("3", None), NOW).unwrap();

    let mut stream = Stream::default();
    for n in 0..SUBSTREAM_COUNT_MAX {
        stream.apply(&event(&format!("{n}"), "1", EventAction::Note), NOW).unwrap();
    }
    let rejected = event("more", "1", EventAction::Note);
    assert_eq!(stream.apply(&rejected, NOW), Err(StreamError::TooManySubstreams));
    assert!(stream.size() < 1 << 20);
}

#[test]
fn replaced_content_does_not_accumulate() {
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
fn long_text_is_not_held_in_memory() {
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    let mut want = String::new();
    for n in 0..5_000 {
        let delta = format!("word {n} ");
        want.push_str(&delta);
        stream.apply(&append(&n.to_string(), &delta), NOW).unwrap();
        if n % 100 == 0 {
            rows.write(&mut stream);
        }
        assert!(stream.size() < 8 << 10);
    }
    rows.write(&mut stream);
    assert_eq!(rows.view().substreams.first().unwrap().text, want);
    for n in 4_850..5_000 {
        let again = append(&n.to_string(), &format!("word {n} "));
        assert_eq!(stream.apply(&again, NOW).unwrap().push, PushMode::None, "{n}");
    }
}

#[test]
fn rows_of_a_delta_do_not_grow_with_the_text() {
    let size_per_delta = |count: usize| {
        let mut stream = Stream::default();
        let sizes = (0..count).map(|n| {
            stream.apply(&append(&n.to_string(), "8 bytes "), NOW).unwrap();
            stream.take_rows().iter().map(StreamPart::size).sum::<usize>()
        });
        sizes.sum::<usize>() / count
    };
    let (short, long) = (size_per_delta(200), size_per_delta(20_000));
    assert!(long * 100 <= short * 105, "{long} bytes, against {short}");
}

#[test]
fn client_msg_no_has_one_owner() {
    let (g, h): (ChannelId, ChannelId) = (ChannelId::new("g", 2), ChannelId::new("h", 2));
    let mut claim = Stream::default();
    claim.claim(&g, &"".into(), false, NOW);
    claim.claim(&g, &"ann".into(), false, NOW);
    claim.claim(&h, &"bob".into(), false, NOW + 1);
    assert_eq!((&claim.head.owner, &*claim.head.from), (&g, "ann"));
    claim.claim(&g, &"eve".into(), false, NOW + 2);
    assert_eq!(&*claim.head.from, "ann", "the first sender is retained");
    claim.claim(&h, &"bob".into(), true, NOW + 3);
    assert_eq!(
        (&claim.head.owner, &*claim.head.from),
        (&h, "bob"),
        "a new message replaces the claim"
    );
    claim.claim(&g, &"ann".into(), false, NOW + 4 + CLAIM_TTL_MS);
    assert_eq!(&claim.head.owner, &g, "the claim has expired");
}

#[test]
fn constant_event_id_loses_no_deltas() {
    let mut stream = Stream::default();
    let words = ["the ", "cat ", "and ", "the ", "the ", "dog"];
    for delta in words {
        stream.apply(&append("answer", delta), NOW).unwrap();
    }
    let end = stream.apply(&close("answer", None), NOW).unwrap();
    assert_eq!((&*end.position.status, end.position.seq), ("closed", 1));
    let again = stream.apply(&close("answer", None), NOW).unwrap();
    assert_eq!((again.position.seq, again.push), (1, PushMode::Repeat));
    let mut rows = Rows::default();
    rows.write(&mut stream);
    let view = rows.view();
    let main = view.substreams.first().unwrap();
    assert_eq!(main.snapshot(), Some(Snapshot::Text(&words.concat())));
}

fn format3_append(event: StreamEvent, text: Option<&str>, request: u64) -> StreamAppend {
    StreamAppend { event, text: text.map(Into::into), request }
}

/// The text of substream `main` after these deltas, each given as (ID, text).
fn text_after(words: &[(&str, &str)]) -> String {
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    for (id, delta) in words {
        stream.append(&format3_append(append(id, delta), None, 0), NOW).unwrap();
    }
    rows.write(&mut stream);
    rows.view().substreams.first().unwrap().text.clone()
}

#[test]
fn repeated_ids_lose_no_deltas() {
    let one_id = [("chat", "ha"), ("chat", "ha"), ("chat", "ha"), ("chat", "!")];
    assert_eq!(text_after(&one_id), "hahaha!");
    let turns = [("0", "The "), ("1", "sky. "), ("0", "The "), ("1", "sea. "), ("1", "sea. ")];
    assert_eq!(text_after(&turns), "The sky. The sea. sea. ");
    let seconds = [("17", "a"), ("17", "b"), ("18", "c"), ("18", "c")];
    assert_eq!(text_after(&seconds), "abcc");
    let retried = [("1", "a"), ("2", "b"), ("2", "b"), ("3", "c"), ("3", "c")];
    assert_eq!(text_after(&retried), "abc");
}

#[test]
fn retransmitted_request_appends_once() {
    let mut stream = Stream::default();
    let mut push = |event: StreamEvent, request| {
        stream.append(&format3_append(event, None, request), NOW).map(|applied| applied.push)
    };
    assert_eq!(push(append("1", "a"), 7), Ok(PushMode::Next(1)));
    assert_eq!(push(append("1", "a"), 8), Ok(PushMode::Next(2)), "another request");
    assert_eq!(push(append("1", "a"), 7), Ok(PushMode::None));
    assert_eq!(push(close("1", None), 9), Ok(PushMode::Next(3)));
    assert_eq!(
        push(append("1", "a"), 8),
        Ok(PushMode::None),
        "it was applied before the stream closed"
    );
}

#[test]
fn dedupe_compares_event_type() {
    let mut stream = Stream::default();
    let mut append = |event| stream.append(&format3_append(event, None, 0), NOW).unwrap();
    let open = append(event("main", "turn-1", EventAction::Note));
    assert_eq!((&*open.position.status, open.position.seq), ("", 1));
    let end = append(close("turn-1", None));
    assert_eq!(
        (&*end.position.status, end.position.seq, end.push),
        ("closed", 2, PushMode::Next(2))
    );
}

#[test]
fn snapshot_replaces_text_and_deltas_continue() {
    let long = "x".repeat(700);
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    let mut ids = (0..).map(|id: u32| id.to_string());
    let mut id = || ids.next().unwrap();
    let snapshot =
        |id: &str, text| format3_append(event("main", id, EventAction::Snapshot), text, 0);
    for round in 0..100 {
        for _ in 0..9 {
            stream.append(&format3_append(append(&id(), &long), None, 0), NOW).unwrap();
        }
        if round % 3 == 0 {
            rows.write(&mut stream);
            stream = rows.read();
        }
        stream.append(&snapshot(&id(), Some("corrected")), NOW).unwrap();
        assert_eq!(stream.substreams.values().next().unwrap().substream.text_size, 9);
    }
    rows.write(&mut stream);
    let view = rows.view();
    assert_eq!(view.substreams.first().unwrap().snapshot(), Some(Snapshot::Text("corrected")));
    stream.append(&format3_append(append(&id(), " and more"), None, 0), NOW).unwrap();
    stream.append(&format3_append(close(&id(), None), None, 0), NOW).unwrap();
    rows.write(&mut stream);
    let view = rows.view();
    let main = view.substreams.first().unwrap();
    assert_eq!(main.snapshot(), Some(Snapshot::Text("corrected and more")));
    assert!(view.head.size < 200, "replaced text must not count: {}", view.head.size);
}

#[test]
fn snapshot_without_text_clears_text() {
    let (mut stream, mut rows) = (Stream::default(), Rows::default());
    let mut append_all = |events: Vec<StreamEvent>| {
        for event in events {
            stream.append(&format3_append(event, None, 0), NOW).unwrap();
        }
        rows.write(&mut stream);
        let view = rows.view();
        snapshot_string(view.substreams.first().unwrap().snapshot().unwrap())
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
    substreams: BTreeMap<String, ModelSubstream>,
    seq: u64,
    version: u64,
}

#[derive(Default)]
struct ModelSubstream {
    /// The payloads seen with each event ID.
    seen: BTreeMap<String, BTreeSet<Bytes>>,
    last_stored: Name,
    text: String,
    live: Option<String>,
    stored: Option<Option<String>>,
    status: SubstreamStatus,
    seq: u64,
}

impl Model {
    fn apply(&mut self, event: &StreamEvent) -> Result<(u64, PushMode), StreamError> {
        let substream = self.substreams.entry(event.substream.to_string()).or_default();
        let is_delta = event.action.is_delta();
        let content = Bytes::from([event.kind.as_bytes(), &event.payload].concat());
        let known = substream.seen.entry(event.event_id.to_string()).or_default();
        let is_repeated = known.len() == 1 && known.contains(&content);
        if is_repeated || !is_delta && substream.last_stored == event.event_id {
            return Ok((substream.seq, if is_delta { PushMode::None } else { PushMode::Repeat }));
        }
        if substream.status.is_terminal() {
            return if is_delta {
                Err(StreamError::Closed)
            } else {
                Ok((substream.seq, PushMode::Repeat))
            };
        }
        known.insert(content);
        self.version += 1;
        let payload = || String::from_utf8(event.payload.to_vec()).unwrap();
        match &event.action {
            EventAction::Append(text) => substream.text.push_str(text),
            EventAction::Replace => substream.live = Some(payload()),
            EventAction::Snapshot => substream.stored = Some(Some(payload())),
            EventAction::Note => {}
            EventAction::End { status, snapshot, .. } => {
                substream.status = *status;
                if !substream.text.is_empty() {
                    substream.stored = Some(None);
                } else if let Some(live) = &substream.live {
                    substream.stored = Some(Some(live.clone()));
                } else if let Some(json) = snapshot {
                    substream.stored = Some(Some(String::from_utf8(json.to_vec()).unwrap()));
                }
            }
        }
        if !is_delta {
            self.seq += 1;
            (substream.seq, substream.last_stored) = (self.seq, event.event_id.clone());
        }
        Ok((substream.seq, PushMode::Next(self.version)))
    }

    fn check(&self, view: &StreamView) {
        assert_eq!((view.head.seq, view.head.version), (self.seq, self.version));
        assert_eq!(view.substreams.len(), self.substreams.len());
        for SubstreamView { key, state, text, .. } in &view.substreams {
            let want = self.substreams.get(key).unwrap();
            assert_eq!((text, state.status, state.seq), (&want.text, want.status, want.seq));
        }
        for view in &view.substreams {
            let want = self.substreams.get(&view.key).unwrap();
            let stored = match &want.stored {
                None => None,
                Some(None) => Some(want.text.clone()),
                Some(Some(json)) => Some(json.clone()),
            };
            assert_eq!(view.stored_snapshot().map(snapshot_string), stored);
            if !want.status.is_terminal() {
                let open = if want.text.is_empty() {
                    want.live.clone().or(stored)
                } else {
                    Some(want.text.clone())
                };
                assert_eq!(view.snapshot().map(snapshot_string), open);
            }
        }
    }
}

fn snapshot_string(snapshot: Snapshot<'_>) -> String {
    match snapshot {
        Snapshot::Text(text) => text.to_owned(),
        Snapshot::Json(json) => String::from_utf8(json.to_vec()).unwrap(),
    }
}

#[derive(Debug, Clone)]
enum Step {
    Event(Box<StreamEvent>),
    /// Repeats an earlier event.
    Repeat(prop::sample::Index),
    /// Ends an entry and writes its rows.
    Write,
    /// Reloads the written rows and replays the entries since.
    Restart,
}

fn any_step() -> impl Strategy<Value = Step> {
    let ending = prop::sample::select(vec![
        SubstreamStatus::Closed,
        SubstreamStatus::Error,
        SubstreamStatus::Cancelled,
    ]);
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
    let substream = prop::sample::select(vec!["main", "tool", "__finish__"]);
    prop_oneof![
        10 => (substream, 0..90_u32, action)
            .prop_map(|(substream, id, action)| Step::Event(event(substream, &id.to_string(), action).into())),
        4 => any::<prop::sample::Index>().prop_map(Step::Repeat),
        2 => Just(Step::Write),
        1 => Just(Step::Restart),
    ]
}

proptest! {
    /// For any sequence of events and duplicates, the stream matches the model, both in memory and
    /// after a restart.
    #[test]
    fn stream_matches_model(steps in prop::collection::vec(any_step(), 0..160)) {
        let (mut stream, mut model, mut rows) = (Stream::default(), Model::default(), Rows::default());
        let (mut unwritten, mut all) = (Vec::new(), Vec::<Box<StreamEvent>>::new());
        for step in steps {
            let step = match step {
                Step::Repeat(_) if all.is_empty() => continue,
                Step::Repeat(which) => Step::Event(which.get(&all).clone()),
                step @ (Step::Event(_) | Step::Write | Step::Restart) => step,
            };
            match step {
                Step::Repeat(_) => {}
                Step::Event(event) => {
                    all.push(event.clone());
                    let got = stream.apply(&event, NOW);
                    let want = model.apply(&event);
                    match (got, want) {
                        (Ok(got), Ok((seq, push))) => {
                            prop_assert_eq!((got.position.seq, got.push), (seq, push));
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
