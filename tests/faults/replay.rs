//! Rechecks a saved history.

use std::path::Path;

use crate::workload::limits;
use jindou_history::{History, Probe, Served, Violation, check_within, gaps, load, save, summary};

fn recheck(file: &Path) -> Vec<Violation> {
    let history = load(file).unwrap();
    for (fault, gaps) in history.faults.iter().zip(gaps(&history)) {
        println!("{fault:?}: {gaps}");
    }
    check_within(&history, &limits())
}

/// Checks the history in `JINDOU_HISTORY=FILE`, or else that a saved violation is found again.
#[test]
fn saved_history() {
    if let Some(file) = std::env::var_os("JINDOU_HISTORY") {
        let violations = recheck(Path::new(&file));
        assert!(violations.is_empty(), "{}", summary(&violations));
    } else {
        let failing = |at| Probe { node: 1, at, is_healthy: true, served: Served::Nothing };
        let history =
            History { probes: [0, 60_000_000_000].map(failing).into(), ..History::default() };
        let file = tempfile::NamedTempFile::new().unwrap();
        save(&history, file.path()).unwrap();
        assert_eq!(Vec::from_iter(recheck(file.path()).iter().map(|found| found.rule)), ["G20"]);
    }
}
