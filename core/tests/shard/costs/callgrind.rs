//! Counts instructions under valgrind, so that results are reproducible across machines.

use std::{fs, path::Path, process::Command};

/// The function to measure, and the marker function that delimits phases.
const STEP: &str = "<jindou_core::shard::Shard>::step";
const PART: &str = "*::costs::trace::counted";
/// The fixed cost charged per C library call, whose real instruction count depends on the library
/// version.
const CALL_COST: u64 = 25;

/// Whether this build and CPU match the baseline. Different code paths run without AVX2 and AES.
pub(super) fn is_supported() -> bool {
    #[cfg(target_arch = "x86_64")]
    let is_known = is_x86_feature_detected!("avx2") && is_x86_feature_detected!("aes");
    #[cfg(not(target_arch = "x86_64"))]
    let is_known = false;
    cfg!(debug_assertions) && is_known
}

/// Runs a test under callgrind and returns the instruction count of each phase.
pub(super) fn count(test: &str, part_count: usize) -> Vec<u64> {
    let is_installed = Command::new("valgrind").arg("--version").output().is_ok();
    assert!(is_installed, "valgrind is missing: run ./test.sh setup");

    let dir = Path::new(env!("CARGO_TARGET_TMPDIR")).join("callgrind");
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(&dir).unwrap();
    let binary = std::env::current_exe().unwrap();
    let mut command = Command::new("valgrind");
    command
        .args(["--tool=callgrind", "--compress-pos=no", "--compress-strings=no"])
        .arg(format!("--callgrind-out-file={}", dir.join("part").display()))
        .args(["--collect-atstart=no".to_owned(), format!("--toggle-collect={STEP}")])
        .args([format!("--zero-before={PART}"), format!("--dump-after={PART}")])
        .arg(&binary)
        .args(["--exact", test]);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    let read = |part| fs::read_to_string(dir.join(format!("part.{part}"))).unwrap();
    (1..=part_count).map(|part| cost(&read(part), &binary)).collect()
}

/// Sums a profile's instructions in the binary itself, plus a fixed cost per library call.
fn cost(profile: &str, binary: &Path) -> u64 {
    let (mut sum, mut is_ours, mut leaves) = (0, false, false);
    let mut lines = profile.lines();
    while let Some(line) = lines.next() {
        if let Some(object) = line.strip_prefix("ob=") {
            is_ours = Path::new(object) == binary;
        } else if line.starts_with("cob=") {
            leaves = true;
        } else if let Some(call) = line.strip_prefix("calls=") {
            let count: u64 = call.split(' ').next().unwrap().parse().unwrap();
            sum += if is_ours && leaves { count * CALL_COST } else { 0 };
            leaves = false;
            // Skip the inclusive cost: the callee has its own lines.
            lines.next();
        } else if is_ours && line.starts_with(|first: char| first.is_ascii_digit()) {
            sum += line.split(' ').nth(1).unwrap().parse::<u64>().unwrap();
        }
    }
    assert!(sum > 0, "{STEP} was not found");
    sum
}
