//! A network namespace with one TUN device and a thread that runs inside it.

use std::{
    fs::File,
    io,
    net::Ipv4Addr,
    process::{Child, Command},
    sync::mpsc::{self, Sender},
    thread,
};

use nix::sched::{CloneFlags, unshare};

use super::sys;

type Job = Box<dyn FnOnce() + Send>;

/// An anonymous network namespace. It disappears with its thread and processes, so it needs no
/// cleanup.
pub struct Namespace {
    jobs: Sender<Job>,
}

impl Namespace {
    /// Creates a namespace with this address. Also returns its TUN device.
    pub fn new(address: Ipv4Addr) -> io::Result<(Self, File)> {
        let (jobs, queue) = mpsc::channel::<Job>();
        let (ready, made) = mpsc::channel();
        thread::Builder::new().name(format!("net-{address}")).spawn(move || {
            let _ = ready.send(enter(address));
            for job in queue {
                job();
            }
        })?;
        let tunnel = made.recv().map_err(io::Error::other)??;
        Ok((Self { jobs }, tunnel))
    }

    /// Starts a process in the namespace; it is killed when the namespace is dropped.
    pub fn spawn(&self, command: Command) -> io::Result<Child> {
        let (done, child) = mpsc::channel();
        let job = move || {
            let _ = done.send(sys::spawn_tied(command));
        };
        self.jobs.send(Box::new(job)).map_err(|_| io::Error::other("the namespace is gone"))?;
        child.recv().map_err(io::Error::other)?
    }
}

/// Moves this thread, and all threads and processes that it starts later, into a new namespace with
/// one address. Returns its TUN device.
pub fn enter(address: Ipv4Addr) -> io::Result<File> {
    unshare(CloneFlags::CLONE_NEWNET)?;
    let tunnel = sys::tunnel("t0")?;
    ip(&["link", "set", "lo", "up"])?;
    ip(&["address", "add", &format!("{address}/24"), "dev", "t0"])?;
    ip(&["link", "set", "t0", "mtu", "9000", "txqueuelen", "10000", "up"])?;
    Ok(tunnel)
}

fn ip(args: &[&str]) -> io::Result<()> {
    let output = Command::new("ip").args(args).output()?;
    match output.status.success() {
        true => Ok(()),
        false => {
            let text = String::from_utf8_lossy(&output.stderr);
            Err(io::Error::other(format!("ip {}: {}", args.join(" "), text.trim())))
        }
    }
}
