//! Outgoing links: DNS resolution, connection and handshake.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other frame is a protocol error during the handshake"
)]

use std::{
    fmt, io,
    net::{SocketAddr, ToSocketAddrs},
    rc::Rc,
};

use bytes::Bytes;
use jindou_core::id::NodeId;
use monoio::net::TcpStream;
use rustls::pki_types::ServerName;
use socket2::{Domain, Protocol, Socket, Type};

use super::{
    Inner, LinkError, Refusal, RefusalCode,
    frame::{Frame, FrameError},
    fuse::Fuse,
    hello::{
        Challenge, Disks, Hello, Prover, Purpose, Side, VERSION_FRAGMENTS, VERSION_MAX,
        VERSION_MIN, history_in, is_proof, prove, with_history,
    },
    identity::{Arrival, HelloInfo},
    tls::{Session, TlsFault, peer_name},
    waiters::Waiters,
    wire::{Reading, Traffic, Wire, WireError, prepare},
};
use crate::{probe::DriverKind, rt};

/// Maximum addresses tried per host.
const ADDRESS_COUNT_MAX: usize = 4;

/// A failure to establish a link.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("{address}: {source}")]
    LookUp { address: String, source: io::Error },
    #[error("{address}: {source}")]
    Connect { address: SocketAddr, source: io::Error },
    #[error("{address}: {source}")]
    Hello { address: SocketAddr, source: WireError },
    #[error("{0}")]
    Refused(Refusal),
    #[error("peer shards report different node identities")]
    Mixed,
}

pub(crate) struct Open {
    pub(crate) wire: Rc<Wire>,
    pub(crate) reading: Reading,
    pub(crate) info: HelloInfo,
}

#[derive(Clone)]
struct Dial {
    wanted: u16,
    expected: Option<NodeId>,
    purpose: Purpose,
    traffic: Rc<Traffic>,
    /// The name required in the peer's TLS certificate.
    name: Option<ServerName<'static>>,
}

/// Opens a link to every shard of a node.
pub(crate) async fn bundle(
    inner: &Rc<Inner>,
    node: NodeId,
    address: &str,
    traffic: &Rc<Traffic>,
) -> Result<Vec<Open>, DialError> {
    let dial = Dial {
        wanted: 0,
        expected: Some(node),
        purpose: Purpose::Bundle,
        traffic: Rc::clone(traffic),
        name: inner.peer_name(address)?,
    };
    let (first, address) = open(inner, address, &dial).await?;
    let info = first.info;
    // Separate tasks run the handshakes concurrently and are never cancelled.
    let others = Waiters::default();
    let mut waiting = Vec::new();
    for wanted in 1..info.shard_count {
        let (ticket, other) = others.wait();
        waiting.push(other);
        let (inner, others) = (Rc::clone(inner), others.clone());
        let dial = Dial { wanted, ..dial.clone() };
        rt::spawn(async move {
            let open = open_at(&inner, address, &dial).await;
            others.answer(ticket, open);
        });
    }
    let mut opens = vec![Ok(first)];
    for other in waiting {
        opens.push(other.await);
    }
    let opens = opens.into_iter().collect::<Result<Vec<_>, _>>()?;
    let is_same = opens.iter().zip(0..).all(|(open, shard)| {
        open.info.incarnation == info.incarnation
            && open.info.shard_count == info.shard_count
            && open.info.shard == shard
    });
    if is_same { Ok(opens) } else { Err(DialError::Mixed) }
}

/// Sends one control message to an address.
pub(crate) async fn control(inner: Rc<Inner>, address: String, body: Bytes, ticket: u64) {
    let opened = match inner.peer_name(&address) {
        Ok(name) => {
            let (purpose, traffic) = (Purpose::Control, Rc::default());
            let dial = Dial { wanted: 0, expected: None, purpose, traffic, name };
            open(&inner, &address, &dial).await
        }
        Err(error) => Err(error),
    };
    let answer = match opened {
        Ok((Open { wire, mut reading, info }, _)) => {
            wire.fuse().set(Some(inner.now_ms() + inner.settings.control_ms));
            let answer = ask(&wire, &mut reading, body).await;
            wire.cut();
            answer.map(|body| (info.node, body))
        }
        Err(DialError::Refused(refusal)) => Err(LinkError::Refused(refusal)),
        Err(error) => Err(LinkError::Broken(error.to_string())),
    };
    inner.controls.answer(ticket, answer);
}

async fn ask(wire: &Rc<Wire>, reading: &mut Reading, body: Bytes) -> Result<Bytes, LinkError> {
    let broken = |error: WireError| LinkError::Broken(error.to_string());
    wire.queue(&Frame::ControlRequest { id: 0, body }).map_err(broken)?;
    match wire.read_frame(reading).await.map_err(broken)? {
        Frame::ControlResponse { body, .. } => Ok(body),
        Frame::Refusal(refusal) => Err(LinkError::Refused(refusal)),
        other => Err(broken(FrameError::OutOfPlace(other.kind()).into())),
    }
}

async fn open(
    inner: &Rc<Inner>,
    address: &str,
    dial: &Dial,
) -> Result<(Open, SocketAddr), DialError> {
    let failed = |source| DialError::LookUp { address: address.to_owned(), source };
    let addresses = look_up(inner, address).await.map_err(failed)?;
    let mut trouble = failed(io::ErrorKind::NotFound.into());
    for address in addresses.into_iter().take(ADDRESS_COUNT_MAX) {
        match open_at(inner, address, dial).await {
            Ok(open) => return Ok((open, address)),
            Err(error) => trouble = error,
        }
    }
    Err(trouble)
}

/// Resolves host:port. DNS lookups run on a separate thread because they can take seconds.
async fn look_up(inner: &Rc<Inner>, address: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = address.parse() {
        return Ok(vec![address]);
    }
    let door = inner.identity.door(inner.handle.shard().0).ok_or(io::ErrorKind::NotConnected)?;
    let (door, address) = (door.clone(), address.to_owned());
    let (ticket, waiting) = inner.lookups.wait();
    std::thread::Builder::new().name("look-up".to_owned()).spawn(move || {
        let result = address.to_socket_addrs().map(Iterator::collect);
        // The shard may have stopped.
        let _ = door.put(Arrival::Resolved { ticket, result });
    })?;
    waiting.await
}

async fn open_at(inner: &Rc<Inner>, address: SocketAddr, dial: &Dial) -> Result<Open, DialError> {
    let (stream, fuse) =
        connect(inner, address).await.map_err(|source| DialError::Connect { address, source })?;
    let settings = &inner.settings;
    let session = match (&settings.tls, &dial.name) {
        (Some(tls), Some(name)) => {
            let session = Session::dialer(tls, name.clone());
            Some(session.map_err(|fault| tls_refused(&address, &fault))?)
        }
        (_, _) => None,
    };
    let (size_max, traffic) = (settings.output_size_max, Rc::clone(&dial.traffic));
    let (wire, mut reading) = Wire::new(stream, fuse, &inner.flusher, size_max, traffic, session);
    match say_hello(inner, &wire, &mut reading, dial, address).await {
        Ok(info) => {
            wire.fuse().set(None);
            if info.version >= VERSION_FRAGMENTS {
                wire.enable_fragments();
            }
            reading.set_size_max(settings.frame_size_max);
            Ok(Open { wire, reading, info })
        }
        Err(error) => {
            wire.finish();
            Err(match error {
                DialError::Hello { source: WireError::Tls(fault), .. } => {
                    tls_refused(&address, &fault)
                }
                error => error,
            })
        }
    }
}

/// Reports a TLS error as a rejection, because it persists until the configuration changes.
fn tls_refused(address: &dyn fmt::Display, fault: &TlsFault) -> DialError {
    DialError::Refused(Refusal::new(RefusalCode::Tls, format!("{address}: {fault}")))
}

/// Connects. A timeout shuts the socket down instead of cancelling the operation.
async fn connect(inner: &Inner, address: SocketAddr) -> io::Result<(TcpStream, Rc<Fuse>)> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    prepare(&socket);
    let fuse = Fuse::new(socket.try_clone()?);
    fuse.set(Some(inner.now_ms() + inner.settings.handshake_ms));
    inner.fuses.add(&fuse);
    match socket.connect(&address.into()) {
        Err(error) if error.raw_os_error() != Some(libc::EINPROGRESS) => return Err(error),
        Ok(()) | Err(_) => {}
    }
    let second = socket.try_clone()?;
    let stream = TcpStream::from_std(socket.into())?;
    stream.writable(false).await?;
    if let Some(error) = second.take_error()? {
        return Err(error);
    }
    // Fails after a timeout.
    second.peer_addr().map_err(|_| io::ErrorKind::TimedOut)?;
    // io_uring waits for readiness only on blocking sockets.
    second.set_nonblocking(inner.handle.0.driver == DriverKind::Epoll)?;
    Ok((stream, fuse))
}

/// The dialer's part of the handshake.
async fn say_hello(
    inner: &Inner,
    wire: &Rc<Wire>,
    reading: &mut Reading,
    dial: &Dial,
    address: SocketAddr,
) -> Result<HelloInfo, DialError> {
    let failed = |source: WireError| DialError::Hello { address, source };
    let secret = inner.identity.secret();
    let hello = Hello {
        version_min: VERSION_MIN,
        version_max: VERSION_MAX,
        purpose: dial.purpose,
        wanted: dial.wanted,
        side: inner.side(secret.is_some()),
        disks: inner.disks(dial.expected),
    };
    let sent = with_history(hello.encode(), &inner.identity.history(dial.purpose));
    wire.queue(&Frame::Hello(sent.clone())).map_err(failed)?;
    let got = match wire.read_frame(reading).await.map_err(failed)? {
        Frame::Challenge(body) => body,
        Frame::Refusal(refusal) => {
            if refusal.code == RefusalCode::SlotCount {
                inner.identity.gatekeeper().see_slot_count(None, true);
            }
            return Err(DialError::Refused(refusal));
        }
        other => return Err(failed(FrameError::OutOfPlace(other.kind()).into())),
    };
    let challenge = Challenge::decode(&got)
        .ok_or_else(|| failed(WireError::Io("malformed challenge".to_owned())))?;
    let other = &challenge.side;
    let info = HelloInfo {
        version: challenge.version,
        node: other.node,
        incarnation: other.incarnation,
        shard: other.shard,
        shard_count: other.shard_count,
        cluster_id: other.cluster_id,
        is_proven: challenge.proof.is_some(),
        purpose: dial.purpose,
        disks: challenge.disks,
        address,
    };
    let mut proof = Bytes::new();
    let verdict = inner.judge_challenge(dial, &challenge, address);
    let verdict = verdict.and_then(|()| wire.ensure_is(other.node)).and_then(|()| {
        match (&secret, &challenge.proof) {
            (Some(secret), Some(theirs)) => {
                if !is_proof(secret.bytes(), Prover::Acceptor, &sent, &got, theirs) {
                    return Err(other_secret(other.node, inner.settings.node));
                }
                let ours = prove(secret.bytes(), Prover::Dialer, &sent, &got);
                proof = Bytes::copy_from_slice(&ours);
                Ok(())
            }
            (Some(secret), None) if secret.is_required() || other.has_secret => {
                Err(no_secret(other.node))
            }
            (Some(_) | None, _) => Ok(()),
        }
    });
    let verdict = verdict.and_then(|()| {
        inner.judge_slot_count(other).inspect_err(|_| {
            let is_fixed = other.cluster_id != 0;
            inner.identity.gatekeeper().see_slot_count(Some(other.slot_count), is_fixed);
        })
    });
    let verdict = verdict.and_then(|()| match dial.purpose {
        Purpose::Bundle => inner.identity.admit(&info, history_in(&got, challenge.encode().len())),
        Purpose::Control => Ok(()),
    });
    if let Err(refusal) = verdict {
        // Let the peer log the reason too.
        wire.queue(&Frame::Refusal(refusal.clone())).map_err(failed)?;
        return Err(DialError::Refused(refusal));
    }
    wire.queue(&Frame::Proof(proof)).map_err(failed)?;
    match wire.read_frame(reading).await.map_err(failed)? {
        Frame::Welcome => Ok(info),
        Frame::Refusal(refusal) => Err(DialError::Refused(refusal)),
        other => Err(failed(FrameError::OutOfPlace(other.kind()).into())),
    }
}

impl Inner {
    /// The name required in a peer's certificate.
    fn peer_name(&self, address: &str) -> Result<Option<ServerName<'static>>, DialError> {
        if self.settings.tls.is_none() {
            return Ok(None);
        }
        peer_name(address).map(Some).map_err(|fault| tls_refused(&address, &fault))
    }

    /// This end of a link.
    pub(crate) fn side(&self, has_secret: bool) -> Side {
        Side {
            node: self.settings.node,
            incarnation: self.settings.incarnation,
            shard: self.handle.shard().0,
            shard_count: self.settings.shard_count,
            slot_count: self.settings.slot_count,
            cluster_id: self.identity.cluster_id(),
            has_secret,
            nonce: self.identity.nonce(),
        }
    }

    /// This node's disk position and the last known position of `other`.
    pub(crate) fn disks(&self, other: Option<NodeId>) -> Disks {
        let gatekeeper = self.identity.gatekeeper();
        let other = other.map_or(0, |other| gatekeeper.disk_of(other));
        Disks { own: gatekeeper.disk(), other }
    }

    /// Rejects a peer from a different cluster.
    pub(crate) fn judge_side(&self, side: &Side, disks: &Disks) -> Result<(), Refusal> {
        let (own, other) = (self.identity.cluster_id(), side.cluster_id);
        if own != 0 && other != 0 && own != other {
            let text = format!(
                "node {} belongs to cluster {other:016x} ({} disk writes) and node {} to cluster {own:016x} ({} disk writes): check the peer addresses; to join one node to the other's cluster, start it with an empty data directory",
                side.node.0,
                disks.writes(),
                self.settings.node.0,
                self.disks(None).writes()
            );
            return Err(Refusal::new(RefusalCode::Cluster, text));
        }
        Ok(())
    }

    /// Requires equal Raft group counts. A node without data adopts its peers' count.
    pub(crate) fn judge_slot_count(&self, side: &Side) -> Result<(), Refusal> {
        let (own, other) = (self.settings.slot_count, side.slot_count);
        if own != other {
            let text = format!(
                "node {} has {other} Raft groups but node {} has {own}: a node without data adopts its peer's count, and an existing cluster keeps its own",
                side.node.0, self.settings.node.0
            );
            return Err(Refusal::new(RefusalCode::SlotCount, text));
        }
        Ok(())
    }

    fn judge_challenge(
        &self,
        dial: &Dial,
        challenge: &Challenge,
        address: SocketAddr,
    ) -> Result<(), Refusal> {
        if !(VERSION_MIN..=VERSION_MAX).contains(&challenge.version) {
            return Err(no_version(challenge.version, challenge.version));
        }
        let side = &challenge.side;
        if let Some(expected) = dial.expected
            && side.node != expected
        {
            let text = format!(
                "{address} is node {}, expected node {}: check the peer addresses",
                side.node.0, expected.0
            );
            return Err(Refusal::new(RefusalCode::OtherNode, text));
        }
        self.judge_side(side, &challenge.disks)
    }
}

pub(crate) fn no_version(min: u8, max: u8) -> Refusal {
    let text = format!(
        "link versions {min} to {max} are incompatible with {VERSION_MIN} to {VERSION_MAX}: upgrade one release at a time"
    );
    Refusal::new(RefusalCode::Version, text)
}

pub(crate) fn other_secret(a: NodeId, b: NodeId) -> Refusal {
    let text = format!(
        "nodes {} and {} have different secrets: set the same WK_CLUSTER_SECRET on all nodes",
        a.0, b.0
    );
    Refusal::new(RefusalCode::Secret, text)
}

pub(crate) fn no_secret(node: NodeId) -> Refusal {
    let text = format!(
        "node {} has no secret: set the WK_CLUSTER_SECRET that the other nodes have",
        node.0
    );
    Refusal::new(RefusalCode::Secret, text)
}
