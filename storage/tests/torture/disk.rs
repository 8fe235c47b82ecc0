//! The disk fault injected into one run.

use std::{
    path::Path,
    process::{Command, Stdio},
    sync::LazyLock,
};

use crate::rng::Rng;

#[derive(Clone, Copy)]
pub(crate) enum Disk {
    Healthy,
    /// A file size limit in 512-byte blocks. Journals grow slightly beyond 64 MB.
    FileSizeLimit(u64),
    /// Added fsync latency in µs.
    Slow(u64),
    /// Bytes until the disk is full.
    Full(u64),
    /// The process is killed at this fsync. The earlier ones are skipped, which a kill cannot reveal.
    KillAtSync(u64),
}

impl Disk {
    pub(crate) fn choose(rng: &mut Rng) -> Self {
        match rng.below(8) {
            0 => Self::FileSizeLimit(135_000),
            1 => Self::Slow(rng.below(20_000)),
            2 => Self::Full(rng.below(300 << 20)),
            _ => Self::Healthy,
        }
    }

    /// Whether the fault may make the child exit.
    pub(crate) fn may_fail(self) -> bool {
        matches!(self, Self::FileSizeLimit(_) | Self::Full(_))
    }

    /// A command that runs a binary with this fault.
    pub(crate) fn command(self, binary: &Path) -> Command {
        let mut command = Command::new("sh");
        let limit = match self {
            Self::FileSizeLimit(size) => format!("ulimit -f {size};"),
            Self::Healthy | Self::Slow(_) | Self::Full(_) | Self::KillAtSync(_) => String::new(),
        };
        command.args(["-c", &format!("trap '' XFSZ; {limit} exec \"$0\" \"$@\"")]).arg(binary);
        match self {
            Self::Slow(delay) => command.env("JINDOU_DISK_DELAY", delay.to_string()),
            Self::Full(size) => command.env("JINDOU_DISK_FREE", size.to_string()),
            Self::KillAtSync(number) => command.env("JINDOU_DISK_KILL", number.to_string()),
            Self::Healthy | Self::FileSizeLimit(_) => return command,
        };
        command.env("LD_PRELOAD", &*LIBRARY);
        command
    }
}

/// `disk.c`, compiled.
static LIBRARY: LazyLock<String> = LazyLock::new(|| {
    let source = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/torture/disk.c");
    let library = concat!(env!("CARGO_TARGET_TMPDIR"), "/torture-disk.so");
    let mut compile = Command::new("cc");
    compile.args([
        "-std=gnu23",
        "-O2",
        "-Wall",
        "-Wextra",
        "-Werror",
        "-shared",
        "-fPIC",
        "-o",
        library,
        source,
    ]);
    assert!(compile.stdin(Stdio::null()).status().is_ok_and(|done| done.success()), "{source}");
    library.to_owned()
});
