//! The TLS certificate for client connections. It is loaded at startup and reloaded on SIGHUP or a
//! file change, so renewal needs no restart.

use std::{fs, io, path::Path, thread, time::Duration};

use anyhow::Context as _;
use flume::RecvTimeoutError;
use jindou_integrations::file_stamp::FileStamp;
use jindou_net::{ClientTls, PemFile};

use crate::config::Certificate;

/// Interval between checks for changed files.
const POLL_INTERVAL: Duration = Duration::from_secs(30);

/// The display names and contents of the PEM files.
struct PemPair {
    chain: (String, Vec<u8>),
    key: (String, Vec<u8>),
}

impl PemPair {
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
    let pems = PemPair::read(files)?;
    Ok(ClientTls::new(pems.chain(), pems.key())?)
}

/// Reloads the certificate when its files change or the returned channel is signalled. A failed
/// reload is logged and keeps the previous certificate.
pub(super) fn watch(files: Certificate, tls: ClientTls) -> io::Result<flume::Sender<()>> {
    let (sender, reloads) = flume::unbounded();
    thread::Builder::new().name("certificate".into()).spawn(move || {
        let mut seen = stamps(&files);
        loop {
            let is_requested = match reloads.recv_timeout(POLL_INTERVAL) {
                Ok(()) => true,
                Err(RecvTimeoutError::Timeout) => false,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let now = stamps(&files);
            // A half-replaced pair is retried when the second file changes.
            if is_requested || now != seen {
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
    let pems = PemPair::read(files)?;
    Ok(tls.replace(pems.chain(), pems.key())?)
}

fn stamps(files: &Certificate) -> [Option<FileStamp>; 2] {
    [&files.cert, &files.key].map(|path| FileStamp::of(path))
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn reports_invalid_files_and_detects_changes() {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key] = ["a.crt", "a.key"].map(|name| dir.path().join(name));
        let files = Certificate { cert: cert.clone(), key: key.clone() };
        let error = |files| format!("{:#}", read(files).err().unwrap());
        assert!(error(&files).starts_with("cannot read wssConfig.certFile "), "{}", error(&files));
        let before = stamps(&files);
        fs::write(&cert, "hello").unwrap();
        fs::write(&key, "hello").unwrap();
        assert_ne!(before, stamps(&files));
        assert_eq!(stamps(&files), stamps(&files));
        let expected =
            format!("wssConfig.certFile {} contains no certificate in PEM format", cert.display());
        assert_eq!(error(&files), expected);
    }
}
