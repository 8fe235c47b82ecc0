//! systemd integration: journal priorities and status notifications.

use std::{
    env, fs,
    os::{
        linux::{fs::MetadataExt as _, net::SocketAddrExt as _},
        unix::{
            ffi::OsStrExt as _,
            net::{SocketAddr, UnixDatagram},
        },
    },
};

use tracing::Level;

/// Whether a stream (1: stdout, 2: stderr) is connected to the journal, according to
/// `JOURNAL_STREAM`.
pub(crate) fn is_journal(stream: u8) -> bool {
    let Ok(journal) = env::var("JOURNAL_STREAM") else { return false };
    let metadata = fs::metadata(format!("/proc/self/fd/{stream}"));
    metadata.is_ok_and(|metadata| journal == format!("{}:{}", metadata.st_dev(), metadata.st_ino()))
}

/// The syslog priority prefix for a line, which the journal strips.
pub(crate) fn priority(level: Level) -> &'static str {
    match level {
        Level::ERROR => "<3>",
        Level::WARN => "<4>",
        Level::INFO => "<6>",
        Level::DEBUG | Level::TRACE => "<7>",
    }
}

/// Sends the status shown by `systemctl status`, preceded by `state` unless that is empty.
pub(crate) fn notify(state: &str, status: &str) {
    let Some(socket) = env::var_os("NOTIFY_SOCKET") else { return };
    let address = match socket.as_bytes().strip_prefix(b"@") {
        Some(name) => SocketAddr::from_abstract_name(name),
        None => SocketAddr::from_pathname(&socket),
    };
    let text = format!("{state}\nSTATUS={}", status.replace('\n', " "));
    // Notification is best effort.
    let _ = address.and_then(|address| {
        UnixDatagram::unbound()?.send_to_addr(text.trim_start().as_bytes(), &address)
    });
}
