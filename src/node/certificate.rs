//! The TLS certificate for client connections. It is loaded at startup and reloaded on SIGHUP or a
//! file change, so renewal needs no restart.

use std::{
    fs, io,
    os::unix::fs::MetadataExt as _,
    path::Path,
    thread,
    time::{Duration, SystemTime},
};

use anyhow::Context as _;
use flume::RecvTimeoutError;
use jindou_net::{ClientTls, PemFile};

use crate::config::Certificate;

/// Interval between checks for changed files.
pub(super) const LOOK_INTERVAL: Duration = Duration::from_secs(30);

/// The display names and contents of the PEM files.
struct Texts {
    chain: (String, Vec<u8>),
    key: (String, Vec<u8>),
}

impl Texts {
    fn read(files: &Certificate) -> anyhow::Result<Self> {
        let read = |key: &'static str, path: &Path| {
            let name = format!("wssConfig.{key} {}", path.display());
            let bytes = fs::read(path).with_context(|| format!("cannot read {name}"))?;
            anyhow::Ok((name, bytes))
        };
        Ok(Self { chain: read("certFile", &files.cert)?, key: read("keyFile", &files.key)? })
    }

    fn chain(&self) -> PemFile<'_> {
        PemFile { name: &self.chain.0, bytes: &self.chain.1 }
    }

    fn key(&self) -> PemFile<'_> {
        PemFile { name: &self.key.0, bytes: &self.key.1 }
    }
}

/// Loads the certificate and key.
///
/// # Errors
/// A file is unreadable or invalid; the error names it.
pub(super) fn read(files: &Certificate) -> anyhow::Result<ClientTls> {
    let texts = Texts::read(files)?;
    Ok(ClientTls::new(texts.chain(), texts.key())?)
}

/// Reloads the certificate when its files change or the returned channel is signalled. A failed
/// reload is logged and keeps the previous certificate.
pub(super) fn watch(files: Certificate, tls: ClientTls) -> io::Result<flume::Sender<()>> {
    let (sender, told) = flume::unbounded();
    thread::Builder::new().name("certificate".into()).spawn(move || {
        let mut seen = stamps(&files);
        loop {
            let is_told = match told.recv_timeout(LOOK_INTERVAL) {
                Ok(()) => true,
                Err(RecvTimeoutError::Timeout) => false,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let now = stamps(&files);
            // A half-replaced pair is retried when the second file changes.
            if is_told || now != seen {
                seen = now;
                match replace(&files, &tls) {
                    Ok(()) => tracing::info!("certificate reloaded"),
                    Err(error) => {
                        tracing::error!(error = %format_args!("{error:#}"), "certificate reload failed; keeping previous certificate");
                    }
                }
            }
        }
    })?;
    Ok(sender)
}

fn replace(files: &Certificate, tls: &ClientTls) -> anyhow::Result<()> {
    let texts = Texts::read(files)?;
    Ok(tls.replace(texts.chain(), texts.key())?)
}

/// Inode, size and modification time, for detecting changes; `None`: the file is missing.
pub(super) type Stamp = Option<(u64, u64, Option<SystemTime>)>;

pub(super) fn stamp(path: &Path) -> Stamp {
    let meta = fs::metadata(path).ok()?;
    Some((meta.ino(), meta.len(), meta.modified().ok()))
}

fn stamps(files: &Certificate) -> [Stamp; 2] {
    [&files.cert, &files.key].map(|path| stamp(path))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn a_file_that_is_of_no_use_is_named_and_a_change_is_seen() {
        let folder = tempfile::tempdir().unwrap();
        let [cert, key] = ["a.crt", "a.key"].map(|name| folder.path().join(name));
        let files = Certificate { cert: cert.clone(), key: key.clone() };
        let error = |files| format!("{:#}", read(files).err().unwrap());
        assert!(error(&files).starts_with("cannot read wssConfig.certFile "), "{}", error(&files));
        let before = stamps(&files);
        fs::write(&cert, "hello").unwrap();
        fs::write(&key, "hello").unwrap();
        assert_ne!(before, stamps(&files));
        assert_eq!(stamps(&files), stamps(&files));
        let wanted =
            format!("wssConfig.certFile {} contains no certificate in PEM format", cert.display());
        assert_eq!(error(&files), wanted);
    }
}
