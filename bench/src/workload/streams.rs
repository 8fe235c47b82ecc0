//! The `streams` workload: writers append deltas to streamed messages on schedule, and one reader
//! per stream receives the events.

use std::{
    collections::HashSet,
    time::{Duration, Instant},
};

use anyhow::ensure;
use base64_simd::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{
    args::{Sizes, StreamsArgs},
    client::{SendResult, Sink},
    content::{msg_no::MsgNo, payload},
    distributed::{Fleet, Part},
    engine::{
        connections::Connections as _,
        driver::NullSink,
        http_load::{ApiClient, ApiRequest, sleep_until},
        nanos,
        schedule::Window,
    },
    report::{self, Report, Timed, Unit, format_number, progress::Progress, thousands},
    stats::latency::Latency,
    workload::{
        messages::dial,
        setup::{api, describe_target, profile, register, run_parallel},
    },
};

/// The results of one writer.
#[derive(Serialize, Deserialize)]
struct WriterStats {
    /// From an event's scheduled time to its HTTP response.
    latency: Latency,
    /// Acknowledged events, all of which the reader must receive.
    events: u64,
    failed: u64,
    first_error: Option<String>,
    /// Index of the last finished stream.
    last: Option<u64>,
}

/// The results of one part.
#[derive(Serialize, Deserialize)]
struct Findings {
    written: Vec<WriterStats>,
    delay: Latency,
    out_of_order: u64,
    duplicates: u64,
    /// Streams that are missing or altered in the history.
    wrong: u64,
}

/// Tracks received events. An event's ID encodes its stream and its position in that stream.
struct Readers<'a> {
    args: &'a StreamsArgs,
    /// The author whose streams connection 0 reads.
    first: usize,
    window: Window,
    now: u64,
    latency: Latency,
    seen: u64,
    /// The last event of each reader.
    last: Vec<u64>,
    /// Events that a later one has overtaken, by reader.
    overtaken: HashSet<(usize, u64)>,
    out_of_order: u64,
    duplicates: u64,
}

/// Runs the workload.
pub(crate) fn streams(args: &StreamsArgs) -> anyhow::Result<Report> {
    let StreamsArgs { common, authors, deltas, every, duration, .. } = args;
    ensure!(common.protocol == 5 || common.rpc, "streams require protocol 5 or --rpc");
    ensure!(*every >= Duration::from_millis(1), "--every must be at least 1ms");
    let clock = Instant::now();
    let mut fleet = Fleet::start(common, clock, common.threads, *authors, "events")?;
    let (before, window) = (fleet.usage()?, fleet.window(*every, *duration));
    fleet.broadcast(&window)?;
    let after = fleet.usage()?;
    let elapsed = clock.elapsed().saturating_sub(Duration::from_nanos(window.begin));
    let (mut latency, mut delay, mut reason) = (Latency::new()?, Latency::new()?, None);
    let [mut events, mut failed, mut checked, mut wrong, mut out_of_order, mut duplicates] = [0; 6];
    let mut missing = 0;
    for part in fleet.collect::<Findings>()? {
        let acked: u64 = part.written.iter().map(|own| own.events).sum();
        events += acked;
        missing += acked.saturating_sub(part.delay.summary().count);
        delay.merge(&part.delay)?;
        wrong += part.wrong;
        out_of_order += part.out_of_order;
        duplicates += part.duplicates;
        for own in part.written {
            latency.merge(&own.latency)?;
            failed += own.failed;
            checked += u64::from(own.last.is_some());
            reason = reason.or(own.first_error);
        }
    }
    let rate = events as f64 / elapsed.as_secs_f64().max(1e-9);
    let failures = [
        (failed, format!("event requests failed; first error: {}", reason.unwrap_or_default())),
        (missing, "events were acknowledged and never delivered".to_owned()),
        (out_of_order, "events were out of order".to_owned()),
        (duplicates, "events were duplicated".to_owned()),
        (wrong, "streams are missing or altered in the history".to_owned()),
        (u64::from(events == 0), "run without any event".to_owned()),
    ];
    let failures = failures.into_iter().filter(|(n, _)| *n > 0);
    let failures =
        failures.map(|(n, description)| format!("{} {description}", thousands(n))).collect();
    let lines = vec![
        format!(
            "streams    {authors} concurrent streams, {deltas} deltas each, one every {} ms, {}",
            every.as_millis(),
            describe_target(common)
        ),
        format!("connected  {authors} readers"),
        format!("events     {} = {}/s", thousands(events), format_number(rate)),
        format!(
            "check      {missing} missing, {} out of order, {} duplicates; {checked} streams checked, {wrong} missing or altered",
            out_of_order, duplicates
        ),
    ];
    let json = json!({
        "settings": {
            "workload": "streams",
            "target": common.target.to_string(),
            "authors": authors,
            "deltas": deltas,
            "every_s": every.as_secs_f64(),
            "size": args.size,
            "duration_s": duration.as_secs_f64(),
        },
        "events": events,
        "events_per_s": rate,
        "check": {
            "failed": failed,
            "missing": missing,
            "out_of_order": out_of_order,
            "again": duplicates,
            "looked_up": checked,
            "wrong": wrong,
        },
    });
    let latencies = vec![("HTTP", latency.summary()), ("EVENT", delay.summary())];
    let unit = Unit { name: "event", count: events };
    Ok(report::timed(
        common,
        Timed { lines, latencies, unit, elapsed, before, after, json, failures },
    ))
}

pub(crate) fn generate(args: &StreamsArgs, part: &Part) -> anyhow::Result<()> {
    let (common, &Part { run, clock, .. }) = (&args.common, part);
    let (share, progress) = (part.share(args.authors), part.progress());
    let uids: Vec<String> = share.clone().map(|i| reader(args, run, i)).collect();
    register(common, &uids)?;
    let profile = profile(common, &Sizes::one(0), true)?;
    let (mut engine, _) = dial(common, &profile, clock, &uids, progress)?;
    part.mark();
    let window = part.hold(&mut engine, &mut NullSink)?;
    progress.inspect(|(line, _)| line.begin(window));
    let mut readers = Readers {
        args,
        first: share.start,
        window,
        now: 0,
        latency: Latency::new()?,
        seen: 0,
        last: vec![0; uids.len()],
        overtaken: HashSet::new(),
        out_of_order: 0,
        duplicates: 0,
    };
    let indexes: Vec<usize> = share.clone().collect();
    let written = std::thread::scope(|scope| {
        let authors =
            scope.spawn(|| run_parallel(&indexes, |_, i| write(args, run, *i, clock, window)));
        let mut until = None;
        let mut expected = u64::MAX;
        let mut written = None;
        let mut authors = Some(authors);
        loop {
            let now = engine.now();
            if let Some((live, thread)) = progress {
                live.update(thread, now, || Progress {
                    done: readers.seen,
                    errors: 0,
                    p50: readers.latency.summary().p50 / 1000,
                    p99: readers.latency.summary().p99 / 1000,
                });
            }
            if let Some(done) = authors.take_if(|authors| authors.is_finished()) {
                let all = done.join().map_err(|_| anyhow::anyhow!("a thread panicked"))??;
                expected = all.iter().map(|written| written.events).sum();
                written = Some(all);
                part.mark();
                until = Some(now + nanos(args.drain));
            }
            if readers.seen >= expected || until.is_some_and(|until| now >= until) {
                break;
            }
            engine.turn(Duration::from_millis(10), &mut readers)?;
            engine.flush();
            let gone = engine.take_closed();
            ensure!(
                gone.is_empty(),
                "a reader disconnected: {}",
                gone.first().map_or(String::new(), |(_, reason)| reason.to_string())
            );
        }
        Ok::<_, anyhow::Error>(written.unwrap_or_default())
    })?;
    let mut wrong = 0;
    for (index, last) in share.zip(&written).filter_map(|(index, own)| Some((index, own.last?))) {
        wrong += u64::from(!is_stored(args, run, index, last)?);
    }
    let Readers { latency: delay, out_of_order, duplicates, .. } = readers;
    part.finish(&mut engine, &Findings { written, delay, out_of_order, duplicates, wrong })
}

fn reader(args: &StreamsArgs, run: u64, index: usize) -> String {
    format!("{}-t{run:x}-{index}", args.common.prefix)
}

/// One streamed message from a user's own author.
pub(super) struct Stream<'a> {
    pub(super) reader: &'a str,
    pub(super) client_msg_no: String,
    pub(super) delta_count: u64,
    /// In bytes.
    pub(super) delta_size: usize,
}

impl<'a> Stream<'a> {
    fn new(args: &StreamsArgs, reader: &'a str, client_msg_no: String) -> Self {
        Self { reader, client_msg_no, delta_count: args.deltas, delta_size: args.size }
    }

    /// Its requests: the message, the deltas, `stream.close` and `stream.finish`.
    pub(super) fn step_count(&self) -> u64 {
        self.delta_count + 3
    }

    fn delta(&self, step: u64) -> String {
        payload::text(&format!("{}-{step}", self.client_msg_no), self.delta_size)
    }

    pub(super) fn request(&self, step: u64, event_id: u64) -> ApiRequest<'static> {
        let mut body = json!({
            "channel_id": self.reader,
            "channel_type": 1,
            "from_uid": format!("{}-author", self.reader),
            "client_msg_no": self.client_msg_no,
        });
        let mut add = |name: &str, value: Value| {
            if let Some(members) = body.as_object_mut() {
                members.insert(name.to_owned(), value);
            }
        };
        let path = if step == 0 {
            add("header", json!({ "red_dot": 1 }));
            add("is_stream", 1.into());
            add("payload", "e30=".into());
            "/message/send"
        } else {
            let (kind, payload) = match self.step_count() - step {
                1 => ("stream.finish", json!({})),
                2 => ("stream.close", json!({ "end_reason": 0 })),
                _ => ("stream.delta", json!({ "kind": "text", "delta": self.delta(step) })),
            };
            add("event_id", event_id.to_string().into());
            add("event_type", kind.into());
            add("payload", payload);
            "/message/event"
        };
        ApiRequest { path, body: body.to_string().into() }
    }
}

/// Writes consecutive streams.
fn write(
    args: &StreamsArgs,
    run: u64,
    index: usize,
    clock: Instant,
    window: Window,
) -> anyhow::Result<WriterStats> {
    let mut caller = ApiClient::on_node(&args.common, index)?;
    let mut written = WriterStats {
        latency: Latency::new()?,
        events: 0,
        failed: 0,
        first_error: None,
        last: None,
    };
    let reader = reader(args, run, index);
    let steps = Stream::new(args, &reader, String::new()).step_count();
    for number in 0.. {
        let (stream, step) = (number / steps, number % steps);
        let due = due_time(args, window, index, number);
        // Do not start a stream that cannot finish within the window.
        if step == 0 && due + nanos(args.every) * steps > window.end {
            break;
        }
        sleep_until(&args.common, clock, due)?;
        let request =
            Stream::new(args, &reader, message_no(run, index, stream)).request(step, number);
        match caller.request(&request, "") {
            Ok(_) if step == 0 => {}
            Ok(response) => {
                written.events += 1;
                written.latency.record(
                    nanos(response.received_at.saturating_duration_since(clock))
                        .saturating_sub(due),
                );
                if step + 1 == steps {
                    written.last = Some(stream);
                }
            }
            Err(error) => {
                written.failed += 1;
                written.first_error.get_or_insert_with(|| format!("{error:#}"));
            }
        }
    }
    Ok(written)
}

pub(super) fn message_no(run: u64, index: usize, stream: u64) -> String {
    MsgNo::new(run, ((index as u64) << 32) | stream).as_str().to_owned()
}

/// The scheduled time of a writer's event, in ns. Writers are staggered.
fn due_time(args: &StreamsArgs, window: Window, index: usize, number: u64) -> u64 {
    let every = nanos(args.every);
    let offset =
        every * u64::try_from(index).unwrap_or(0) / u64::try_from(args.authors).unwrap_or(1).max(1);
    window.begin + offset + number * every
}

/// Whether the history contains the stream's complete text.
fn is_stored(args: &StreamsArgs, run: u64, index: usize, stream: u64) -> anyhow::Result<bool> {
    let reader = reader(args, run, index);
    let read = |start: u64| -> anyhow::Result<Value> {
        let request = json!({
            "login_uid": reader,
            "channel_id": format!("{reader}-author"),
            "channel_type": 1,
            "limit": 1,
            "start_message_seq": start,
            "pull_mode": 1,
        });
        let (_, text) =
            api(&args.common).request("POST", "/channel/messagesync", &request.to_string())?;
        Ok(serde_json::from_str(&text).unwrap_or_default())
    };
    // Channels of a restored cluster do not start at seq 1.
    let first = read(1)?.pointer("/messages/0/message_seq").and_then(Value::as_u64).unwrap_or(1);
    let history = read(first.saturating_add(stream))?;
    let stream = Stream::new(args, &reader, message_no(run, index, stream));
    let expected: String = (1..=args.deltas).map(|step| stream.delta(step)).collect();
    let is = |name: &str, expected: &str| {
        history.pointer(&format!("/messages/0/{name}")).and_then(Value::as_str) == Some(expected)
    };
    Ok(is("client_msg_no", &stream.client_msg_no)
        && is("stream_data", &STANDARD.encode_to_string(expected)))
}

impl Sink for Readers<'_> {
    fn set_now(&mut self, now: u64) {
        self.now = now;
    }

    fn on_connected(&mut self, _: usize) {}

    fn on_sendack(&mut self, _: usize, _: SendResult) {}

    fn on_recv(&mut self, _: usize, _: &str, _: Option<u32>) {}

    fn on_event(&mut self, at: usize, id: &str) {
        let (Ok(number), Some(last)) = (id.parse::<u64>(), self.last.get_mut(at)) else {
            return;
        };
        if number > *last {
            self.overtaken.extend((*last + 1..number).map(|number| (at, number)));
            *last = number;
        } else if self.overtaken.remove(&(at, number)) {
            self.out_of_order += 1;
        } else {
            self.duplicates += 1;
            return;
        }
        self.seen += 1;
        self.latency.record(self.now.saturating_sub(due_time(
            self.args,
            self.window,
            self.first + at,
            number,
        )));
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::panic, clippy::unwrap_used, reason = "tests")]

    use clap::Parser as _;

    use super::*;
    use crate::args::{Bench, Command, Workload};

    #[test]
    fn distinguishes_late_and_duplicate_events() {
        let description = ["bench", "streams", "-n", "2", "--every", "10ms"];
        let Command::Run(Workload::Streams(args)) = Bench::parse_from(description).command else {
            panic!()
        };
        let window = Window::new(1_000, Duration::ZERO, Duration::from_secs(1));
        let mut readers = Readers {
            args: &args,
            first: 0,
            window,
            now: 0,
            latency: Latency::new().unwrap(),
            seen: 0,
            last: vec![0; 2],
            overtaken: HashSet::new(),
            out_of_order: 0,
            duplicates: 0,
        };
        // The second writer's first event is due after 10 ms plus its 5 ms offset.
        Sink::set_now(&mut readers, 1_000 + 18_000_000);
        for id in ["1", "3", "2", "2", "x"] {
            readers.on_event(1, id);
        }
        assert_eq!((readers.seen, readers.out_of_order, readers.duplicates), (3, 1, 1));
        assert!(readers.latency.summary().max.abs_diff(3_000_000) <= 3_000);
    }
}
