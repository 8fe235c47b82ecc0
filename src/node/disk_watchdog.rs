//! Reports a disk that has stopped completing writes (docs/operate/health.md#stalled-disks).

use std::{
    fs::File, io, os::unix::fs::FileExt as _, path::Path, sync::Arc, thread, time::Duration,
};

use jindou_storage::disk::stall::{self, Detector, InFlight};

use super::health::NodeHealth;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// An idle node writes this file, so that it notices a stall before its users do.
const PROBE_FILE: &str = ".probe";
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// Starts the probe and the watchdog. Both run until the process exits.
pub(super) fn start(data_dir: &Path, health: Arc<NodeHealth>) -> io::Result<()> {
    let path = data_dir.join(PROBE_FILE);
    thread::Builder::new().name("disk-probe".into()).spawn(move || {
        let mut has_failed = false;
        loop {
            thread::sleep(PROBE_INTERVAL);
            let result = probe(&path);
            if let (Err(error), false) = (&result, has_failed) {
                tracing::warn!(path = %path.display(), %error, "disk probe failed");
            }
            has_failed = result.is_err();
        }
    })?;
    let path = data_dir.display().to_string();
    thread::Builder::new().name("disk-watchdog".into()).spawn(move || {
        let mut detector = Detector::default();
        loop {
            thread::sleep(SAMPLE_INTERVAL);
            let is_stalled = detector.is_stalled(stall::sample());
            match (health.set_disk_stalled(is_stalled), is_stalled) {
                (false, true) => tracing::error!(
                    path,
                    "disk stalled; this node stops serving until writes complete"
                ),
                (true, false) => tracing::warn!(path, "disk recovered"),
                _ => {}
            }
        }
    })?;
    Ok(())
}

fn probe(path: &Path) -> io::Result<()> {
    let _in_flight = InFlight::begin();
    let file = File::options().create(true).write(true).truncate(false).open(path)?;
    file.write_all_at(&[0], 0)?;
    file.sync_data()
}
