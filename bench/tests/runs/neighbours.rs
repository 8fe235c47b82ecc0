//! The `neighbours` and `manager` workloads.

use crate::{
    bench,
    mock::{Fault, MockServer},
};

/// Two short phases. The number of completed requests depends on the machine.
const NEIGHBOURS: &str =
    "-n 4 --calm-rate 50 --rate 20 --warmup 100ms --duration 1s --verify 1 --strict";

#[test]
fn measures_with_and_without_each_disturbance() {
    let server = MockServer::start(Fault::None);
    for (line, items) in [
        ("group -g 70", None),
        ("members -g 30", Some(0)),
        ("status --uids 50", Some(4)),
        ("history --messages 25 --message-size 10", Some(25)),
    ] {
        let line = format!("neighbours {line} --target TCP {NEIGHBOURS}");
        let (verdict, json) = bench(&server, &line);
        assert_eq!(verdict, Ok(()), "{line}: {json:#}");
        for phase in ["quiet", "disturbed"] {
            assert_eq!(json[phase]["sendack"]["count"], 200, "{line}: {json:#}");
        }
        assert_eq!(json["check"]["delivered"], 420, "{line}");
        assert!(json["ratio"]["p99"].as_f64().unwrap() > 0.0);
        let own = &json["disturbance"];
        if let Some(items) = items {
            let answered = own["answer"]["count"].as_u64().unwrap();
            assert!(answered > 0 && own["planned"] == 20 && own["failed"] == 0, "{own:#}");
            assert_eq!(own["items"].as_u64().unwrap(), items * answered, "{line}");
        } else {
            assert_eq!(
                (&own["check"]["acked"], &own["last_recv"]["count"]),
                (&20.into(), &20.into())
            );
            assert_eq!(own["check"]["delivered"], 70 * 20);
        }
    }
}

#[test]
fn lost_neighbour_messages_fail_run() {
    let server = MockServer::start(Fault::LoseSome);
    // The measured pair sends so little that only group messages are lost.
    let line = "neighbours group -g 3 --target TCP -n 2 --calm-rate 1 --rate 100 --warmup 0s \
                --duration 1s --drain 500ms";
    let (verdict, json) = bench(&server, line);
    assert!(json["disturbance"]["check"]["undelivered"].as_u64().unwrap() > 0, "{json:#}");
    assert!(verdict.unwrap_err().contains("acknowledged and never delivered"));
}

#[test]
fn manager_page_is_measured_idle_and_busy() {
    let server = MockServer::start(Fault::None);
    let line = format!(
        "manager --target TCP --manager http://127.0.0.1:{} -n 4 --rate 200 --pages 20 --warmup 100ms \
         --duration 1s --verify 1 --strict --pid {}",
        server.http,
        std::process::id()
    );
    let (verdict, json) = bench(&server, &line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    // The warm-up's sends count, too.
    assert_eq!((&json["check"]["sent"], &json["check"]["delivered"]), (&440.into(), &440.into()));
    assert_eq!(
        (&json["idle"]["sendack"]["count"], &json["busy"]["sendack"]["count"]),
        (&0.into(), &200.into())
    );
    for (load, name, calls) in [("idle", "page", 4), ("idle", "/metrics", 1), ("busy", "page", 4)] {
        let visit = &json[load]["visits"][name];
        let count = visit["all"]["count"].as_u64().unwrap();
        assert!(
            (1..=20).contains(&count) && visit["cpu_ms"][0].is_f64(),
            "{load} {name}: {json:#}"
        );
        let each = visit["each"].as_object().unwrap();
        assert!(
            each.len() == calls && each.values().all(|call| call["count"] == count),
            "{each:?}"
        );
    }
}
