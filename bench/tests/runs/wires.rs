//! Transports, protocols and connection failures.

use serde_json::Value;

use crate::standin::tls::Door;
use crate::standin::{Fault, StandIn};
use crate::{Closed, SHORT, bench, bench_alone};

#[test]
fn persons_over_every_wire() {
    let server = StandIn::start(Fault::None);
    for wire in [
        "TCP",
        "WS",
        "TCP --rpc",
        "WS --rpc",
        "TCP --protocol 2",
        "WS --protocol 4",
        "TCP --threads 2",
    ] {
        let line = format!("send --target {wire} -n 4 -k 8 --verify 1 --strict {SHORT}");
        let (verdict, json) = bench(&server, &line);
        assert_eq!(verdict, Ok(()), "{wire}: {json:#}");
        let check = &json["check"];
        assert!(check["acked"] == 600, "{wire}: {json:#}");
        assert_eq!(check["acked"], check["delivered"], "{wire}");
        assert_eq!(check["keys_checked"], check["delivered"], "{wire}");
        assert!(json["history"]["checked"].as_u64().unwrap() >= 50, "{wire}: {json:#}");
        assert_eq!(json["connect"]["connections"], 4, "{wire}");
        assert!(json["sendack"]["p50_us"].as_f64().unwrap() > 0.0);
    }
}

#[test]
fn connections_go_to_each_node_in_turn() {
    let (server, other) = (StandIn::start(Fault::None), StandIn::start(Fault::None));
    // The users of each pair connect to different, unrelated servers.
    let line = format!(
        "send --target TCP,127.0.0.1:{} -n 4 -k 8 --drain 1s --warmup 0s --duration 60s --messages 60",
        other.tcp
    );
    let (verdict, json) = bench(&server, &line);
    assert!(verdict.is_err(), "{json:#}");
    let check = &json["check"];
    assert_eq!((&check["acked"], &check["delivered"]), (&Value::from(60), &Value::from(0)));
}

#[test]
fn connections_may_be_encrypted() {
    let server = StandIn::start(Fault::None);
    for (scheme, port, words) in
        [("tls", server.tcp, ""), ("wss", server.ws, ""), ("wss", server.ws, "--rpc")]
    {
        let door = Door::before(port);
        let line = format!(
            "send --target {scheme}://127.0.0.1:{} -n 4 -k 8 --size 10:9,40000:1 --verify 1 --strict {words} {SHORT}",
            door.port
        );
        let (verdict, json) =
            bench(&server, &format!("{line} --ca {}", door.certificate.path().display()));
        assert_eq!(verdict, Ok(()), "{json:#}");
        assert_eq!(json["check"]["keys_checked"], 600, "{scheme} {words}");
        // Without --ca the certificate is untrusted.
        let (verdict, _) = bench(&server, &format!("{line} --tries 1"));
        let told = verdict.unwrap_err();
        assert!(told.contains("invalid peer certificate"), "{told}");
    }
}

#[test]
fn idle_connections_are_counted_alive() {
    let server = StandIn::start(Fault::None);
    for wire in [
        "TCP",
        "WS",
        "TCP --rpc --threads 2",
        "TCP --source 127.0.0.1 --source 127.0.0.2-127.0.0.9",
    ] {
        let line = format!("idle --target {wire} -n 40 --dials 8 --hold 300ms --ping 50ms");
        let (verdict, json) = bench(&server, &line);
        assert_eq!(verdict, Ok(()), "{wire}: {json:#}");
        assert_eq!((&json["alive"], &json["ponged"]), (&Value::from(40), &Value::from(40)));
    }
}

#[test]
fn lost_connects_are_dialled_again() {
    let server = StandIn::start(Fault::HangUp);
    let (verdict, json) = bench(&server, "idle --target TCP -n 10 --dials 1 --hold 10ms");
    assert_eq!(verdict, Ok(()));
    assert!(json["connect"]["dialled_again"].as_u64().unwrap() >= 5);
    let (verdict, _) = bench(&server, "idle --target TCP -n 10 --dials 1 --tries 1 --hold 10ms");
    assert!(verdict.unwrap_err().contains("cannot connect"));
}

#[test]
fn servers_that_refuse_or_are_not_there_get_one_line() {
    let server = StandIn::start(Fault::RefuseAll);
    let (verdict, _) = bench(&server, "send --target TCP -n 2");
    let told = verdict.unwrap_err();
    assert!(
        told.contains("CONNECT was rejected: invalid token or reserved uid (reason 2)"),
        "{told}"
    );
    assert!(!told.contains('\n'));
    let nobody = Closed::new();
    for line in [
        format!("send --target {} -n 2", nobody.tcp()),
        format!("fanout --target {} --http {} -g 2", nobody.tcp(), nobody.http()),
        format!("requests sync --http {} -n 1", nobody.http()),
    ] {
        let (verdict, _) = bench_alone(&server, &line);
        let told = verdict.unwrap_err();
        assert!(told.contains(&nobody.authority()) && told.contains("refused"), "{line}: {told}");
        assert!(!told.contains('\n'), "{told}");
    }
}
