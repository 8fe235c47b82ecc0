//! Runs against mock NATS, JetStream and Centrifugo servers.

use crate::{
    FAULTY, SHORT, bench_raw, eventually,
    mock::{Fault, MockServer, centrifugo, hub::HubFault, jetstream, nats},
};

#[test]
fn jetstream_messages_are_replicated_delivered_and_acknowledged() {
    let server = MockServer::start(Fault::None);
    let (port, state) = jetstream::start();
    let node = format!("127.0.0.1:{port}");
    let target = format!("--target jetstream://{node},{node},{node} --jetstream-streams 2");
    let (verdict, json) =
        bench_raw(&server, &format!("send {target} -n 6 --partners 2 --verify 1 {SHORT}"));
    assert_eq!(verdict, Ok(()), "{json:#}");
    for (name, count) in
        [("acked", 588), ("unknown", 12), ("delivered", 588), ("keys_checked", 588)]
    {
        assert_eq!(json["check"][name], count, "{name}");
    }
    assert_eq!(json["environment"]["server_version"], "NATS 2.0");
    eventually("all acknowledgements", || state.lock().unwrap().acknowledged == 588);
    let state = state.lock().unwrap();
    assert_eq!((state.streams.len(), state.deleted), (2, 2));
    assert!(state.streams.iter().all(|own| own["num_replicas"] == 3 && own["storage"] == "file"));
    let (verdict, _) = bench_raw(&server, &format!("fanout {target}"));
    assert_eq!(verdict.unwrap_err(), "JetStream targets support only send");
}

/// Each fault affects one in 50 messages, for all 30 members.
#[test]
fn third_party_fanout_is_measured_and_verified() {
    let server = MockServer::start(Fault::None);
    let start =
        |kind, fault| if kind == "nats" { nats::start(fault) } else { centrifugo::start(fault) };
    for kind in ["nats", "centrifugo"] {
        for (fault, expected) in [
            (HubFault::None, Ok(())),
            (HubFault::Lose, Err("12 messages were acknowledged and never delivered")),
            (HubFault::Duplicate, Err("360 RECVs or SENDACKs were duplicated")),
            (HubFault::Swap, Err("360 RECVs were out of order")),
        ] {
            let port = start(kind, fault);
            let line = format!(
                "fanout --target {kind}://127.0.0.1:{port} -g 30 -k 60 --verify 1 {FAULTY}"
            );
            let (verdict, json) = bench_raw(&server, &line);
            assert_eq!(verdict, expected.map_err(str::to_owned), "{kind} {fault:?}: {json:#}");
            let (check, lost) = (&json["check"], if fault == HubFault::Lose { 360 } else { 0 });
            assert_eq!(check["acked"], 600, "{kind} {fault:?}");
            assert_eq!(check["delivered"], 18_000 - lost, "{kind} {fault:?}");
            assert_eq!(check["keys_wrong"], 0, "{kind} {fault:?}");
        }
    }
    let line = format!("send --target nats://127.0.0.1:{} -n 2", nats::start(HubFault::None));
    let (verdict, _) = bench_raw(&server, &line);
    assert_eq!(verdict.unwrap_err(), "NATS and Centrifugo targets support only fanout and room");
}
