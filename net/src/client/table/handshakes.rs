//! Limits the duration and number of TLS handshakes, which are unauthenticated.
//!
//! At the limit, new connections wait in the listen backlog. They displace only a stalled handshake:
//! one whose client has let the grace period pass without sending its next flight. Time in the
//! backlog counts, so silent connections leave it quickly. Time spent waiting for the shard does not.
//!
//! A flood of stalled handshakes would still hold each slot for the grace period. Once they clearly
//! outnumber completed ones, it is therefore shortened for a while.

use std::collections::BTreeSet;

use jindou_core::model::id::ConnId;

use super::{ConnTable, find};
use crate::sys;

/// How much a flood shortens the grace period.
const FLOOD_GRACE_DIVISOR: u64 = 8;
/// For how long. It must end without completions, because it may be what prevents them.
const FLOOD_MS: u64 = 10_000;

/// A handshake that counts against the limit.
pub(super) struct Slot {
    /// When the client connected, or was last sent a flight.
    since_ms: u64,
    /// Whether unread input has saved it since then. This works once, or a trickle would do so forever.
    is_spared: bool,
}

#[derive(Default)]
pub(super) struct Handshakes {
    count: usize,
    /// By `since_ms`. A spared handshake is absent until its input has been read.
    waiting: BTreeSet<(u64, ConnId)>,
    /// Displaced handshakes, less those completed since.
    displaced_count: usize,
    flood_until_ms: u64,
}

impl ConnTable {
    /// Whether the connection is open and has not completed its handshake.
    pub(crate) fn is_handshaking(&mut self, id: ConnId) -> bool {
        self.get(id).and_then(|conn| conn.tls.as_ref()).is_some_and(|tls| tls.slot.is_some())
    }

    /// Whether another handshake may start. Aborts a stalled one if that is necessary.
    pub(crate) fn make_room_for_handshake(&mut self, now_ms: u64) -> bool {
        let count_max = self.settings.handshake_count_max;
        if self.handshakes.count < count_max {
            return true;
        }
        let is_flooded = now_ms < self.handshakes.flood_until_ms;
        let divisor = if is_flooded { FLOOD_GRACE_DIVISOR } else { 1 };
        if !self.abort_stalled_handshake(self.settings.handshake_grace_ms / divisor, now_ms) {
            return false;
        }
        let handshakes = &mut self.handshakes;
        handshakes.displaced_count += usize::from(!is_flooded);
        if handshakes.displaced_count > count_max / 2 {
            (handshakes.displaced_count, handshakes.flood_until_ms) = (0, now_ms + FLOOD_MS);
        }
        true
    }

    /// Counts the handshake of a TLS connection that was established at `since_ms`.
    pub(super) fn begin_handshake(&mut self, id: ConnId, since_ms: u64) {
        if let Some(tls) = self.get(id).and_then(|conn| conn.tls.as_mut()) {
            tls.slot = Some(Slot { since_ms, is_spared: false });
            self.handshakes.count += 1;
            self.handshakes.waiting.insert((since_ms, id));
        }
    }

    /// Waits for the client again after a read. Only a response restarts its time.
    pub(super) fn continue_handshake(&mut self, id: ConnId, has_responded: bool, now_ms: u64) {
        let tls = find(&mut self.slab, self.shard, id).and_then(|conn| conn.tls.as_mut());
        let Some(slot) = tls.and_then(|tls| tls.slot.as_mut()) else { return };
        if has_responded {
            self.handshakes.waiting.remove(&(slot.since_ms, id));
            *slot = Slot { since_ms: now_ms, is_spared: false };
        }
        self.handshakes.waiting.insert((slot.since_ms, id));
    }

    pub(super) fn complete_handshake(&mut self, id: ConnId) {
        self.handshakes.displaced_count = self.handshakes.displaced_count.saturating_sub(1);
        self.release_handshake(id);
    }

    /// Frees the connection's slot, if it has one.
    pub(super) fn release_handshake(&mut self, id: ConnId) {
        if let Some(slot) = self.get(id).and_then(|conn| conn.tls.as_mut()?.slot.take()) {
            self.handshakes.count -= 1;
            self.handshakes.waiting.remove(&(slot.since_ms, id));
        }
    }

    /// When the next handshake times out.
    pub(super) fn handshake_deadline(&self) -> Option<u64> {
        self.handshakes.waiting.first().map(|(since_ms, _)| since_ms + self.settings.handshake_ms)
    }

    /// Aborts the handshake that has waited longest for its client, if for at least `wait_ms`.
    pub(super) fn abort_stalled_handshake(&mut self, wait_ms: u64, now_ms: u64) -> bool {
        while let Some(&(since_ms, id)) = self.handshakes.waiting.first()
            && since_ms + wait_ms <= now_ms
        {
            self.handshakes.waiting.pop_first();
            let Some(conn) = self.get(id) else { continue };
            let Some(slot) = conn.tls.as_mut().and_then(|tls| tls.slot.as_mut()) else { continue };
            if slot.is_spared || !sys::has_input(&conn.socket) {
                self.counters.handshakes_aborted.add(1);
                self.kill(id);
                return true;
            }
            slot.is_spared = true;
        }
        false
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::{
        io::Write as _,
        net::{TcpListener, TcpStream},
        sync::Arc,
    };

    use jindou_core::{
        effect::{Inbox, Port},
        model::id::ShardId,
    };
    use rustls::{ClientConfig, ClientConnection, RootCertStore};

    use super::*;
    use crate::{
        ClientTls, PemFile,
        admission::Admission,
        client::table::ConnTls,
        runtime::{probe::DriverKind, rt, uring_size::UringSize},
        settings::NetSettings,
    };

    /// A table with two slots, a grace period of 2 s and a timeout of 10 s, in virtual time.
    struct Fixture {
        conns: ConnTable,
        listener: TcpListener,
        tls: ClientTls,
    }

    type Client = (ConnId, TcpStream);

    fn run(test: impl FnOnce(&mut Fixture)) {
        let pair = rcgen::generate_simple_self_signed(vec!["localhost".to_owned()]).unwrap();
        let pem = pair.cert.pem() + &pair.signing_key.serialize_pem();
        let file = PemFile { name: "a.pem", bytes: pem.as_bytes() };
        let settings = NetSettings { handshake_count_max: 2, ..NetSettings::default() };
        rt::build(DriverKind::Epoll, UringSize::default()).unwrap().block_on(async {
            test(&mut Fixture {
                conns: ConnTable::new(ShardId(0), settings, Arc::default()),
                listener: TcpListener::bind("127.0.0.1:0").unwrap(),
                tls: ClientTls::new(file, file).unwrap(),
            });
        });
    }

    fn hello() -> Vec<u8> {
        let config = ClientConfig::builder_with_provider(Arc::new(crate::tls_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_root_certificates(RootCertStore::empty())
            .with_no_client_auth();
        let (name, mut hello) = ("localhost".try_into().unwrap(), Vec::new());
        ClientConnection::new(Arc::new(config), name).unwrap().write_tls(&mut hello).unwrap();
        hello
    }

    impl Fixture {
        fn connect(&mut self, since_ms: u64) -> Client {
            let client = TcpStream::connect(self.listener.local_addr().unwrap()).unwrap();
            client.set_nodelay(true).unwrap();
            let (stream, peer) = self.listener.accept().unwrap();
            let permit = Admission::new(0, 0).admit(&stream, peer.ip()).unwrap();
            let (_, write) = rt::split(monoio::net::TcpStream::from_std(stream).unwrap());
            let tls = ConnTls::new(self.tls.session().unwrap(), Port::Tcp, peer);
            (self.conns.insert(write, permit, Some(tls), since_ms).unwrap(), client)
        }

        /// Returns once the bytes are in the server's socket.
        fn send(&mut self, (id, stream): &mut Client, bytes: &[u8]) {
            stream.write_all(bytes).unwrap();
            while !sys::has_input(&self.conns.get(*id).unwrap().socket) {
                std::thread::yield_now();
            }
        }

        fn read(&mut self, (id, _): &Client, now_ms: u64) {
            let mut bytes = Vec::with_capacity(4096);
            sys::receive(&self.conns.get(*id).unwrap().socket, &mut bytes).unwrap();
            self.conns.receive(*id, &bytes, 0, &mut Inbox::default(), || now_ms);
        }

        fn has_room<const N: usize>(&mut self, times_ms: [u64; N]) -> [bool; N] {
            times_ms.map(|now_ms| self.conns.make_room_for_handshake(now_ms))
        }
    }

    #[test]
    fn only_a_stalled_handshake_is_displaced() {
        run(|fixture| {
            let (mut answered, silent) = (fixture.connect(0), fixture.connect(100));
            fixture.send(&mut answered, &hello());
            assert_eq!(fixture.has_room([100, 2_099, 2_100]), [false, false, true]);
            assert!(!fixture.conns.is_handshaking(silent.0));

            fixture.conns.sweep(60_000);
            assert!(fixture.conns.is_handshaking(answered.0), "it waits for the shard");
            fixture.read(&answered, 60_000);
            assert_eq!(fixture.conns.deadline(), Some(70_000));
            fixture.conns.sweep(70_000);
            assert!(!fixture.conns.is_handshaking(answered.0));
        });
    }

    #[test]
    fn trickle_does_not_keep_a_slot() {
        run(|fixture| {
            let (mut slow, _other) = (fixture.connect(0), fixture.connect(1_000));
            fixture.send(&mut slow, b"\x16\x03");
            assert_eq!(fixture.has_room([2_000]), [false]);
            fixture.read(&slow, 2_000);
            fixture.send(&mut slow, b"\x01");
            assert_eq!(fixture.has_room([2_000]), [true]);
            assert!(!fixture.conns.is_handshaking(slow.0));
        });
    }

    #[test]
    fn flood_shortens_the_grace_period_for_a_while() {
        run(|fixture| {
            let mut clients = vec![fixture.connect(0), fixture.connect(0)];
            for _ in 0..2 {
                assert_eq!(fixture.has_room([2_000]), [true]);
                clients.push(fixture.connect(2_000));
            }
            assert_eq!(fixture.has_room([2_249, 2_250]), [false, true]);
            clients.push(fixture.connect(11_000));
            assert_eq!(fixture.has_room([11_000]), [true]);
            clients.push(fixture.connect(11_000));
            assert_eq!(fixture.has_room([12_000, 13_000]), [false, true]);
        });
    }
}
