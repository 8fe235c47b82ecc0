//! End-to-end tests of each workload.

use std::collections::BTreeSet;

use serde_json::Value;

use crate::{
    SHORT, bench,
    mock::{Fault, MockServer},
};

#[test]
fn one_connection_and_offline_receivers() {
    let server = MockServer::start(Fault::None);
    let (verdict, json) = bench(&server, &format!("send --target TCP -n 1 -k 1 {SHORT}"));
    assert_eq!(verdict, Ok(()));
    assert_eq!(json["connect"]["connections"], 2);
    let (verdict, json) = bench(&server, &format!("send --target TCP -n 3 --offline {SHORT}"));
    assert_eq!(verdict, Ok(()));
    assert_eq!(json["check"]["delivered"], 0);
}

#[test]
fn partners_exchange_unique_messages() {
    let server = MockServer::start(Fault::None);
    let line = format!("send --target TCP -n 12 -k 5 --threads 2 --verify 1 --strict {SHORT}");
    let (verdict, json) = bench(&server, &format!("{line} --partners 3"));
    assert_eq!(verdict, Ok(()), "{json:#}");
    assert_eq!(json["check"]["keys_checked"], 600);
    assert_eq!(server.counts().len(), 12 * 3 / 2);
    assert_eq!(BTreeSet::from_iter(server.payloads()).len(), 600);
    let (verdict, _) = bench(&server, &format!("{line} --partners 4"));
    assert!(verdict.unwrap_err().contains("at most half"));
}

#[test]
fn open_loop_keeps_its_rate() {
    let server = MockServer::start(Fault::None);
    for arrivals in ["uniform", "poisson"] {
        let line = format!(
            "send --target TCP -n 4 --rate 1000 --arrivals {arrivals} --warmup 100ms --duration 1s --pid {}",
            std::process::id()
        );
        let (verdict, json) = bench(&server, &line);
        assert_eq!(verdict, Ok(()));
        let acked = json["sendack"]["count"].as_u64().unwrap();
        let slack = if arrivals == "uniform" { 1 } else { 150 };
        assert!(acked.abs_diff(1000) <= slack, "{arrivals}: {acked}");
        assert!(json["processes"][0]["cpu_s"].as_f64().unwrap() > 0.0);
    }
}

#[test]
fn fanout_reaches_all_members() {
    let server = MockServer::start(Fault::None);
    let line = format!(
        "fanout --target TCP -g 70 --senders 2 -k 5 --verify 1 --strict {SHORT} --messages 60"
    );
    let (verdict, json) = bench(&server, &line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    let check = &json["check"];
    assert_eq!(check["acked"], 60);
    assert_eq!(check["delivered"].as_u64().unwrap(), 71 * check["acked"].as_u64().unwrap());
}

#[test]
fn payload_sizes_follow_weights() {
    let server = MockServer::start(Fault::None);
    let line = format!("send --target TCP -n 4 -k 8 --size 10:1,300:3 --verify 1 {SHORT}");
    let (verdict, json) = bench(&server, &line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    assert_eq!(
        (&json["settings"]["size"], &json["history"]["missing"]),
        (&"10:1,300:3".into(), &Value::Array(Vec::new()))
    );
    let small = server.payloads().into_iter().filter(|payload| payload.len() == 10).count();
    assert!(small.abs_diff(150) < 50, "{small} of 600");
}

#[test]
fn day_mixes_messages_groups_and_reads() {
    let server = MockServer::start(Fault::None);
    let dir = tempfile::tempdir().unwrap();
    let mix = dir.path().join("mix.toml");
    let text = "users = 20\nthink = '100ms'\nsize = '20:1,90:1'\n[persons]\nshare = 4\ncontacts = 3\n\
                [[groups]]\nshare = 4\ncount = 3\nmembers = 5\nwriters = 2\n[history]\nshare = 1\n\
                [conversations]\nshare = 1";
    std::fs::write(&mix, text).unwrap();
    let line = format!(
        "day {} --target TCP --warmup 100ms --duration 2s --drain 5s --verify 1 --strict",
        mix.display()
    );
    let (verdict, json) = bench(&server, &line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    let count = |pointer: &str| json.pointer(pointer).unwrap().as_u64().unwrap();
    // 200 actions per second: 80 direct messages, 80 group messages, 20 reads of each kind.
    for (pointer, expected, slack) in [
        ("/persons/sendack/count", 160, 60),
        ("/groups/sendack/count", 160, 60),
        ("/calls/history/planned", 40, 25),
        ("/calls/conversations/planned", 40, 25),
    ] {
        assert!(count(pointer).abs_diff(expected) < slack, "{pointer}: {json:#}");
    }
    assert!(count("/check/delivered") > 2 * count("/check/acked"), "groups have four receivers");
    let (verdict, _) = bench(&server, "day party --target TCP");
    assert!(verdict.unwrap_err().contains("neither messenger, support, office, live nor a file"));
}

#[test]
fn failed_reconnects_are_retried() {
    let (server, mix) = (MockServer::start(Fault::HangUp), tempfile::NamedTempFile::new().unwrap());
    let text =
        "users = 2\nthink = '50ms'\npersons = { share = 3, contacts = 1 }\nreconnects.share = 1";
    std::fs::write(&mix, text).unwrap();
    let line = format!("day {} --target TCP --warmup 0s --duration 2s", mix.path().display());
    let (verdict, json) = bench(&server, &line);
    assert!(verdict.is_ok() && json["reconnect_retries"].as_u64() > Some(0), "{json:#}");
    assert_eq!(json["reconnect_retries"], json["reconnects"]["count"]);
}

#[test]
fn storm_syncs_missed_messages() {
    let server = MockServer::start(Fault::None);
    // The mock stores a message before it responds, so retries never change the result.
    let line = "storm --target TCP -n 60 --missed 3 --callers 4 --patience 200ms";
    let (verdict, json) = bench(&server, line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    for what in ["connack", "synced"] {
        assert_eq!(json[what]["count"], 60, "{what}: {json:#}");
    }
    // A sync cannot complete before its user has connected.
    assert!(json["synced"]["max_us"].as_f64() >= json["connack"]["p50_us"].as_f64());
    let server = MockServer::start(Fault::ForgetSome);
    let (verdict, json) = bench(&server, line);
    assert_eq!(
        verdict.unwrap_err(),
        "3 users did not receive all missed messages: received 2 of 3 messages"
    );
    assert_eq!(json["check"]["short"], 3);
}

#[test]
fn streams_are_delivered_and_stored() {
    let args = "-n 3 --deltas 4 --every 20ms --size 5 --duration 300ms --drain 1s";
    for transport in ["TCP", "WS --rpc"] {
        let server = MockServer::start(Fault::None);
        let (verdict, json) = bench(&server, &format!("streams --target {transport} {args}"));
        assert_eq!(verdict, Ok(()), "{json:#}");
        // Each stream has four deltas and two closing events.
        let events = json["events"].as_u64().unwrap();
        assert!(events >= 18 && events.is_multiple_of(6), "{json:#}");
        assert_eq!(json["event"]["count"], events);
        assert_eq!(json["check"]["looked_up"], 3);
    }
    for (fault, expected) in [
        (Fault::LoseSome, "1 events were acknowledged and never delivered"),
        (Fault::ForgetSome, "3 streams are missing or altered in the history"),
    ] {
        let server = MockServer::start(fault);
        let (verdict, json) =
            bench(&server, &format!("streams --target TCP {args} --duration 500ms"));
        assert_eq!(verdict.unwrap_err(), expected, "{json:#}");
    }
}

#[test]
fn http_sends_reuse_or_create_channels() {
    for (route, has_one_each) in [("send", false), ("first", true)] {
        let server = MockServer::start(Fault::None);
        let line = format!("requests {route} -n 3 --size 10 --warmup 0s --duration 200ms");
        let (verdict, json) = bench(&server, &line);
        assert_eq!(verdict, Ok(()), "{json:#}");
        let counts = server.counts();
        let sent: usize = counts.iter().sum();
        assert!(sent > 3 && sent as u64 >= json["answered"].as_u64().unwrap(), "{json:#}");
        assert_eq!(counts.len() == sent, has_one_each, "{counts:?}");
    }
}

#[test]
fn missed_commands_are_read() {
    let server = MockServer::start(Fault::None);
    let (verdict, json) =
        bench(&server, "requests commands -n 3 --size 10 --warmup 0s --duration 200ms");
    assert_eq!(verdict, Ok(()), "{json:#}");
    assert!(json["answered"].as_u64().unwrap() > 0 && json["settings"]["route"] == "/message/sync");
}
