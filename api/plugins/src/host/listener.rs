//! The plugin socket (docs/develop/plugins.md#socket). Only the server's user and root may connect.

use std::{
    fs, io,
    os::{
        fd::AsFd as _,
        unix::{
            fs::{DirBuilderExt as _, PermissionsExt as _},
            net::{UnixListener, UnixStream},
        },
    },
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    thread,
    time::{Duration, Instant},
};

use nix::{
    sys::socket::{getsockopt, sockopt::PeerCredentials},
    unistd::Uid,
};
use prost::Message as _;

use super::{
    Caller, HostRequest, Plugins,
    connection::{Connection, FrameReader, response_result},
};
use crate::protocol::{
    frame::{Frame, FrameError, Status},
    messages::PluginInfo,
};

/// Maximum concurrent connections.
const COUNT_MAX: usize = 256;
/// A connection must register within this time. If the SDK fails to, it reconnects.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(5);

/// Binds the socket, replacing a stale one.
pub(super) fn open(path: &Path) -> io::Result<UnixListener> {
    if let Some(dir) = path.parent()
        && !dir.exists()
    {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    }
    // Lock the directory, so that servers starting together do not remove each other's socket.
    let dir_lock = fs::File::open(path.with_file_name(".")).and_then(|dir| {
        dir.lock()?;
        Ok(dir)
    });
    if let Err(error) = &dir_lock {
        tracing::debug!(path = %path.display(), %error, "failed to lock plugin socket directory");
    }
    if UnixStream::connect(path).is_ok() {
        return Err(io::Error::new(io::ErrorKind::AddrInUse, "in use by another server"));
    }
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    Ok(listener)
}

/// Accepts plugin connections until the process exits.
pub(super) fn accept(listener: &UnixListener, plugins: &Plugins) {
    let count = Arc::new(AtomicUsize::new(0));
    for socket in listener.incoming() {
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                tracing::warn!(%error, "failed to accept plugin connection");
                thread::sleep(Duration::from_millis(100));
                continue;
            }
        };
        let uid = getsockopt(&socket.as_fd(), PeerCredentials).map(|peer| peer.uid());
        let is_ours = uid.is_ok_and(|uid| uid == Uid::effective().as_raw() || uid == 0);
        if !is_ours || count.load(Ordering::Relaxed) >= COUNT_MAX {
            continue;
        }
        count.fetch_add(1, Ordering::Relaxed);
        let (plugins, counted) = (plugins.clone(), count.clone());
        let served = thread::Builder::new().name("plugin-link".into()).spawn(move || {
            if let Err(error) = serve(socket, &plugins) {
                tracing::warn!(%error, "plugin connection failed");
            }
            counted.fetch_sub(1, Ordering::Relaxed);
        });
        if let Err(error) = served {
            count.fetch_sub(1, Ordering::Relaxed);
            tracing::warn!(%error, "failed to spawn plugin connection thread");
        }
    }
}

/// Serves one connection until it closes.
fn serve(socket: UnixStream, plugins: &Plugins) -> Result<(), FrameError> {
    let (link, queue) = Connection::new(socket)?;
    let link = Arc::new(link);
    let writer = link.clone();
    thread::Builder::new()
        .name("plugin-write".into())
        .stack_size(128 << 10)
        .spawn(move || writer.write(&queue))?;
    let mut no = None;
    let served = read_loop(&link, plugins, &mut no);
    link.close();
    if let Some(no) = no {
        plugins.on_disconnect(&no, &link);
    }
    match served {
        Err(FrameError::Io(error)) if is_disconnect(&error) => Ok(()),
        served => served,
    }
}

/// Whether the error is an ordinary disconnect.
fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Handles a plugin's frames. Sets `no` to its ID once it registers.
fn read_loop(
    link: &Arc<Connection>,
    plugins: &Plugins,
    no: &mut Option<String>,
) -> Result<(), FrameError> {
    let end = Instant::now() + REGISTER_TIMEOUT;
    let mut frames = FrameReader::new(link.clone());
    loop {
        let timeout = no.is_none().then(|| end.saturating_duration_since(Instant::now()));
        let Some(frame) = frames.next(timeout)? else {
            // The plugin may reconnect and register then.
            tracing::warn!(
                pid = link.readiness.pid,
                "plugin did not send /plugin/start in time; closing connection"
            );
            return Ok(());
        };
        match frame {
            Frame::Connect { id, .. } => {
                link.send(&Frame::Connack { id });
            }
            Frame::Heartbeat => {
                // With a full queue, other frames show liveness.
                link.send(&Frame::Heartbeat);
            }
            Frame::Response { id, status, body } => {
                link.on_response(id, response_result(status, body))
            }
            Frame::Request { id, path, body } if path == "/plugin/start" => {
                let info = PluginInfo::decode(body).map_err(|_| FrameError::Malformed)?;
                // A connection cannot change its plugin ID.
                if no.as_ref().is_some_and(|no| *no != info.no) {
                    return Err(FrameError::Malformed);
                }
                let (number, started) = (info.no.clone(), plugins.handle_start(link, info));
                if started.success {
                    *no = Some(number);
                }
                let body = started.encode_to_vec().into();
                link.send(&Frame::Response { id, status: Status::Done, body });
            }
            Frame::Request { id, path, body } => {
                let Some(no) = no.clone() else {
                    link.reject(id, "send /plugin/start first");
                    continue;
                };
                let metrics = plugins.metrics();
                metrics.requests.fetch_add(1, Ordering::Relaxed);
                let size = body.len();
                if link.admit_request(size) {
                    let connection = link.clone();
                    let callback =
                        Box::new(move |result| connection.complete_request(id, size, result));
                    let caller = Caller { no, link: link.clone() };
                    plugins.0.handler.serve(HostRequest { caller, path, body, callback });
                } else {
                    metrics.requests_rejected.fetch_add(1, Ordering::Relaxed);
                    link.reject(id, "too many requests in flight");
                }
            }
            // One-way frames from a plugin are ignored.
            Frame::Message { .. } | Frame::Connack { .. } => {}
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use std::sync::Barrier;

    use super::*;

    #[test]
    fn only_one_concurrent_server_binds_socket() {
        let dir = tempfile::tempdir().unwrap();
        for round in 0..300 {
            let (path, start) = (dir.path().join(format!("{round}.sock")), Barrier::new(4));
            let opened = thread::scope(|scope| {
                let server = || {
                    start.wait();
                    open(&path)
                };
                [(); 4].map(|()| scope.spawn(server)).map(|server| server.join().unwrap())
            });
            let rejections = opened.iter().filter_map(|opened| opened.as_ref().err());
            let rejections: Vec<String> = rejections.map(ToString::to_string).collect();
            assert_eq!(rejections, ["in use by another server"; 3], "round {round}");
        }
    }
}
