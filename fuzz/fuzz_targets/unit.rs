//! Fuzzes the parser of the systemd unit and its environment files.
#![no_main]

#[path = "../../src/cli/service/unit.rs"]
mod unit;

use libfuzzer_sys::fuzz_target;

fuzz_target!(|texts: (&str, &str)| {
    let mut unit = unit::Unit::default();
    unit.apply(&format!("[Service]\n{}", texts.0));
    unit.apply_environment("environment", texts.1);
    drop(unit.command());
    // Setting any other variable would panic.
    for (name, value) in &unit.variables {
        assert!(!name.is_empty() && !name.contains(['=', '\0']) && !value.contains('\0'));
    }
});
