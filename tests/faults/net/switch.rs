//! A user-space switch between namespaces that forwards, delays or drops packets. It provides
//! one-way partitions, latency and loss on any kernel with TUN devices; netem and packet filters
//! are often unavailable.

use std::{
    collections::{BTreeMap, BinaryHeap, HashMap},
    fs::File,
    io::{Read, Write},
    os::fd::AsFd,
    sync::{
        Arc, Condvar, Mutex, RwLock,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use rand_chacha::ChaCha8Rng;
use rand_core::{Rng, SeedableRng};

/// A host, identified by the last octet of its address.
pub type Host = u8;

/// The faults applied to one direction between two hosts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Impairment {
    /// Drops all packets.
    pub cut: bool,
    /// The fixed delay.
    pub delay: Duration,
    /// The maximum additional random delay; packets stay in order.
    pub jitter: Duration,
    /// Packet loss, per thousand.
    pub loss: u32,
}

/// Delayed packets, by arrival time.
#[derive(Default)]
struct DelayQueue {
    heap: BinaryHeap<Packet>,
    /// The latest arrival time in each direction, which prevents reordering.
    last: HashMap<(Host, Host), Instant>,
    count: u64,
}

struct Packet {
    due: Instant,
    /// Orders packets with the same arrival time.
    sequence: u64,
    to: Host,
    bytes: Vec<u8>,
}

impl Ord for Packet {
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (other.due, other.sequence).cmp(&(self.due, self.sequence))
    }
}

impl PartialOrd for Packet {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Packet {
    fn eq(&self, other: &Self) -> bool {
        self.sequence == other.sequence
    }
}

impl Eq for Packet {}

struct Shared {
    impairments: RwLock<HashMap<(Host, Host), Impairment>>,
    tunnels: RwLock<BTreeMap<Host, Arc<File>>>,
    delayed: Mutex<DelayQueue>,
    queued: Condvar,
    stop: AtomicBool,
}

/// The switch. Dropping it stops its threads.
pub struct Switch {
    shared: Arc<Shared>,
    threads: Mutex<Vec<JoinHandle<()>>>,
}

impl Switch {
    pub fn new() -> Self {
        let shared = Arc::new(Shared {
            impairments: RwLock::default(),
            tunnels: RwLock::default(),
            delayed: Mutex::default(),
            queued: Condvar::new(),
            stop: AtomicBool::new(false),
        });
        let delay_thread = Arc::clone(&shared);
        let delayed = thread::spawn(move || delay_thread.deliver_delayed());
        Self { shared, threads: Mutex::new(vec![delayed]) }
    }

    /// Connects a host.
    pub fn plug(&self, host: Host, tunnel: File) {
        let tunnel = Arc::new(tunnel);
        self.shared.tunnels.write().unwrap().insert(host, Arc::clone(&tunnel));
        let shared = Arc::clone(&self.shared);
        let thread = thread::spawn(move || shared.forward(host, &tunnel));
        self.threads.lock().unwrap().push(thread);
    }

    /// Sets the impairment of one direction.
    pub fn set(&self, from: Host, to: Host, impairment: Impairment) {
        self.shared.impairments.write().unwrap().insert((from, to), impairment);
    }

    /// Removes all impairments.
    pub fn heal(&self) {
        self.shared.impairments.write().unwrap().clear();
    }
}

impl Drop for Switch {
    fn drop(&mut self) {
        self.shared.stop.store(true, Ordering::Relaxed);
        self.shared.queued.notify_all();
        for thread in self.threads.get_mut().unwrap().drain(..) {
            let _ = thread.join();
        }
    }
}

impl Shared {
    fn stopping(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    /// Forwards packets from a host until the switch is dropped.
    fn forward(&self, from: Host, mut tunnel: &File) {
        let mut rng = ChaCha8Rng::seed_from_u64(from.into());
        let mut packet = vec![0; 65_536];
        while !self.stopping() {
            let mut wait = [PollFd::new(tunnel.as_fd(), PollFlags::POLLIN)];
            match poll(&mut wait, PollTimeout::from(200_u8)) {
                Ok(0) | Err(_) => continue,
                Ok(_) => {}
            }
            let Ok(size) = tunnel.read(&mut packet) else {
                return;
            };
            // IPv4 only: the last byte of the destination names the host.
            if size < 20 || packet[0] >> 4 != 4 {
                continue;
            }
            let to = packet[19];
            let impairment =
                self.impairments.read().unwrap().get(&(from, to)).copied().unwrap_or_default();
            if impairment.cut || rng.next_u32() % 1000 < impairment.loss {
                continue;
            }
            self.send(from, to, impairment, &packet[..size], &mut rng);
        }
    }

    fn send(
        &self,
        from: Host,
        to: Host,
        impairment: Impairment,
        packet: &[u8],
        rng: &mut ChaCha8Rng,
    ) {
        let jitter = u64::try_from(impairment.jitter.as_micros()).unwrap();
        let jitter = Duration::from_micros(rng.next_u64() % (jitter + 1));
        let now = Instant::now();
        let mut delayed = self.delayed.lock().unwrap();
        let before = delayed.last.get(&(from, to)).copied();
        let due = (now + impairment.delay + jitter).max(before.unwrap_or(now));
        if due <= now {
            delayed.last.remove(&(from, to));
            drop(delayed);
            self.put(to, packet);
            return;
        }
        delayed.last.insert((from, to), due);
        delayed.count += 1;
        let sequence = delayed.count;
        delayed.heap.push(Packet { due, sequence, to, bytes: packet.to_vec() });
        self.queued.notify_one();
    }

    fn put(&self, to: Host, packet: &[u8]) {
        let tunnel = self.tunnels.read().unwrap().get(&to).cloned();
        if let Some(tunnel) = tunnel {
            // A host that cannot accept the packet loses it, as on a real network.
            let _ = (&*tunnel).write(packet);
        }
    }

    fn deliver_delayed(&self) {
        let mut delayed = self.delayed.lock().unwrap();
        while !self.stopping() {
            let now = Instant::now();
            let wait = match delayed.heap.peek() {
                None => Duration::from_millis(200),
                Some(first) => first.due.saturating_duration_since(now),
            };
            if wait.is_zero() {
                let packet = delayed.heap.pop().unwrap();
                drop(delayed);
                self.put(packet.to, &packet.bytes);
                delayed = self.delayed.lock().unwrap();
            } else {
                delayed = self.queued.wait_timeout(delayed, wait).unwrap().0;
            }
        }
    }
}
