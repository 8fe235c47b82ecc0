//! Whether a user was connected when a message was stored.

use std::collections::BTreeSet;

use jindou_core::model::connection::{Connection, End, PER_DEVICE_MAX, PER_USER_MAX};

use super::{
    send_time::SendTime,
    sentences as s,
    statement::{Answer, Outcome, Statement, Value, say},
};

/// The time by which the connection had ended.
fn end_ms(connection: &Connection) -> i64 {
    match connection.end {
        End::Open => i64::MAX,
        End::At(ms) | End::Before(ms) => ms,
    }
}

fn device_name(flag: u8) -> String {
    match flag {
        0 => s::APP.to_owned(),
        1 => s::WEB.to_owned(),
        2 => s::DESKTOP.to_owned(),
        other => other.to_string(),
    }
}

fn describe(connection: &Connection) -> Statement {
    let (device, start) =
        (Value::term(device_name(connection.device_flag)), Value::Time(connection.start_ms));
    match connection.end {
        End::Open => say(s::OPEN_INTERVAL, [device, start]),
        End::At(ms) => say(s::INTERVAL, [device, start, Value::Time(ms)]),
        End::Before(ms) => say(s::LOST_INTERVAL, [device, start, Value::Time(ms)]),
    }
}

/// Whether a full list may have dropped a connection of that time. It drops those that ended first.
fn may_be_displaced(connections: &[Connection], sent: SendTime) -> bool {
    let is_later = |it: &Connection| end_ms(it) >= sent.earliest_ms;
    let later = Vec::from_iter(connections.iter().filter(|it| is_later(it)));
    let count_of = |flag| later.iter().filter(|it| it.device_flag == flag).count();
    later.len() >= PER_USER_MAX || later.iter().any(|it| count_of(it.device_flag) >= PER_DEVICE_MAX)
}

pub(super) fn explain(uid: &str, connections: &[Connection], sent: SendTime) -> Answer {
    let overlaps =
        |it: &&Connection| it.start_ms <= sent.latest_ms && end_ms(it) >= sent.earliest_ms;
    let covers = |it: &&Connection| {
        it.start_ms <= sent.earliest_ms
            && end_ms(it) >= sent.latest_ms
            && !matches!(it.end, End::Before(_))
    };
    let overlapping = Vec::from_iter(connections.iter().filter(overlaps));
    let previous =
        connections.iter().filter(|it| end_ms(it) < sent.earliest_ms).max_by_key(|it| end_ms(it));
    let next =
        connections.iter().filter(|it| it.start_ms > sent.latest_ms).min_by_key(|it| it.start_ms);
    let during = overlapping.iter().map(|it| describe(it));
    let record_delivery = say(s::RECORD_DELIVERY, []);

    let flags = BTreeSet::from_iter(connections.iter().filter(covers).map(|it| it.device_flag));
    if !flags.is_empty() {
        let devices = Value::Terms(flags.into_iter().map(device_name).collect());
        let sentence = say(s::CONNECTED, [Value::text(uid), devices]);
        return Answer::new(Outcome::Connected, sentence)
            .with(during)
            .with([say(s::NO_ACKS, []), record_delivery]);
    }
    let unknown = Answer::new(Outcome::Unknown, say(s::CONNECTION_UNKNOWN, [Value::text(uid)]));
    let afterwards = next.map_or_else(|| say(s::NO_LATER_CONNECTION, []), describe);
    if !overlapping.is_empty() {
        let has_lost_end = overlapping.iter().all(|it| matches!(it.end, End::Before(_)));
        let same_second = (!has_lost_end).then(|| say(s::SAME_SECOND, []));
        return unknown.with(during).with(same_second).with([record_delivery]);
    }
    if may_be_displaced(connections, sent) {
        return unknown.with([say(s::CONNECTIONS_DROPPED, []), record_delivery]);
    }
    // Only an earlier connection proves that connections were being recorded at that time.
    let Some(previous) = previous else {
        return unknown.with([say(s::NO_EARLIER_CONNECTION, []), afterwards, record_delivery]);
    };
    let offline = Answer::new(Outcome::Offline, say(s::OFFLINE, [Value::text(uid)]));
    offline.with([describe(previous), afterwards, say(s::NOT_PUSHED, [])])
}

#[cfg(test)]
mod tests {
    use super::{
        End::{At, Before, Open},
        Outcome::{Connected, Offline, Unknown},
        *,
    };

    const SENT: SendTime = SendTime { earliest_ms: 10_400, latest_ms: 10_999 };

    fn phone(start_ms: i64, end: End) -> Connection {
        Connection { device_flag: 0, start_ms, end }
    }

    #[test]
    fn only_a_complete_record_decides() {
        let earlier = phone(1_000, At(2_000));
        for (connections, outcome, first_evidence) in [
            (vec![phone(10_400, Open)], Connected, s::OPEN_INTERVAL),
            (vec![phone(1, At(10_999))], Connected, s::INTERVAL),
            (vec![phone(1, At(10_399))], Offline, s::INTERVAL),
            (vec![phone(1, Before(10_399))], Offline, s::LOST_INTERVAL),
            (vec![phone(11_000, Open), earlier], Offline, s::INTERVAL),
            (vec![phone(10_401, Open), earlier], Unknown, s::OPEN_INTERVAL),
            (vec![phone(3_000, At(10_998)), earlier], Unknown, s::INTERVAL),
            (vec![phone(3_000, Before(99_000)), earlier], Unknown, s::LOST_INTERVAL),
            (vec![phone(11_000, Open)], Unknown, s::NO_EARLIER_CONNECTION),
            (vec![], Unknown, s::NO_EARLIER_CONNECTION),
        ] {
            let answer = explain("bob", &connections, SENT);
            let first = answer.evidence.first().map(|it| it.template);
            assert_eq!((answer.outcome, first), (outcome, Some(first_evidence)), "{connections:?}");
        }
    }

    #[test]
    fn flapping_device_makes_earlier_times_unknown() {
        let desktop = Connection { device_flag: 2, ..phone(1_000, At(2_000)) };
        let outcome = |count: i64| {
            let later = (0..count).map(|n| phone(20_000 + n, At(20_001 + n)));
            explain("bob", &Vec::from_iter(later.chain([desktop])), SENT).outcome
        };
        assert_eq!([outcome(15), outcome(16)], [Offline, Unknown]);
    }

    #[test]
    fn connected_devices_are_named_once() {
        let web = Connection { device_flag: 1, ..phone(1, Open) };
        let desktop = Connection { device_flag: 2, ..phone(1, At(2)) };
        let answer = explain("bob", &[web, web, phone(1, Open), desktop], SENT);
        let devices = Value::Terms(vec!["app".to_owned(), "web".to_owned()]);
        assert_eq!(answer.sentence, say(s::CONNECTED, [Value::text("bob"), devices]));
    }
}
