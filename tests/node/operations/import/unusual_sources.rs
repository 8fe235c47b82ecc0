//! Sources that were upgraded from earlier releases, are failing over or have lost their logs. The
//! tests alter the recorded responses.

use serde_json::{Value, json};

use super::{
    assert_has, replay, run,
    source::{Fault, Source},
    target,
};

/// v2.2.5's response to a page with an acknowledgement that v2.2.3 logged.
const UNDECODABLE: &str =
    r#"400 {"msg":"invalid character '\\x00' looking for beginning of value","status":400}"#;

fn ok(body: &Value) -> Fault {
    Fault::Replaced(format!("200 {body}"))
}

/// Adds a third slot with these commands, of which `None` is undecodable.
fn add_slot(
    source: &Source,
    log: Vec<Option<(&'static str, Value)>>,
    other: impl Fn(&str) -> Option<Value> + Send + 'static,
) {
    let mut info = source.api().get("/cluster/info");
    let slot = json!({"id": 2, "leader": info["slots"][0]["leader"]});
    info["slots"].as_array_mut().unwrap().push(slot);
    info["slotCount"] = 3.into();
    source.set_faults(move |request| {
        if request.contains("/cluster/info") {
            return Some(ok(&info));
        }
        let Some((_, range)) = request.trim().split_once("slot=2&next=") else {
            return other(request).as_ref().map(ok);
        };
        let (next, limit) = range.split_once("&limit=").unwrap();
        let entry = |index: usize| {
            let (command, data) = log[index - 1].as_ref()?;
            Some(json!({"id": i64::MAX.to_string(), "index": index, "cmd": command, "data": data.to_string()}))
        };
        let indexes = (1..next.parse().unwrap()).rev().take(limit.parse().unwrap());
        Some(match indexes.map(entry).collect::<Option<Vec<_>>>() {
            Some(entries) => ok(&json!({"applied": log.len(), "logs": entries})),
            None => Fault::Replaced(UNDECODABLE.into()),
        })
    });
}

#[test]
fn commands_acknowledged_on_earlier_releases_stay_acknowledged() {
    let (source, node) = (replay(), target());
    let cursor = |seq: u64| json!([{"uid": "bob", "channel_id": "g____cmd", "channel_type": 2, "readed_to_msg_seq": seq}]);
    let deletion =
        json!({"uid": "cat", "channels": [{"channel_id": "g____cmd", "channel_type": 2}]});
    let log = vec![
        Some(("CMDAddOrUpdateConversations", cursor(0))),
        None,
        Some(("CMDDeleteConversations", deletion)),
        None,
    ];
    add_slot(&source, log, move |request| {
        request.contains("/cluster/conversations").then(|| json!({"data": cursor(1)}))
    });
    run(&source, &node, &[], 0);
    let is_pending = |uid| {
        let commands = node.api().post("/message/sync", &json!({"uid": uid}));
        commands.as_array().unwrap().iter().any(|command| command["client_msg_no"] == "c1")
    };
    assert_eq!(["ann", "bob", "cat"].map(is_pending), [true, false, false]);
}

#[test]
fn events_of_ordinary_messages_are_copied_unless_oversized() {
    let (source, node) = (replay(), target());
    let stream = |number| json!({"channel_id": "g", "channel_type": 2, "client_msg_no": number});
    let log = ["g2", "g3"].map(|number| Some(("CMDAppendMessageEvent", stream(number))));
    add_slot(&source, log.into(), |request| {
        let event = |seq: u64| {
            json!({
                "event_key": format!("k{seq}"), "msg_event_seq": seq, "event_id": "e", "event_type": "stream.close",
                "visibility": "public", "occurred_at": 1, "payload": {"kind": "text", "text": "hello"},
            })
        };
        let (_, count) = [(r#""g2""#, 1), (r#""g3""#, 257)]
            .into_iter()
            .find(|(number, _)| request.contains(number))?;
        Some(json!({"data": {"events": Vec::from_iter((1..=count).map(event))}}))
    });
    assert_has(&run(&source, &node, &[], 0), &[r#"oversized stream "g3""#]);
    let events = node.api().post("/message/eventsync", &stream("g2"));
    assert_eq!(events["data"]["events"][0]["payload"]["text"], "hello");
}

#[test]
fn failover_is_awaited_and_lost_log_is_reported() {
    let (source, node) = (replay(), target());
    let mut leaderless = Some(json!({"slotCount": 2, "nodes": [], "slots": []}));
    source.set_faults(move |request| {
        let lost = || request.contains("/cluster/logs").then(|| json!({"applied": 0, "logs": []}));
        leaderless.take_if(|_| request.contains("/cluster/info")).or_else(lost).as_ref().map(ok)
    });
    assert_has(&run(&source, &node, &[], 1), &["retrying", "slot logs are incomplete"]);
}
