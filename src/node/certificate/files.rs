//! A set of PEM files that are loaded together.

use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use jindou_integrations::file_stamp::FileStamp;
use jindou_net::{PemFile, TlsError};

pub(super) struct Files<const N: usize> {
    /// The configuration section.
    section: &'static str,
    /// Each file's name in errors, and its path.
    paths: [(String, PathBuf); N],
    /// The versions last read.
    stamps: [Option<FileStamp>; N],
    /// Why the last reload failed.
    error: Option<String>,
}

impl<const N: usize> Files<N> {
    pub(super) fn new(section: &'static str, paths: [(&str, &Path); N]) -> Self {
        let paths = paths
            .map(|(key, path)| (format!("{section}.{key} {}", path.display()), path.to_owned()));
        Self { section, paths, stamps: [None; N], error: None }
    }

    pub(super) fn load<T>(
        &mut self,
        parse: impl FnOnce([PemFile<'_>; N]) -> Result<T, TlsError>,
    ) -> anyhow::Result<T> {
        // Taken first, so that a change during the read causes another reload.
        self.stamps = self.current_stamps();
        let mut files = self.paths.each_ref().map(|(name, path)| (name, path, Vec::new()));
        for (name, path, bytes) in &mut files {
            *bytes = fs::read(path).with_context(|| format!("cannot read {name}"))?;
        }
        Ok(parse(files.each_ref().map(|(name, _, bytes)| PemFile { name, bytes }))?)
    }

    /// Reloads on request or after a change, and returns whether the files are in use. Failures
    /// are retried, because an unchanged file can become valid or readable.
    pub(super) fn reload(
        &mut self,
        is_requested: bool,
        replace: impl FnOnce([PemFile<'_>; N]) -> Result<(), TlsError>,
    ) -> bool {
        let is_new = is_requested || self.current_stamps() != self.stamps;
        if is_new || self.error.is_some() {
            let error = self.load(replace).err().map(|error| format!("{error:#}"));
            let setting = self.section;
            if error.is_none() {
                tracing::info!(setting, "certificate reloaded");
            } else if is_new || error != self.error {
                tracing::error!(
                    setting,
                    error,
                    "certificate reload failed; keeping previous certificate"
                );
            }
            self.error = error;
        }
        self.error.is_none()
    }

    fn current_stamps(&self) -> [Option<FileStamp>; N] {
        self.paths.each_ref().map(|(_, path)| FileStamp::of(path))
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn names_invalid_files_and_retries_failed_reload() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ca.crt");
        let name = format!("cluster.tls.caFile {}", path.display());
        let mut files = Files::new("cluster.tls", [("caFile", &path)]);
        assert_eq!(files.load(|_| Ok(())).unwrap_err().to_string(), format!("cannot read {name}"));
        fs::write(&path, "hello").unwrap();
        assert!(!files.reload(false, |[ca]| ca.certificates().map(drop)));
        assert_eq!(files.error, Some(format!("{name} contains no certificate in PEM format")));
        assert!(files.reload(false, |_| Ok(())));
        assert!(files.reload(false, |_| panic!("nothing changed")));
    }
}
