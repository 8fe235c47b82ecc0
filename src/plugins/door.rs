//! The plugin socket (docs/plugins.md#socket). Only the server's user and root may connect.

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
    Call, Caller, Plugins,
    frame::{Frame, FrameError, Status},
    link::{Frames, Link, said},
    messages::PluginInfo,
};

/// Maximum concurrent connections.
const COUNT_MAX: usize = 256;
/// A connection must register within this time. If the SDK fails to, it reconnects.
const REGISTER_MAX: Duration = Duration::from_secs(5);

/// Binds the socket, replacing a stale one.
pub(super) fn open(path: &Path) -> io::Result<UnixListener> {
    if let Some(folder) = path.parent()
        && !folder.exists()
    {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
    }
    // Lock the directory, so that servers starting together do not remove each other's socket.
    let turn = fs::File::open(path.with_file_name(".")).and_then(|folder| {
        folder.lock()?;
        Ok(folder)
    });
    if let Err(error) = &turn {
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
    let (link, queue) = Link::new(socket)?;
    let link = Arc::new(link);
    let writer = link.clone();
    thread::Builder::new()
        .name("plugin-write".into())
        .stack_size(128 << 10)
        .spawn(move || writer.write(&queue))?;
    let mut no = None;
    let served = converse(&link, plugins, &mut no);
    link.close();
    if let Some(no) = no {
        plugins.leave(&no, &link);
    }
    match served {
        Err(FrameError::Io(error)) if is_end(&error) => Ok(()),
        served => served,
    }
}

/// Whether the error is an ordinary disconnect.
fn is_end(error: &io::Error) -> bool {
    use io::ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), BrokenPipe | ConnectionReset | UnexpectedEof)
}

/// Handles a plugin's frames. Sets `no` to its ID once it registers.
fn converse(
    link: &Arc<Link>,
    plugins: &Plugins,
    no: &mut Option<String>,
) -> Result<(), FrameError> {
    let end = Instant::now() + REGISTER_MAX;
    let mut frames = Frames::of(link.clone());
    loop {
        let patience = no.is_none().then(|| end.saturating_duration_since(Instant::now()));
        let Some(frame) = frames.next(patience)? else {
            // The plugin may reconnect and register then.
            tracing::warn!(pid = link.beginning.pid, "plugin did not send /plugin/start in time; closing connection");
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
            Frame::Response { id, status, body } => link.on_response(id, said(status, body)),
            Frame::Request { id, path, body } if path == "/plugin/start" => {
                let info = PluginInfo::decode(body).map_err(|_| FrameError::Malformed)?;
                // A connection cannot change its plugin ID.
                if no.as_ref().is_some_and(|no| *no != info.no) {
                    return Err(FrameError::Malformed);
                }
                let (number, started) = (info.no.clone(), plugins.greet(link, info));
                if started.success {
                    *no = Some(number);
                }
                let body = started.encode_to_vec().into();
                link.send(&Frame::Response { id, status: Status::Done, body });
            }
            Frame::Request { id, path, body } => {
                let Some(no) = no.clone() else {
                    link.refuse(id, "send /plugin/start first");
                    continue;
                };
                let figures = plugins.figures();
                figures.calls.fetch_add(1, Ordering::Relaxed);
                let size = body.len();
                if link.begin_call(size) {
                    let asked = link.clone();
                    let answer = Box::new(move |said| asked.end_call(id, size, said));
                    let caller = Caller { no, link: link.clone() };
                    plugins.0.server.serve(Call { caller, path, body, answer });
                } else {
                    figures.calls_refused.fetch_add(1, Ordering::Relaxed);
                    link.refuse(id, "too many requests in flight");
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
    fn of_servers_that_start_together_one_gets_the_socket() {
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
            let refusals = opened.iter().filter_map(|opened| opened.as_ref().err());
            let refusals: Vec<String> = refusals.map(ToString::to_string).collect();
            assert_eq!(refusals, ["in use by another server"; 3], "round {round}");
        }
    }
}
