//! Rechecks a saved history.

use std::path::Path;

use crate::workload::limits;
use jindou_history::{check_within, gaps, load, summary};

/// Checks the history in `JINDOU_HISTORY=FILE`.
#[test]
fn saved_history() {
    let Some(file) = std::env::var_os("JINDOU_HISTORY") else {
        return;
    };
    let history = load(Path::new(&file)).unwrap();
    for (fault, gaps) in history.faults.iter().zip(gaps(&history)) {
        println!("{fault:?}: {gaps}");
    }
    let violations = check_within(&history, &limits());
    assert!(violations.is_empty(), "{}", summary(&violations));
}
