//! Reported latencies, noise, knee search and output files.

use std::ffi::OsString;

use crate::{
    SHORT, bench,
    mock::{Fault, MockServer, SLOW_DELAY},
};

#[test]
fn latency_includes_server_delay() {
    let server = MockServer::start(Fault::Slow);
    let (verdict, json) =
        bench(&server, "send --target TCP -n 2 -k 1 --warmup 0s --duration 60s --messages 20");
    assert_eq!(verdict, Ok(()), "{json:#}");
    for kind in ["sendack", "recv"] {
        let fastest = json["curves"][kind][0][1].as_f64().unwrap();
        assert!(fastest >= 0.999 * SLOW_DELAY.as_secs_f64() * 1e6, "{kind}: {json:#}");
    }
}

#[test]
fn rounds_report_spread() {
    let server = MockServer::start(Fault::None);
    let (verdict, json) = bench(&server, &format!("send --target TCP -n 2 --rounds 3 {SHORT}"));
    assert_eq!(verdict, Ok(()), "{json:#}");
    let rounds = json["rounds"].as_array().unwrap();
    let mut rates: Vec<_> =
        rounds.iter().map(|round| round["acked_per_s"].as_f64().unwrap()).collect();
    rates.sort_by(f64::total_cmp);
    let spread = &json["figures"]["acked_per_s"];
    assert_eq!(
        rates,
        [&spread["low"], &spread["median"], &spread["high"]].map(|n| n.as_f64().unwrap())
    );
    // The detailed report is that of the median round.
    assert_eq!(json["acked_per_s"], spread["median"]);
}

#[test]
fn finds_knee_of_slow_server() {
    let server = MockServer::start(Fault::Slow);
    // Each of the two connections handles at most 50 sends per second.
    let line =
        "send --target TCP -n 2 --knee 100ms --rate 50 --warmup 0s --duration 300ms --prove 0";
    let (verdict, json) = bench(&server, line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    let knee = &json["knee"];
    let rate = knee["rate"].as_f64().unwrap();
    assert!(
        (1.0..=120.0).contains(&rate) && rate < knee["missed_rate"].as_f64().unwrap(),
        "{knee:#}"
    );
    assert_eq!(json["settings"]["rate"], knee["rate"]);
}

#[test]
fn writes_html_and_csv_and_compares_reports() {
    let server = MockServer::start(Fault::None);
    // Any random name can contain the placeholders of `bench`.
    let dir = tempfile::TempDir::with_prefix("TCP-WS").unwrap();
    let file = |name: &str| dir.path().join(name).display().to_string();
    let hostile = "<script>alert(1)</script>";
    let line = format!(
        "send --target TCP -n 2 --rounds 3 --prefix {hostile} --html {} --csv {} {SHORT}",
        file("run.html"),
        file("run.csv"),
    );
    let (verdict, json) = bench(&server, &line);
    assert_eq!(verdict, Ok(()), "{json:#}");
    let page = std::fs::read_to_string(file("run.html")).unwrap();
    assert!(page.contains("round 3 acked") && !page.contains("<script"), "{page}");
    for expected in [
        "<th>date<td>20",
        "<th>server version<td>1.2.3 (c0ffee)",
        " GB, Linux ",
        "<th>deliveries<td>1,800<",
        "<th>acknowledged but not delivered<td>0<",
        "192 messages checked, 0 missing",
    ] {
        assert!(page.contains(expected), "{expected}: {page}");
    }
    assert!(!page.contains("null"), "{page}");
    let table = std::fs::read_to_string(file("run.csv")).unwrap();
    assert_eq!(table.lines().count(), 4, "{table}");
    assert!(table.starts_with("round,acked (/s),"), "{table}");

    // Two low-noise variants of the report whose rates differ by a factor of 1,000.
    for (name, factor) in [("a.json", 1_000.0), ("b.json", 1.0)] {
        let mut report = json.clone();
        for (round, rate) in
            report["rounds"].as_array_mut().unwrap().iter_mut().zip([1.0, 1.01, 1.02])
        {
            round["acked_per_s"] = (factor * rate).into();
        }
        std::fs::write(file(name), report.to_string()).unwrap();
    }
    let compare = |words: &str| {
        let line = format!("compare {} {} {words}", file("a.json"), file("b.json"));
        jindou_bench::run(line.split_whitespace().map(OsString::from))
    };
    compare(&format!("--html {}", file("both.html"))).unwrap();
    let page = std::fs::read_to_string(file("both.html")).unwrap();
    assert!(page.contains("-99.9 % worse") && page.contains("b.json sendack"), "{page}");
    assert_eq!(compare("--strict").unwrap_err().to_string(), "regressions: acked");
    std::fs::write(file("b.json"), "no report").unwrap();
    assert!(compare("").unwrap_err().to_string().ends_with("b.json is not a --json report"));
}
