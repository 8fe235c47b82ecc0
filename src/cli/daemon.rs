//! Daemon mode (docs/operate/configuration.md#daemon-mode): `-d` starts the node in the background and waits
//! until it is ready, and `stop` terminates it. The node holds a lock on `./wukongim.pid` while it
//! runs, so a stale PID is never signalled and `stop` can wait for the exit.

use std::{
    ffi::OsString,
    fs::{self, File, OpenOptions, TryLockError},
    io::{self, Read as _, Seek as _, Write as _},
    net::{SocketAddr, TcpListener, TcpStream},
    os::unix::fs::OpenOptionsExt as _,
    path::{Path, PathBuf},
    process::{Child, Command, ExitStatus, Stdio},
    sync::mpsc::{self, RecvTimeoutError},
    thread,
    time::Duration,
};

use anstream::{eprint, print, println};
use anyhow::{Context as _, bail};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};

/// Relative to the working directory, as in v2.2.5.
const PID_FILE: &str = "wukongim.pid";
/// Size in bytes of the nonce that the child echoes.
const NONCE_SIZE: usize = 32;
/// How long `-d` waits for the node, which may be waiting for its peers.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Timeout for sending or reading the nonce.
const PINGBACK_TIMEOUT: Duration = Duration::from_secs(5);

/// An event that the parent waits for.
enum ChildEvent {
    /// The node is ready, and reports these warnings.
    Ready(String),
    /// The process exited.
    Exited(io::Result<ExitStatus>),
}

/// What `-d` prints last.
#[derive(Debug, Default)]
pub struct Banners {
    pub ready: String,
    pub still_starting: String,
}

/// Spawns this binary in the background and waits up to a minute for it to become ready, forwarding
/// its stderr. Then prints its warnings and a banner.
///
/// # Errors
/// The child failed to start or exited.
pub fn detach(args: impl Iterator<Item = OsString>, banners: &Banners) -> anyhow::Result<()> {
    let listener =
        TcpListener::bind(("127.0.0.1", 0)).context("failed to bind the pingback listener")?;
    let nonce = nonce()?;
    let mut child = Command::new(std::env::current_exe()?)
        .args(args)
        .arg("--pingback")
        .arg(listener.local_addr()?.to_string())
        .arg("--noStdout")
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .context("cannot start the node")?;
    let pid = child.id();
    if let Some(mut stdin) = child.stdin.take() {
        // An early exit of the child is detected below.
        let _ = stdin.write_all(&nonce);
    }
    let (events, receiver) = mpsc::channel();
    let ended = events.clone();
    thread::Builder::new().name("child".into()).spawn(move || watch(child, &ended))?;
    thread::Builder::new().name("pingback".into()).spawn(move || {
        if let Some(warnings) = wait_for(&listener, &nonce) {
            // The receiver is gone if the parent timed out.
            let _ = events.send(ChildEvent::Ready(warnings));
        }
    })?;
    match receiver.recv_timeout(START_TIMEOUT) {
        Ok(ChildEvent::Ready(warnings)) => {
            println!(
                "node is ready, process {pid}; run `jindou stop` in this directory to stop it"
            );
            eprint!("{warnings}");
            print!("{}", banners.ready);
        }
        Ok(ChildEvent::Exited(Ok(status))) => bail!("node exited during startup: {status}"),
        Ok(ChildEvent::Exited(Err(error))) => {
            return Err(error).context("failed to wait for the node process");
        }
        Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
            println!("node is running, process {pid}, but not ready yet; see its log and /readyz");
            eprint!("{}", banners.still_starting);
        }
    }
    Ok(())
}

/// Forwards the child's stderr, then waits for it to exit.
fn watch(mut child: Child, events: &mpsc::Sender<ChildEvent>) {
    if let Some(mut stderr) = child.stderr.take() {
        // Returns when the child closes its stderr.
        let _ = io::copy(&mut stderr, &mut io::stderr());
    }
    let _ = events.send(ChildEvent::Exited(child.wait()));
}

/// Waits for a connection that sends the nonce, ignoring all others. Returns the text that follows it.
fn wait_for(listener: &TcpListener, nonce: &[u8]) -> Option<String> {
    listener.incoming().flatten().find_map(|mut stream| {
        let mut given = [0; NONCE_SIZE];
        stream.set_read_timeout(Some(PINGBACK_TIMEOUT)).ok()?;
        stream.read_exact(&mut given).ok()?;
        // The node is ready even if its warnings do not arrive.
        (given == nonce).then(|| io::read_to_string(stream).unwrap_or_default())
    })
}

fn nonce() -> io::Result<[u8; NONCE_SIZE]> {
    let mut nonce = [0; NONCE_SIZE];
    File::open("/dev/urandom")?.read_exact(&mut nonce)?;
    Ok(nonce)
}

/// The child's side of daemon mode: a new session and the PID file.
#[derive(Debug)]
pub struct Detached {
    /// The address to notify once the node is ready.
    parent: SocketAddr,
    _file: PidFile,
}

impl Detached {
    /// Detaches from the terminal and locks the PID file in the working directory.
    ///
    /// # Errors
    /// `pingback` is invalid, or a node is already running from this directory.
    pub fn start(pingback: &str) -> anyhow::Result<Self> {
        let parent = pingback.parse().context("--pingback: invalid address")?;
        // Fails only if the process already leads its group or session.
        let _ = nix::unistd::setsid();
        Ok(Self { parent, _file: PidFile::acquire(Path::new(PID_FILE))? })
    }

    /// Returns a callback that releases stderr and signals readiness by echoing the nonce from
    /// stdin. It takes the warnings that the parent prints.
    pub fn ready_callback(&self) -> impl FnOnce(&str) + Send + 'static {
        let parent = self.parent;
        move |warnings| {
            if let Err(error) = send_pingback(&parent, warnings) {
                tracing::warn!(%parent, %error, "failed to notify parent process of readiness");
            }
        }
    }
}

fn send_pingback(parent: &SocketAddr, warnings: &str) -> io::Result<()> {
    let mut nonce = Vec::new();
    // Limit the read; only the nonce is expected.
    io::stdin().take(4096).read_to_end(&mut nonce)?;
    nix::unistd::dup2_stderr(File::options().write(true).open("/dev/null")?)?;
    let mut stream = TcpStream::connect_timeout(parent, PINGBACK_TIMEOUT)?;
    stream.set_write_timeout(Some(PINGBACK_TIMEOUT))?;
    stream.write_all(&nonce)?;
    stream.write_all(warnings.as_bytes())
}

/// A locked PID file, removed on drop.
#[derive(Debug)]
struct PidFile {
    file: File,
    path: PathBuf,
}

impl PidFile {
    fn acquire(path: &Path) -> anyhow::Result<Self> {
        let name = path.display();
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(path)
            .with_context(|| format!("cannot write {name}"))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                bail!(
                    "{name} is locked: a node started with -d is already running from this directory"
                )
            }
            Err(TryLockError::Error(error)) => {
                return Err(error).with_context(|| format!("cannot lock {name}"));
            }
        }
        file.set_len(0)?;
        file.rewind()?;
        write!(file, "{}", std::process::id())?;
        Ok(Self { file, path: path.to_owned() })
    }
}

impl Drop for PidFile {
    fn drop(&mut self) {
        // The lock is still held. Truncate first, so that a failed removal leaves no stale PID.
        let _ = self.file.set_len(0);
        let _ = fs::remove_file(&self.path);
    }
}

/// Stops the node started with `-d` from this directory and waits for it to exit, which takes at
/// most `limits.drainTimeMax` plus one second. Sends SIGTERM, whereas v2.2.5 sends SIGKILL.
///
/// # Errors
/// No such node is running, or it cannot be signalled.
pub fn stop() -> anyhow::Result<()> {
    let pid = stop_at(Path::new(PID_FILE))?;
    println!("stopped, process {pid}");
    Ok(())
}

fn stop_at(path: &Path) -> anyhow::Result<i32> {
    let name = path.display();
    let mut file = File::open(path).with_context(|| {
        format!("{name} not found: no node was started with -d from this directory")
    })?;
    match file.try_lock() {
        Ok(()) => {
            file.unlock()?;
            bail!("{name} is stale: the node is no longer running")
        }
        Err(TryLockError::WouldBlock) => {}
        Err(TryLockError::Error(error)) => {
            return Err(error).with_context(|| format!("cannot check the lock on {name}"));
        }
    }
    let mut text = String::new();
    file.read_to_string(&mut text)?;
    let pid = text.trim().parse::<i32>().ok().filter(|pid| *pid > 0);
    let pid = pid.with_context(|| format!("{name} contains no valid PID"))?;
    kill(Pid::from_raw(pid), Signal::SIGTERM)
        .with_context(|| format!("failed to send SIGTERM to process {pid}"))?;
    // The node releases the lock when it exits.
    file.lock().with_context(|| format!("cannot wait for process {pid}"))?;
    Ok(pid)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn pingback_requires_nonce() {
        let listener = TcpListener::bind(("127.0.0.1", 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let nonce = nonce().unwrap();
        let sender = thread::spawn(move || {
            TcpStream::connect(address).unwrap().write_all(b"short").unwrap();
            TcpStream::connect(address).unwrap().write_all(&[1; NONCE_SIZE]).unwrap();
            let message = [&nonce[..], b"warnings"].concat();
            TcpStream::connect(address).unwrap().write_all(&message).unwrap();
        });
        assert_eq!(wait_for(&listener, &nonce).as_deref(), Some("warnings"));
        sender.join().unwrap();
    }

    #[test]
    fn pid_file_is_exclusive_and_detects_staleness() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.pid");
        assert!(stop_at(&path).unwrap_err().to_string().contains("no node was started with -d"));
        fs::write(&path, "1").unwrap();
        assert!(stop_at(&path).unwrap_err().to_string().contains("is stale"));
        let held = PidFile::acquire(&path).unwrap();
        assert_eq!(fs::read_to_string(&path).unwrap(), std::process::id().to_string());
        assert!(PidFile::acquire(&path).unwrap_err().to_string().contains("is locked"));
        held.file.set_len(0).unwrap();
        assert!(stop_at(&path).unwrap_err().to_string().contains("no valid PID"));
    }
}
