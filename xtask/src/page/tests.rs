#![expect(clippy::unwrap_used, clippy::panic, reason = "tests")]

use serde_json::{Value, json};

use super::{
    Output, PUBLISHED, chart, number, outputs, read,
    results::Results,
    search::{Progress, Search},
    template::render,
};

const RUNS_MAX: usize = 20;

fn results(runs: &[Value]) -> Results {
    let servers = [("Jindou", "subject"), ("Old", "build"), ("A<B", "peer"), ("Absent", "peer")];
    let json = json!({
        "about": { "date": "2026-01-02" },
        "search": {
            "workload": "capacity", "limit_ms": 50, "first_rate": 400, "lowest_rate": 100,
            "precision": 1.15, "rounds": 3, "runs_max": RUNS_MAX,
        },
        "servers": servers.map(|(name, role)| json!({ "name": name, "role": role })),
        "runs": runs,
    });
    serde_json::from_value(json).unwrap()
}

/// One run of the workload `w` per value.
fn rounds(server: &str, figure: &str, values: &[f64]) -> Vec<Value> {
    let run = |value| json!({ "workload": "w", "server": server, "failures": [], figure: value });
    values.iter().map(run).collect()
}

/// Completes a search. `measure` maps a rate and the number of earlier runs to p99 and failed sends.
fn search(server: &str, measure: impl Fn(f64, usize) -> (f64, u64)) -> (Progress, Vec<Value>) {
    let mut runs = Vec::new();
    while runs.len() < 100 {
        let progress = Search::new(&results(&runs), server).progress();
        let Progress::Measure(rate) = progress else { return (progress, runs) };
        let (p99, failed) = measure(rate, runs.len());
        runs.push(json!({
            "workload": "capacity", "server": server, "failures": [],
            "rate": rate, "slower_p99_ms": p99, "failed": failed,
        }));
    }
    panic!("the search does not end");
}

fn slow_above(knee: f64) -> impl Fn(f64, usize) -> (f64, u64) {
    move |rate, _| (if rate <= knee { 10.0 } else { 200.0 }, 0)
}

#[test]
fn search_ends_with_three_runs_just_below_the_knee() {
    for knee in [100.0, 130.0, 400.0, 3_000.0, 17_000.0] {
        let (Progress::Highest(rate), runs) = search("Jindou", slow_above(knee)) else { panic!() };
        assert!(rate <= knee && knee < rate * 1.15, "{rate} for {knee}");
        assert_eq!(Search::new(&results(&runs), "Jindou").final_runs().len(), 3);
    }
}

#[test]
fn single_run_does_not_decide_a_rate() {
    let expected = search("Jindou", slow_above(3_000.0)).0;
    let unlucky = |rate, run| if run == 1 { (200.0, 0) } else { slow_above(3_000.0)(rate, run) };
    assert_eq!(search("Jindou", unlucky).0, expected);
    // The fourth run is the first at 3,200.
    let lucky = |rate, run| if run == 3 { (10.0, 0) } else { slow_above(3_000.0)(rate, run) };
    let (Progress::Highest(rate), _) = search("Jindou", lucky) else { panic!() };
    assert!(rate <= 3_000.0, "{rate}");
}

#[test]
fn one_failed_send_misses_a_rate() {
    assert_eq!(search("Jindou", |_, _| (1.0, 1)).0, Progress::Never(100.0));
}

#[test]
fn search_has_a_run_limit() {
    assert_eq!(search("Jindou", slow_above(f64::MAX)).1.len(), RUNS_MAX + 2);
}

#[test]
fn search_results_are_shown_and_charted() {
    let own = search("Jindou", slow_above(800.0)).1;
    let unfinished = search("Old", slow_above(800.0)).1.into_iter().take(2).collect();
    let results = results(&[own, unfinished, search("A<B", slow_above(0.0)).1].concat());
    let template =
        "{{table T\ncapacity rate highest | Rate\ncapacity slower_p99_ms context | p99\n}}";
    assert_eq!(
        render(template, &results).unwrap(),
        "| T | Jindou | Old | A<B |\n|---|---|---|---|\n\
         | Rate | **800** | search unfinished | none; lowest tried: 100 |\n| p99 | 10 | – | 200 |"
    );
    let svg = chart::render(&results);
    assert_eq!(svg.matches("<polyline").count(), 3, "{svg}");
    assert!(svg.contains(">A&lt;B<") && !svg.contains("Absent"), "{svg}");
    // The peer's lowest rate is on the left edge, and missed.
    assert!(svg.contains("<circle cx='70.0' cy='114.7' r='3.5' fill='white'"), "{svg}");
    assert!(!chart::render(&self::results(&[])).contains("NaN"));
}

#[test]
fn table_has_medians_ranges_ratios_and_failures() {
    let failed = |text| json!({ "workload": "w", "server": "A<B", "failures": [text] });
    let runs = [
        rounds("Jindou", "us", &[400.0, 390.0, 1_234.0]),
        rounds("A<B", "us", &[1_000.0]),
        vec![failed("1,200 messages were lost"), failed("3 messages were lost")],
    ];
    let template = "{{about date}}\n{{table T\nw us range | CPU\nw us ratio | Ratio\n}}\n\
                    {{table U\nother us median | CPU\n}}";
    assert_eq!(
        render(template, &results(&runs.concat())).unwrap(),
        "2026-01-02\n| T | Jindou | A<B |\n|---|---|---|\n| CPU | 400 (390–1,230) | 1,000 |\n\
         | Ratio | 1 × | 2.5 × |\n\n- A<B, 2 of 3 runs: messages were lost.\n\
         U: not measured."
    );
}

#[test]
fn grid_has_a_column_per_figure_and_server() {
    let template = "{{comment Hidden}}\n{{not-ahead}}\n\
                    {{grid T\nus median | CPU, µs\nms median | p50\nw | W\nother | Other\n}}";
    let own = [rounds("Jindou", "us", &[4.0]), rounds("Jindou", "ms", &[5.0])].concat();
    assert_eq!(
        render(template, &results(&own)).unwrap(),
        "| T | CPU, µs | p50 |\n|---|---|---|\n| W | 4 | 5 |\n| Other | – | – |"
    );
    assert_eq!(
        render(template, &results(&[own, rounds("A<B", "us", &[3.0])].concat())).unwrap(),
        "- **T, behind A<B.** W: CPU.\n\
         | T | Jindou<br>CPU, µs | A<B<br>CPU, µs | Jindou<br>p50 | A<B<br>p50 |\n\
         |---|---|---|---|---|\n| W | 4 | 3 | 5 | – |\n| Other | – | – | – | – |"
    );
}

#[test]
fn notes_do_not_quote_responses() {
    let failures =
        ["jindou: POST /channel returned 400: {}", "2 users missed messages: status 500"];
    let runs = failures.map(|text| json!({ "workload": "w", "server": "A<B", "failures": [text] }));
    let page = render("{{table T\nw us median | CPU\n}}", &results(&runs)).unwrap();
    let note = "- A<B, 2 of 2 runs: aborted by an error; users missed messages.";
    assert!(page.ends_with(note), "{page}");
}

#[test]
fn failed_sends_are_noted_unless_a_row_shows_them() {
    let results = results(&rounds("Jindou", "failed", &[0.0, 2.0, 5.0]));
    let page = |template| render(template, &results).unwrap();
    assert!(
        page("{{table T\nw us median | CPU\n}}")
            .ends_with("- Jindou: 7 sends were rejected or not acknowledged in 3 runs.")
    );
    assert!(page("{{table T\nw failed median | Failed\n}}").ends_with("| Failed | 2 |"));
}

#[test]
fn not_ahead_follows_the_data() {
    let list = |figure: &str, server: &str, values: &[f64]| {
        let runs = [rounds("Jindou", figure, &[4.0, 5.0, 6.0]), rounds(server, figure, values)];
        let template = "{{not-ahead}}\n{{table T\nw F median | Row\nw F context | Other\n}}";
        let page = render(&template.replace('F', figure), &results(&runs.concat())).unwrap();
        page.split_once('|').unwrap().0.to_owned()
    };
    let none = "";
    assert_eq!(list("us", "A<B", &[7.0, 9.0]), none);
    assert_eq!(list("us", "A<B", &[6.0, 8.0]), "- **T, level with A<B.** Row.\n");
    assert_eq!(list("us", "A<B", &[1.0, 3.0]), "- **T, behind A<B.** Row.\n");
    assert_eq!(list("per_s", "A<B", &[1.0, 3.0]), none);
    assert_eq!(list("per_s", "A<B", &[7.0, 9.0]), "- **T, behind A<B.** Row.\n");
    // Of another build, only a regression is listed.
    assert_eq!(list("us", "Old", &[6.0, 8.0]), none);
    assert_eq!(list("us", "Old", &[1.0, 3.0]), "- **T, behind Old.** Row.\n");
}

#[test]
fn missed_promise_is_listed() {
    let template = "{{promise w percent 90 Goodput, %}}\n{{not-ahead}}";
    let page = |values| render(template, &results(&rounds("Jindou", "percent", values))).unwrap();
    assert_eq!(page(&[80.0, 88.0, 99.0]), "- Goodput, %: 88, below 90.\n");
    assert_eq!(page(&[80.0, 90.0, 99.0]), "");
}

#[test]
fn template_errors_are_reported() {
    for template in [
        "{{about",
        "{{about x}}",
        "{{x}}",
        "{{table T\nw us x | L}}",
        "{{promise w}}",
        "{{grid T\nw | L}}",
    ] {
        assert!(render(template, &results(&[])).is_err(), "{template}");
    }
}

#[test]
fn numbers_have_three_digits() {
    let numbers = [0.0, 0.456, 2.5, 10.0, 12.34, 99.99, 100.0, 999.6, 19_649.0].map(number);
    assert_eq!(numbers, ["0", "0.46", "2.5", "10", "12.3", "100", "100", "1,000", "19,600"]);
}

#[test]
fn published_page_matches_its_results_and_template() {
    let root = crate::tidy::root();
    let dir = root.join(PUBLISHED);
    for Output { name, text } in outputs(&root, &dir).unwrap() {
        let is_current = read(&dir.join(name)).unwrap() == text;
        assert!(is_current, "docs/{name} is stale; run `cargo xtask page render`");
    }
}
