//! Instruction-count regression test for a typical workload. `counts.txt` holds the baseline of
//! each phase. Improvements must be recorded too, or they could be lost unnoticed.

mod callgrind;
mod trace;

use std::{env, fmt::Write, fs};

const COUNTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/shard/costs/counts.txt");
/// The tolerated change per phase, in percent.
const CHANGE_MAX: u64 = 5;

/// The workload measured by [`instruction_counts_match_baseline`].
#[test]
fn typical_workload() {
    trace::run();
}

#[test]
fn instruction_counts_match_baseline() {
    assert!(
        callgrind::is_supported(),
        "the baseline requires a debug build and an x86-64 CPU with AVX2 and AES; \
         elsewhere, pass `--skip instruction_counts_match_baseline`"
    );
    let known = fs::read_to_string(COUNTS).unwrap();
    let counts = callgrind::count("costs::typical_workload", trace::PARTS.len());
    let (mut all, mut changed) = (String::new(), String::new());
    for (part, now) in trace::PARTS.iter().zip(counts) {
        writeln!(all, "{part}: {now}").unwrap();
        let before = known.lines().find_map(|line| line.strip_prefix(part)?.strip_prefix(": "));
        let before: u64 = before.map_or(0, |count| count.parse().unwrap());
        if now.abs_diff(before) * 100 > before * CHANGE_MAX {
            let direction = if now > before { "regressed" } else { "improved" };
            writeln!(changed, "{part}: {direction}, {now} instructions instead of {before}")
                .unwrap();
        }
    }
    if env::var_os("JINDOU_COUNTS").is_some() {
        return write_baseline(&all);
    }
    assert!(
        changed.is_empty(),
        "instruction counts changed by over {CHANGE_MAX}%:\n{changed}If intended, update the baseline:\n\
         JINDOU_COUNTS=write cargo test --workspace --test shard costs"
    );
}

#[expect(clippy::disallowed_methods, reason = "the baseline is stored in the repository")]
fn write_baseline(counts: &str) {
    fs::write(COUNTS, counts).unwrap();
}
