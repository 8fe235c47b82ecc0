//! Port allocation for nodes. Listeners use SO_REUSEPORT, so two nodes of one user could silently
//! share a port. Each block of ports is therefore guarded by a per-user lock file, as in
//! `tests/conformance/run.py`.

use std::{
    fs::{self, File},
    net::SocketAddr,
    os::unix::fs::MetadataExt,
};

use socket2::{Domain, Socket, Type};

use super::SeededRng;

/// How many ports a node takes.
const COUNT: u16 = 8;
/// The first port of the first block. The last block ends below the ephemeral range.
const FIRST: u16 = 12_000;
const BLOCKS: u16 = 2000;

/// A block of ports, reserved until dropped.
pub struct Ports {
    first: u16,
    _lock: File,
}

impl Ports {
    /// Takes a free block.
    pub fn reserve() -> Self {
        let user = fs::metadata("/proc/self").unwrap().uid();
        let dir = std::env::temp_dir().join(format!("jindou-test-ports-{user}"));
        fs::create_dir_all(&dir).unwrap();
        let mut rng = SeededRng::from_clock();
        for _ in 0..BLOCKS {
            let block = u16::try_from(rng.between(0, BLOCKS.into())).unwrap();
            let lock = File::create(dir.join(format!("{block}.lock"))).unwrap();
            let first = FIRST + 8 * block;
            if lock.try_lock().is_ok() && (first..first + COUNT).all(is_free) {
                return Self { first, _lock: lock };
            }
        }
        panic!("no free block of ports");
    }

    /// The first port.
    pub fn first(&self) -> u16 {
        self.first
    }

    /// The address of the listener at `index`.
    pub fn address(&self, index: u16) -> String {
        assert!(index < COUNT);
        format!("127.0.0.1:{}", self.first + index)
    }
}

/// Probes without listening: a child forked by another test would keep a listener open until exec.
fn is_free(port: u16) -> bool {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    socket.set_reuse_address(true).unwrap();
    socket.bind(&SocketAddr::from(([127, 0, 0, 1], port)).into()).is_ok()
}
