//! A single node's conversion of the directory that it was started on (docs/migrate/import.md#one-node).
//!
//! Jindou's data directory is [`DIR_NAME`] inside WuKongIM's. A marker in it lists the files that
//! were converted. It is written before any data, and renamed once the result is verified.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, ensure};

pub use crate::{client::LocalApi, rejections::Rejections};
use crate::{
    client::RetryingClient,
    directory::{
        Directories,
        nodes::{DB_DIRS, NAMES, is_data_dir, shard_dirs, topology},
    },
    jindou::Jindou,
    parallel::Workers,
    pass::{Importer, Mode},
    pebble::{check_format, file_names, lock_shared},
    progress::Progress,
};

const DIR_NAME: &str = "jindou-data";
/// A new data directory may have hidden files.
const STARTED: &str = ".converting";
const FINISHED: &str = ".converted";
const REPORT: &str = "conversion.log";
/// The Raft log holds the messages too, until it is trimmed.
const SPACE_FACTOR: u64 = 2;
const WORKER_COUNT: usize = 16;
const RETRY_TIMEOUT: Duration = Duration::from_mins(10);

/// Jindou's data directory for a `dataDir` setting.
pub fn data_dir(configured: &Path) -> PathBuf {
    let nested = configured.join(DIR_NAME);
    let is_nested =
        !configured.join("FORMAT").exists() && (nested.is_dir() || is_data_dir(configured));
    if is_nested { nested } else { configured.to_owned() }
}

/// The result of [`Conversion::run`].
pub struct Outcome {
    /// Whether nothing is missing.
    pub is_complete: bool,
    /// What the default settings reject.
    pub rejections: Rejections,
}

/// A data directory inside one of WuKongIM.
#[derive(Clone)]
pub struct Conversion {
    pub old: PathBuf,
    new: PathBuf,
}

impl Conversion {
    /// Takes the result of [`data_dir`].
    pub fn of(data_dir: &Path) -> Option<Self> {
        let old = data_dir.parent().filter(|_| data_dir.ends_with(DIR_NAME))?;
        let this = Self { old: old.to_owned(), new: data_dir.to_owned() };
        (is_data_dir(old) || this.has(STARTED) || this.has(FINISHED)).then_some(this)
    }

    fn has(&self, name: &str) -> bool {
        self.new.join(name).exists()
    }

    pub fn is_started(&self) -> bool {
        self.has(STARTED)
    }

    pub fn is_finished(&self) -> bool {
        self.has(FINISHED) && !self.is_pending()
    }

    /// Data without a marker was put there by other means, and is never replaced.
    pub fn is_pending(&self) -> bool {
        self.has(STARTED) || !self.has("FORMAT")
    }

    /// WuKongIM's directories that still exist.
    pub fn old_dirs(&self) -> Vec<PathBuf> {
        NAMES.iter().map(|name| self.old.join(name)).filter(|dir| dir.exists()).collect()
    }

    /// Checks that the node may start, without writing. `has_peers`: its settings name other nodes.
    pub fn check(&self, has_peers: bool) -> anyhow::Result<()> {
        let (old, new) = (self.old.display(), self.new.display());
        if !self.is_pending() {
            ensure!(
                !self.is_outdated()?,
                "WuKongIM has run on {old} since its conversion, so {new} is outdated. To convert again and lose what Jindou has stored since, move {new} out of {old}. To lose what WuKongIM has stored instead, run `jindou data delete-wukongim --yes`. If you have run that before, {new} is the only copy of the earlier data, so do not convert again"
            );
            return Ok(());
        }
        ensure!(
            is_data_dir(&self.old),
            "{new} has no finished conversion, and WuKongIM's files are gone; put them back, or delete {new} to start empty"
        );
        let reason = match topology(&self.old)? {
            Some(cluster) if cluster.nodes.len() == 1 && !has_peers => "",
            Some(_) => "a member of a cluster is never converted automatically",
            None => "without a readable cluster/config/remote.json, it may belong to a cluster",
        };
        ensure!(
            reason.is_empty(),
            "{old} holds WuKongIM's data and was left untouched: {reason}. Move it away on every node, start Jindou empty, and run `jindou import --from-dir DIR... --to URL` with the directories of all nodes (docs/migrate/import.md)"
        );
        self.databases()?.iter().try_for_each(|dir| lock_shared(dir).and(check_format(dir)))
    }

    fn databases(&self) -> anyhow::Result<Vec<PathBuf>> {
        let [tables, logs] = DB_DIRS.map(|name| shard_dirs(&self.old.join(name)));
        Ok([tables?, logs?].concat())
    }

    /// Identifies the state of the old files, also in a copy: every start of WuKongIM creates logs.
    fn fingerprint(&self) -> anyhow::Result<String> {
        let mut lines = String::new();
        for dir in self.databases()? {
            for name in file_names(&dir)?.iter().filter(|name| name.ends_with(".log")) {
                let path = dir.join(name);
                lines += &format!(
                    "{} {}\n",
                    path.strip_prefix(&self.old)?.display(),
                    path.metadata()?.len()
                );
            }
        }
        Ok(lines)
    }

    /// Whether WuKongIM has run since the conversion finished. Deleted files do not count.
    pub fn is_outdated(&self) -> anyhow::Result<bool> {
        if !self.has(FINISHED) {
            return Ok(false);
        }
        let converted = fs::read_to_string(self.new.join(FINISHED))?;
        let converted = BTreeSet::from_iter(converted.lines());
        Ok(self.fingerprint()?.lines().any(|line| !converted.contains(line)))
    }

    /// Whether every user may read what the node needs of the old files.
    pub fn is_world_readable(&self) -> bool {
        let mut is_readable = self.old.metadata().is_ok_and(|it| it.mode() & 0o005 == 0o005);
        for name in ["db", "cluster", "conversationv2"] {
            walk(&self.old.join(name), &mut |it| {
                is_readable &= it.mode() & 0o004 != 0 && (it.mode() & 0o001 != 0 || !it.is_dir());
            });
        }
        is_readable
    }

    /// The bytes that the conversion may still write.
    pub fn space_needed(&self) -> u64 {
        let [old, new] = [&self.old.join("db"), &self.new].map(|dir| {
            let mut size = 0_u64;
            walk(dir, &mut |it| size = size.saturating_add(it.len()));
            size
        });
        old.saturating_mul(SPACE_FACTOR).saturating_sub(new)
    }

    /// Call before the storage is opened. Discards an unfinished conversion of other files.
    pub fn begin(&self) -> anyhow::Result<()> {
        let (marker, fingerprint) = (self.new.join(STARTED), self.fingerprint()?);
        if let Ok(started) = fs::read_to_string(&marker) {
            if started == fingerprint {
                return Ok(());
            }
            for name in file_names(&self.new)?.iter().filter(|name| *name != STARTED) {
                let path = self.new.join(name);
                if path.is_dir() { fs::remove_dir_all(path)? } else { fs::remove_file(path)? }
            }
        }
        fs::create_dir_all(&self.new)?;
        let dir = File::open(&self.new)?;
        dir.sync_all()?;
        let mut file = File::create(marker)?;
        file.write_all(fingerprint.as_bytes())?;
        Ok(file.sync_all().and_then(|()| dir.sync_all())?)
    }

    /// Copies and verifies the data, and writes the report, with these warnings about the settings.
    pub fn run(
        &self,
        api: LocalApi,
        warnings: &[&str],
        log: fn(&str, &str),
    ) -> anyhow::Result<Outcome> {
        let workers =
            Workers { count: WORKER_COUNT, progress: Progress { is_brief: false, log: Some(log) } };
        let source = Box::new(Directories::open(std::slice::from_ref(&self.old), &workers)?);
        let target = Jindou::new(RetryingClient::local(api, RETRY_TIMEOUT));
        // Nothing else has written to the target.
        let mut report =
            Importer::new(source, target, workers, true, RETRY_TIMEOUT).pass(Mode::Final)?;
        report.findings.warnings.extend(warnings.iter().map(ToString::to_string));
        let mut file = io::BufWriter::new(File::create(self.report())?);
        report.print_summary(&mut file)?;
        report.print_problems(true, &mut file)?;
        file.flush()?;
        let rejections = report.rejections;
        Ok(Outcome { is_complete: report.into_result().is_ok(), rejections })
    }

    pub fn report(&self) -> PathBuf {
        self.new.join(REPORT)
    }

    /// Durably ends the conversion. Call it before the node serves.
    pub fn finish(&self) -> io::Result<()> {
        fs::rename(self.new.join(STARTED), self.new.join(FINISHED))?;
        File::open(&self.new)?.sync_all()
    }

    pub fn delete_old_files(&self) -> anyhow::Result<()> {
        let locks = self.databases()?.into_iter().map(|dir| lock_shared(&dir));
        let _locks: Vec<_> = locks.collect::<anyhow::Result<_>>()?;
        for dir in self.old_dirs() {
            fs::remove_dir_all(&dir).with_context(|| format!("cannot delete {}", dir.display()))?;
        }
        Ok(())
    }
}

/// Visits a tree. It follows a link only at its root.
fn walk(path: &Path, visit: &mut dyn FnMut(&fs::Metadata)) {
    path.metadata().iter().for_each(&mut *visit);
    for entry in fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| !kind.is_symlink()) {
            walk(&entry.path(), visit);
        }
    }
}
