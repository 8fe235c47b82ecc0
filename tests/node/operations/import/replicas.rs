//! A live source whose second node has more than the leader, as after the leader was emptied.

use std::sync::Arc;

use serde_json::{Value, json};

use super::{Fault, Source, assert_has, replay, run, target};

/// A node whose replica of "g" has these message IDs. If `is_narrow`, it truncates full pages.
fn node_with(ids: &'static [u64], is_narrow: bool) -> Source {
    Source::start(Arc::new(move |_, request| {
        let body: Value = serde_json::from_str(&request[request.find('{').unwrap()..]).unwrap();
        let (channels, count) =
            (body["channels"].as_array().unwrap(), body["msg_count"].as_u64().unwrap());
        if is_narrow && channels.len() as u64 * count > 62 {
            return "200 [".to_owned();
        }
        let page = |channel: &Value| {
            let first = channel["last_msg_seq"].as_u64().unwrap();
            let found = (1..).zip(ids).filter(|(seq, _)| (first..first + count).contains(seq));
            let messages = Vec::from_iter(
                found.map(|(seq, id)| json!({"message_seq": seq, "message_id": id})),
            );
            json!({"channel_id": "g", "channel_type": 2, "messages": messages})
        };
        format!(
            "200 {}",
            Value::from_iter(channels.iter().filter(|it| it["channel_id"] == "g").map(page))
        )
    }))
}

#[test]
fn follower_may_lag_but_not_differ() {
    const LOG: &str = "/cluster/logs?node_id=1001&log_type=2&slot=1&next=18&limit=17";
    let (source, node) = (replay(), target());
    let (info, log) = (source.api().get("/cluster/info"), source.api().get(LOG));
    let (mut replaced, mut overwritten, mut copied) = (log.clone(), log.clone(), log.clone());
    replaced["logs"][8]["id"] = "7".into();
    for log in [&mut overwritten, &mut copied] {
        log["logs"][16]["id"] = "3000000000000000000".into();
    }
    overwritten["logs"][16]["time_format"] = "2033-07-04 00:00:00".into();
    for (led, own, ids, status, output) in [
        (&log, &replaced, &[][..], 1, "node 2 has log entry 1:9"),
        (&log, &log, &[1, 7, 3], 1, r#"node 2 has message 2 of channel "g""#),
        (&log, &log, &[1, 2, 3, 4], 1, r#"node 2 has message 4 of channel "g""#),
        // Only the proposer's clock was ahead.
        (&copied, &copied, &[1], 0, "node 3 is offline"),
        (&copied, &overwritten, &[1], 1, "the log before entry 2 was overwritten"),
    ] {
        let (mut info, led, own) = (info.clone(), led.clone(), own.clone());
        info["nodes"][0]["apiServerAddr"] = node_with(&[1, 2, 3], ids.len() > 3).address.into();
        let follower =
            json!({"id": 2, "online": true, "apiServerAddr": node_with(ids, false).address});
        info["nodes"].as_array_mut().unwrap().extend([follower, json!({"id": 3})]);
        info["slots"][1]["replicas"] = json!([1001, 2, 3]);
        source.set_faults(move |request| {
            let has = |part| request.contains(part);
            let body = match () {
                () if has("/cluster/info") => info.clone(),
                () if has("logs?node_id=2&") && has("&limit=1 ") => {
                    json!({"applied": 0, "last": 17, "logs": [own["logs"][0]]})
                }
                () if has("logs?node_id=2&") => own.clone(),
                () if has(LOG) => led.clone(),
                () if has("/nodes/2/") || has("node_id=2&") => json!({"more": 0, "data": []}),
                () if has(r#""channel_id":"g","channel_type":2,"limit":1,"#) => json!({}),
                () => return None,
            };
            Some(Fault::Replaced(format!("200 {body}")))
        });
        assert_has(&run(&source, &node, &[], status), &[output, "--from-dir"]);
        let checkpoint = node.api().post("/migrate/checkpoint/read", &json!({}));
        assert_eq!(checkpoint.is_null(), output.contains("node 2 has"));
    }
}
