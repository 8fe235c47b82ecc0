//! Log files: one per severity, rotated at 500 MB. The three newest backups of each are kept for 28
//! days (docs/operate/configuration.md#logging).

use std::{
    fs::{self, File, OpenOptions},
    io::{self, Write},
    os::unix::fs::{MetadataExt as _, OpenOptionsExt as _},
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use super::{
    json::{now, rfc3339},
    queue::Sink,
};
use crate::time_zone;

/// The files without their extension, in the order of [`Destination`].
pub(crate) const FILE_NAMES: [&str; 6] = ["info", "warn", "error", "panic", "focus", "trace"];
const SIZE_MAX: u64 = 500_000_000;
const BACKUPS_MAX: usize = 3;
const AGE_MAX: Duration = Duration::from_secs(28 * 86_400);

/// The file that a line is written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Destination {
    /// info.log: debug lines too.
    Info,
    /// warn.log.
    Warn,
    /// error.log.
    Error,
    /// panic.log, with backtraces.
    Panic,
    /// focus.log: key operational events.
    Focus,
    /// trace.log: message traces, if enabled.
    Trace,
}

/// The log files in a directory.
pub(super) struct Files {
    files: [RotatingFile; 6],
}

impl Files {
    /// Opens or creates the files and removes expired backups.
    pub(super) fn open(dir: &Path) -> io::Result<Self> {
        fs::create_dir_all(dir)?;
        let [info, warn, error, panic, focus, trace] =
            FILE_NAMES.map(|name| RotatingFile::open(dir, name, SIZE_MAX));
        Ok(Self { files: [info?, warn?, error?, panic?, focus?, trace?] })
    }
}

impl Sink for Files {
    fn write(&mut self, place: Destination, lines: &[u8]) -> io::Result<()> {
        let [info, warn, error, panic, focus, trace] = &mut self.files;
        let file = match place {
            Destination::Info => info,
            Destination::Warn => warn,
            Destination::Error => error,
            Destination::Panic => panic,
            Destination::Focus => focus,
            Destination::Trace => trace,
        };
        let path = path(&file.dir, file.name);
        file.write(lines, now())
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }
}

/// A log file with size-based rotation.
struct RotatingFile {
    dir: PathBuf,
    name: &'static str,
    size_max: u64,
    file: File,
    /// Device and inode, to detect that the file was replaced.
    id: (u64, u64),
    size: u64,
}

impl RotatingFile {
    fn open(dir: &Path, name: &'static str, size_max: u64) -> io::Result<Self> {
        let (file, id, size) = append(&path(dir, name))?;
        let rotating = Self { dir: dir.to_owned(), name, size_max, file, id, size };
        rotating.prune_backups()?;
        Ok(rotating)
    }

    /// Reopens the file for appending, creating it if necessary.
    fn reopen(&mut self) -> io::Result<()> {
        (self.file, self.id, self.size) = append(&path(&self.dir, self.name))?;
        Ok(())
    }

    fn write(&mut self, lines: &[u8], since_epoch: Duration) -> io::Result<()> {
        match fs::metadata(path(&self.dir, self.name)) {
            // The file may have been truncated, as by logrotate's `copytruncate`.
            Ok(metadata) if (metadata.dev(), metadata.ino()) == self.id => {
                self.size = metadata.len()
            }
            // The file or its directory was moved or removed.
            _ => {
                fs::create_dir_all(&self.dir)?;
                self.reopen()?;
            }
        }
        let size = lines.len() as u64;
        if self.size > 0 && self.size + size > self.size_max {
            self.rotate(since_epoch)?;
        }
        self.file.write_all(lines)
    }

    fn rotate(&mut self, since_epoch: Duration) -> io::Result<()> {
        let time = rfc3339(&time_zone::utc(since_epoch)).replace(':', "-");
        let time = time.get(..23).unwrap_or(&time);
        let backup = self.dir.join(format!("{}-{time}.log", self.name));
        match fs::rename(path(&self.dir, self.name), backup) {
            // In a shared directory such as /var/log, the node may own only its files.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                return self.file.set_len(0);
            }
            renamed => renamed?,
        }
        self.reopen()?;
        self.prune_backups()
    }

    /// Removes backups beyond the count or age limit.
    fn prune_backups(&self) -> io::Result<()> {
        let mut old = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            let entry = entry?;
            let is_old = entry.file_name().to_str().is_some_and(|name| self.is_backup(name));
            if is_old {
                old.push((entry.file_name(), entry.metadata()?.modified()?));
            }
        }
        // The names sort by timestamp.
        old.sort_unstable_by(|a, b| b.0.cmp(&a.0));
        let now = SystemTime::now();
        for (place, (name, modified)) in old.iter().enumerate() {
            let age = now.duration_since(*modified).unwrap_or_default();
            if place >= BACKUPS_MAX || age > AGE_MAX {
                fs::remove_file(self.dir.join(name))?;
            }
        }
        Ok(())
    }

    /// Whether a name is `{name}-{time}.log`, as written by us or by v2.2.5.
    fn is_backup(&self, name: &str) -> bool {
        name.strip_prefix(self.name)
            .and_then(|rest| rest.strip_prefix('-')?.strip_suffix(".log"))
            .is_some_and(|time| time.starts_with(|c: char| c.is_ascii_digit()))
    }
}

fn path(dir: &Path, name: &str) -> PathBuf {
    dir.join(format!("{name}.log"))
}

/// Opens a file for appending and returns it with its device, inode and size.
fn append(path: &Path) -> io::Result<(File, (u64, u64), u64)> {
    let file = OpenOptions::new().append(true).create(true).mode(0o640).open(path)?;
    let metadata = file.metadata()?;
    Ok((file, (metadata.dev(), metadata.ino()), metadata.len()))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    fn names(dir: &Path) -> Vec<String> {
        let names = fs::read_dir(dir).unwrap();
        let mut names: Vec<_> =
            names.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
        names.sort();
        names
    }

    #[test]
    fn rotation_keeps_three_backups() {
        let dir = tempfile::tempdir().unwrap();
        let unrelated = dir.path().join("warn-notes.log");
        fs::write(&unrelated, "not ours").unwrap();
        let mut file = RotatingFile::open(dir.path(), "warn", 10).unwrap();
        for second in 0..6 {
            file.write(b"12345678\n", Duration::from_secs(1_776_841_500 + second)).unwrap();
        }
        assert_eq!(
            names(dir.path()),
            [
                "warn-2026-04-22T07-05-03.000.log",
                "warn-2026-04-22T07-05-04.000.log",
                "warn-2026-04-22T07-05-05.000.log",
                "warn-notes.log",
                "warn.log"
            ]
        );
        assert_eq!(fs::read(dir.path().join("warn.log")).unwrap(), b"12345678\n");
        // An existing file is appended to.
        let mut file = RotatingFile::open(dir.path(), "warn", 30).unwrap();
        file.write(b"more\n", Duration::ZERO).unwrap();
        assert_eq!(fs::read(dir.path().join("warn.log")).unwrap(), b"12345678\nmore\n");
    }

    #[test]
    fn full_file_in_a_read_only_directory_is_emptied() {
        use std::os::unix::fs::PermissionsExt as _;

        let dir = tempfile::tempdir().unwrap();
        let set_mode = |mode| fs::set_permissions(&dir, fs::Permissions::from_mode(mode)).unwrap();
        let mut file = RotatingFile::open(dir.path(), "info", 10).unwrap();
        file.write(b"1234567\n", Duration::ZERO).unwrap();
        set_mode(0o555);
        // Root ignores the mode. This affects only the test's thread.
        let user = nix::unistd::setfsuid(65_534.into());
        let written = file.write(b"2234567\n", Duration::ZERO);
        nix::unistd::setfsuid(user);
        set_mode(0o755);
        written.unwrap();
        assert_eq!(fs::read(dir.path().join("info.log")).unwrap(), b"2234567\n");
    }

    #[test]
    fn moved_or_removed_file_is_recreated() {
        let dir = tempfile::tempdir().unwrap();
        let logs = dir.path().join("logs");
        fs::create_dir(&logs).unwrap();
        let mut file = RotatingFile::open(&logs, "info", 10).unwrap();
        file.write(b"1234567\n", Duration::ZERO).unwrap();
        fs::rename(logs.join("info.log"), logs.join("info.log.1")).unwrap();
        file.write(b"2234567\n", Duration::ZERO).unwrap();
        assert_eq!(fs::read(logs.join("info.log.1")).unwrap(), b"1234567\n");
        assert_eq!(fs::read(logs.join("info.log")).unwrap(), b"2234567\n");
        // It was due for rotation.
        fs::remove_file(logs.join("info.log")).unwrap();
        file.write(b"3234567\n", Duration::ZERO).unwrap();
        assert_eq!(fs::read(logs.join("info.log")).unwrap(), b"3234567\n");
        fs::remove_dir_all(&logs).unwrap();
        file.write(b"4234567\n", Duration::ZERO).unwrap();
        assert_eq!(fs::read(logs.join("info.log")).unwrap(), b"4234567\n");
    }

    #[test]
    fn truncation_resets_size() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = RotatingFile::open(dir.path(), "info", 10).unwrap();
        file.write(b"1234567\n", Duration::ZERO).unwrap();
        fs::write(dir.path().join("info.log"), "").unwrap();
        file.write(b"2234567\n", Duration::ZERO).unwrap();
        assert_eq!(names(dir.path()), ["info.log"]);
    }

    #[test]
    fn write_error_includes_path() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = Files::open(dir.path()).unwrap();
        fs::remove_file(dir.path().join("info.log")).unwrap();
        fs::create_dir(dir.path().join("info.log")).unwrap();
        let error = files.write(Destination::Info, b"line\n").unwrap_err().to_string();
        assert!(error.contains("info.log: Is a directory"), "{error}");
    }

    #[test]
    fn expired_backups_are_removed_on_open() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().join("info-2020-01-01T00-00-00.000.log");
        let young = dir.path().join("info-2020-01-02T00-00-00.000.log");
        for (path, age) in [(&old, AGE_MAX + Duration::from_secs(9)), (&young, Duration::ZERO)] {
            File::create(path).unwrap().set_modified(SystemTime::now() - age).unwrap();
        }
        drop(Files::open(dir.path()).unwrap());
        assert!(!old.exists() && young.exists());
    }

    #[test]
    fn each_severity_has_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut files = Files::open(&dir.path().join("a/b")).unwrap();
        let all = [
            (Destination::Info, "info"),
            (Destination::Warn, "warn"),
            (Destination::Error, "error"),
            (Destination::Panic, "panic"),
            (Destination::Focus, "focus"),
            (Destination::Trace, "trace"),
        ];
        for (place, name) in all {
            files.write(place, name.as_bytes()).unwrap();
        }
        for (_, name) in all {
            let path = dir.path().join("a/b").join(format!("{name}.log"));
            assert_eq!(fs::read_to_string(path).unwrap(), name);
        }
    }
}
