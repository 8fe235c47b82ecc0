//! Debian packages that tests need.

use std::{
    process::Command,
    sync::{Mutex, PoisonError},
    thread,
    time::{Duration, Instant},
};

/// How long a fresh machine's automatic updates may hold apt's locks.
const APT_LOCK_TIMEOUT: Duration = Duration::from_secs(600);

/// Installs Debian packages, where that is possible. One installation at a time.
pub(crate) fn apt_install(packages: &[&str]) -> bool {
    static ONE: Mutex<()> = Mutex::new(());
    let _one = ONE.lock().unwrap_or_else(PoisonError::into_inner);
    let begin = Instant::now();
    let apt = |args: &[&str]| loop {
        let mut command = Command::new("apt-get");
        command.args(args).env("DEBIAN_FRONTEND", "noninteractive");
        let Ok(output) = command.output() else { return false };
        let stderr = String::from_utf8_lossy(&output.stderr);
        let is_locked = stderr.contains("Could not get lock") && begin.elapsed() < APT_LOCK_TIMEOUT;
        if output.status.success() || !is_locked {
            eprint!("{stderr}");
            return output.status.success();
        }
        thread::sleep(Duration::from_secs(1));
    };
    let install = [&["install", "-y", "-q", "--no-install-recommends"], packages].concat();
    apt(&["update", "-q"]) && apt(&install)
}
