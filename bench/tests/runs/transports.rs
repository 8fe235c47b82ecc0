//! Transports, protocols and connection failures.

use serde_json::Value;

use crate::{
    ClosedPort, SHORT, bench, bench_raw,
    mock::{Fault, MockServer, tls::TlsProxy},
};

#[test]
fn send_works_over_every_transport() {
    let server = MockServer::start(Fault::None);
    for transport in [
        "TCP",
        "WS",
        "TCP --rpc",
        "WS --rpc",
        "TCP --protocol 2",
        "WS --protocol 4",
        "TCP --threads 2",
    ] {
        let line = format!("send --target {transport} -n 4 -k 8 --verify 1 --strict {SHORT}");
        let (verdict, json) = bench(&server, &line);
        assert_eq!(verdict, Ok(()), "{transport}: {json:#}");
        let check = &json["check"];
        assert!(check["acked"] == 600, "{transport}: {json:#}");
        assert_eq!(check["acked"], check["delivered"], "{transport}");
        assert_eq!(check["keys_checked"], check["delivered"], "{transport}");
        assert!(json["history"]["checked"].as_u64().unwrap() >= 50, "{transport}: {json:#}");
        assert_eq!(json["connect"]["connections"], 4, "{transport}");
        assert!(json["sendack"]["p50_us"].as_f64().unwrap() > 0.0);
    }
}

#[test]
fn connections_are_assigned_round_robin() {
    let (server, other) = (MockServer::start(Fault::None), MockServer::start(Fault::None));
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
fn connects_over_tls() {
    let server = MockServer::start(Fault::None);
    for (scheme, port, args) in
        [("tls", server.tcp, ""), ("wss", server.ws, ""), ("wss", server.ws, "--rpc")]
    {
        let proxy = TlsProxy::start(port);
        let line = format!(
            "send --target {scheme}://127.0.0.1:{} -n 4 -k 8 --size 10:9,40000:1 --verify 1 --strict {args} {SHORT}",
            proxy.port
        );
        let (verdict, json) =
            bench(&server, &format!("{line} --ca {}", proxy.certificate.path().display()));
        assert_eq!(verdict, Ok(()), "{json:#}");
        assert_eq!(json["check"]["keys_checked"], 600, "{scheme} {args}");
        // Without --ca the certificate is untrusted.
        let (verdict, _) = bench(&server, &format!("{line} --tries 1"));
        let error = verdict.unwrap_err();
        assert!(error.contains("invalid peer certificate"), "{error}");
    }
}

#[test]
fn idle_connections_are_counted_alive() {
    let server = MockServer::start(Fault::None);
    for transport in [
        "TCP",
        "WS",
        "TCP --rpc --threads 2",
        "TCP --source 127.0.0.1 --source 127.0.0.2-127.0.0.9",
    ] {
        let line = format!("idle --target {transport} -n 40 --dials 8 --hold 300ms --ping 50ms");
        let (verdict, json) = bench(&server, &line);
        assert_eq!(verdict, Ok(()), "{transport}: {json:#}");
        assert_eq!((&json["alive"], &json["ponged"]), (&Value::from(40), &Value::from(40)));
    }
}

#[test]
fn failed_connects_are_retried() {
    let server = MockServer::start(Fault::HangUp);
    let (verdict, json) = bench(&server, "idle --target TCP -n 10 --dials 1 --hold 10ms");
    assert_eq!(verdict, Ok(()));
    assert!(json["connect"]["dialled_again"].as_u64().unwrap() >= 5);
    let (verdict, _) = bench(&server, "idle --target TCP -n 10 --dials 1 --tries 1 --hold 10ms");
    assert!(verdict.unwrap_err().contains("cannot connect"));
}

#[test]
fn login_timeouts_lower_the_concurrency() {
    let server = MockServer::start(Fault::LoginTimeout);
    let (verdict, json) =
        bench(&server, "idle --target TCP -n 400 --dials 400 --tries 4 --hold 0s");
    assert_eq!((verdict, &json["alive"]), (Ok(()), &400.into()));
}

#[test]
fn connect_rate_covers_all_threads() {
    let server = MockServer::start(Fault::None);
    let (verdict, json) =
        bench(&server, "idle --target TCP -n 22 --threads 2 --connect-rate 40 --hold 0s");
    assert!(verdict.is_ok() && json["connect"]["seconds"].as_f64() >= Some(0.5), "{json:#}");
}

#[test]
fn connection_errors_fit_one_line() {
    let server = MockServer::start(Fault::RejectAll);
    let (verdict, _) = bench(&server, "send --target TCP -n 2");
    let error = verdict.unwrap_err();
    assert!(
        error.contains("CONNECT was rejected: invalid token or reserved uid (reason 2)"),
        "{error}"
    );
    assert!(!error.contains('\n'));
    let closed_port = ClosedPort::new();
    for line in [
        format!("send --target {} -n 2", closed_port.tcp()),
        format!("fanout --target {} --http {} -g 2", closed_port.tcp(), closed_port.http()),
        format!("requests sync --http {} -n 1", closed_port.http()),
    ] {
        let (verdict, _) = bench_raw(&server, &line);
        let error = verdict.unwrap_err();
        assert!(
            error.contains(&closed_port.authority()) && error.contains("refused"),
            "{line}: {error}"
        );
        assert!(!error.contains('\n'), "{error}");
    }
}
