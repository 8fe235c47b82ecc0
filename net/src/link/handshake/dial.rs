//! Outgoing links: DNS resolution, connection and handshake.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "any other frame is a protocol error during the handshake"
)]

use std::{fmt, io, net::SocketAddr, pin::pin, rc::Rc, time::Duration};

use bytes::Bytes;
use jindou_core::model::id::NodeId;
use monoio::net::TcpStream;
use rustls::pki_types::ServerName;
use socket2::{Domain, Protocol, Socket, Type};

use super::{
    identity::HelloInfo,
    mailbox::MailboxMessage,
    validate::{secret_mismatch, secret_missing, too_old, version_mismatch},
};
use crate::{
    link::{
        Inner, LinkError, LinkRejection, RejectionCode,
        deadline::SocketDeadline,
        frame::{Frame, FrameError},
        hello::{
            Challenge, Hello, Prover, Purpose, VERSION_MAX, VERSION_MIN, VERSION_OFFERED_MIN,
            prove, trailers_in, with_trailers,
        },
        socket::{LinkReader, LinkSocket, LinkSocketError, Traffic, prepare},
        waiters::Waiters,
    },
    runtime::{probe::DriverKind, rt},
    tls::session::{TlsSession, TlsSessionError, peer_name},
};

/// Maximum addresses tried per host.
const ADDRESS_COUNT_MAX: usize = 4;
/// A lookup without a DNS server hangs for many seconds. The last address is dialled at this interval meanwhile.
const LOOKUP_PATIENCE: Duration = Duration::from_millis(250);

/// A failure to establish a link.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DialError {
    #[error("{address}: {source}")]
    Resolve { address: String, source: io::Error },
    #[error("{address}: {source}")]
    Connect { address: SocketAddr, source: io::Error },
    #[error("{address}: {source}")]
    Hello { address: SocketAddr, source: LinkSocketError },
    #[error("{0}")]
    Rejected(LinkRejection),
    #[error("peer shards report different node identities")]
    Mixed,
}

pub(crate) struct EstablishedLink {
    pub(crate) wire: Rc<LinkSocket>,
    pub(crate) reading: LinkReader,
    pub(crate) info: HelloInfo,
}

#[derive(Clone)]
struct DialTarget {
    target_shard: u16,
    expected: Option<NodeId>,
    purpose: Purpose,
    traffic: Rc<Traffic>,
    /// The name required in the peer's TLS certificate.
    name: Option<ServerName<'static>>,
}

/// Opens links to this shard's partners on a node. The result is ordered by shard. The first link
/// reveals the shard count.
pub(crate) async fn bundle(
    inner: &Rc<Inner>,
    node: NodeId,
    address: &str,
    traffic: &Rc<Traffic>,
) -> Result<Vec<EstablishedLink>, DialError> {
    let dial = DialTarget {
        target_shard: 0,
        expected: Some(node),
        purpose: Purpose::Bundle,
        traffic: Rc::clone(traffic),
        name: inner.peer_name(address)?,
    };
    let (first, address) = open(inner, address, &dial).await?;
    let info = first.info;
    let targets = inner.partners(info.shard_count);
    // Separate tasks run the handshakes concurrently and are never cancelled.
    let others = Waiters::default();
    let mut waiting = Vec::new();
    for target_shard in targets.iter().copied().skip(1) {
        let (ticket, other) = others.wait();
        waiting.push(other);
        let (inner, others) = (Rc::clone(inner), others.clone());
        let dial = DialTarget { target_shard, ..dial.clone() };
        rt::spawn(async move {
            let open = open_at(&inner, address, &dial).await;
            others.complete(ticket, open);
        });
    }
    let mut opens = vec![Ok(first)];
    for other in waiting {
        opens.push(other.await);
    }
    let opens = opens.into_iter().collect::<Result<Vec<_>, _>>()?;
    let is_same = opens.iter().zip(targets).all(|(open, shard)| {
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
            let dial = DialTarget { target_shard: 0, expected: None, purpose, traffic, name };
            open(&inner, &address, &dial).await
        }
        Err(error) => Err(error),
    };
    let response = match opened {
        Ok((EstablishedLink { wire, mut reading, info }, _)) => {
            wire.deadline().set(Some(inner.now_ms() + inner.settings.control_ms));
            let response = request(&wire, &mut reading, body).await;
            wire.abort();
            response.map(|body| (info.node, body))
        }
        Err(DialError::Rejected(rejection)) => Err(LinkError::Rejected(rejection)),
        Err(error) => Err(LinkError::Broken(error.to_string())),
    };
    inner.controls.complete(ticket, response);
}

async fn request(
    wire: &Rc<LinkSocket>,
    reading: &mut LinkReader,
    body: Bytes,
) -> Result<Bytes, LinkError> {
    let broken = |error: LinkSocketError| LinkError::Broken(error.to_string());
    wire.queue(&Frame::ControlRequest { id: 0, body }).map_err(broken)?;
    match wire.read_frame(reading).await.map_err(broken)? {
        Frame::ControlResponse { body, .. } => Ok(body),
        Frame::Rejection(rejection) => Err(LinkError::Rejected(rejection)),
        other => Err(broken(FrameError::Unexpected(other.kind()).into())),
    }
}

/// Opens a link to host:port. While the name does not resolve, dials the address that last worked.
async fn open(
    inner: &Rc<Inner>,
    address: &str,
    dial: &DialTarget,
) -> Result<(EstablishedLink, SocketAddr), DialError> {
    if let Ok(address) = address.parse() {
        return Ok((open_at(inner, address, dial).await?, address));
    }
    let mut lookup = pin!(resolve(inner, address));
    let resolved = loop {
        if let Ok(resolved) = monoio::time::timeout(LOOKUP_PATIENCE, lookup.as_mut()).await {
            break resolved;
        }
        if let Some(open) = open_last(inner, address, dial).await {
            return Ok(open);
        }
    };
    let failed = |source| DialError::Resolve { address: address.to_owned(), source };
    let addresses = match resolved {
        Ok(addresses) => addresses,
        Err(error) => return open_last(inner, address, dial).await.ok_or_else(|| failed(error)),
    };
    let mut last_error = failed(io::ErrorKind::NotFound.into());
    for resolved in addresses.into_iter().take(ADDRESS_COUNT_MAX) {
        match open_at(inner, resolved, dial).await {
            Ok(open) => {
                let last = (open.info.node, resolved);
                inner.last_addresses.borrow_mut().insert(address.to_owned(), last);
                return Ok((open, resolved));
            }
            Err(error) => last_error = error,
        }
    }
    Err(last_error)
}

/// Dials the address at which a name last led to a node. It may have been reassigned since, so only
/// the same node is accepted, and a rejection says nothing about the peer.
async fn open_last(
    inner: &Rc<Inner>,
    name: &str,
    dial: &DialTarget,
) -> Option<(EstablishedLink, SocketAddr)> {
    let (node, address) = *inner.last_addresses.borrow().get(name)?;
    let dial = DialTarget { expected: dial.expected.or(Some(node)), ..dial.clone() };
    let open = open_at(inner, address, &dial).await.ok()?;
    if dial.purpose == Purpose::Bundle {
        tracing::warn!(name, %address, "failed to resolve a peer's name; using its last address");
    }
    Some((open, address))
}

/// Resolves host:port. DNS lookups run on a separate thread because they can take seconds.
async fn resolve(inner: &Rc<Inner>, address: &str) -> io::Result<Vec<SocketAddr>> {
    let mailbox =
        inner.identity.mailbox(inner.handle.shard().0).ok_or(io::ErrorKind::NotConnected)?;
    let (mailbox, address, resolver) =
        (mailbox.clone(), address.to_owned(), inner.settings.resolver);
    let (ticket, waiting) = inner.lookups.wait();
    std::thread::Builder::new().name("look-up".to_owned()).spawn(move || {
        let result = resolver(&address);
        // The dial has no timeout yet, so the result must not be dropped.
        mailbox.put_blocking(MailboxMessage::Resolved { ticket, result });
    })?;
    waiting.await
}

async fn open_at(
    inner: &Rc<Inner>,
    address: SocketAddr,
    dial: &DialTarget,
) -> Result<EstablishedLink, DialError> {
    let (stream, deadline) =
        connect(inner, address).await.map_err(|source| DialError::Connect { address, source })?;
    let settings = &inner.settings;
    let session = match (&settings.tls, &dial.name) {
        (Some(tls), Some(name)) => {
            let session = TlsSession::dialer(tls, name.clone());
            Some(session.map_err(|fault| tls_rejection(&address, &fault))?)
        }
        (_, _) => None,
    };
    let (size_max, traffic) = (settings.output_size_max, Rc::clone(&dial.traffic));
    let (wire, mut reading) =
        LinkSocket::new(stream, deadline, &inner.flusher, size_max, traffic, session);
    match dial_handshake(inner, &wire, &mut reading, dial, address).await {
        Ok(info) => {
            wire.deadline().set(None);
            wire.enable_fragments();
            reading.set_size_max(settings.frame_size_max);
            Ok(EstablishedLink { wire, reading, info })
        }
        Err(error) => {
            wire.finish();
            Err(match error {
                DialError::Hello { source: LinkSocketError::Tls(fault), .. } => {
                    tls_rejection(&address, &fault)
                }
                error => error,
            })
        }
    }
}

/// Reports a TLS error as a rejection, because it persists until the configuration changes.
fn tls_rejection(address: &dyn fmt::Display, error: &TlsSessionError) -> DialError {
    DialError::Rejected(LinkRejection::new(RejectionCode::Tls, format!("{address}: {error}")))
}

/// Connects. A timeout shuts the socket down instead of cancelling the operation.
async fn connect(
    inner: &Inner,
    address: SocketAddr,
) -> io::Result<(TcpStream, Rc<SocketDeadline>)> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    socket.set_nonblocking(true)?;
    prepare(&socket);
    let deadline = SocketDeadline::new(socket.try_clone()?);
    deadline.set(Some(inner.now_ms() + inner.settings.handshake_ms));
    inner.deadlines.add(&deadline);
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
    Ok((stream, deadline))
}

/// The dialer's part of the handshake.
async fn dial_handshake(
    inner: &Inner,
    wire: &Rc<LinkSocket>,
    reading: &mut LinkReader,
    dial: &DialTarget,
    address: SocketAddr,
) -> Result<HelloInfo, DialError> {
    let failed = |source: LinkSocketError| DialError::Hello { address, source };
    let secret = inner.identity.secret();
    let hello = Hello {
        version_min: VERSION_OFFERED_MIN,
        version_max: VERSION_MAX,
        purpose: dial.purpose,
        target_shard: dial.target_shard,
        side: inner.local_endpoint(secret.is_some()),
        disks: inner.disk_positions(dial.expected),
    };
    let offers = secret.as_ref().map(|secret| secret.offers(&hello.side.nonce)).unwrap_or_default();
    let sent = with_trailers(hello.encode(), &[&inner.identity.history(dial.purpose), &offers]);
    wire.queue(&Frame::Hello(sent.clone())).map_err(failed)?;
    let received = match wire.read_frame(reading).await.map_err(failed)? {
        Frame::Challenge(body) => body,
        // Supported releases compare group counts only after the challenge.
        Frame::Rejection(LinkRejection { code: RejectionCode::RaftGroupCount, .. }) => {
            return Err(DialError::Rejected(too_old(&format!("the node at {address}"))));
        }
        Frame::Rejection(rejection) => return Err(DialError::Rejected(rejection)),
        other => return Err(failed(FrameError::Unexpected(other.kind()).into())),
    };
    let challenge = Challenge::decode(&received)
        .ok_or_else(|| failed(LinkSocketError::Io("malformed challenge".to_owned())))?;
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
    let verdict = inner.validate_challenge(dial, &challenge, address);
    let verdict = verdict.and_then(|()| wire.verify_peer(other.node)).and_then(|()| {
        match (&secret, &challenge.proof) {
            (Some(secret), Some(theirs)) => {
                let key = secret
                    .verify_acceptor(&sent, &received, theirs)
                    .ok_or_else(|| secret_mismatch(other.node, inner.settings.node))?;
                let ours = prove(&key.bytes, Prover::Dialer, &sent, &received);
                proof = Bytes::copy_from_slice(&ours);
                Ok(())
            }
            (Some(secret), None) if secret.is_required() || other.has_secret => {
                Err(secret_missing(other.node))
            }
            (Some(_) | None, _) => Ok(()),
        }
    });
    let verdict = verdict.and_then(|()| {
        inner.validate_group_count(other).inspect_err(|_| {
            let is_fixed = other.cluster_id != 0;
            inner.identity.gatekeeper().on_group_count_mismatch(other.raft_group_count, is_fixed);
        })
    });
    let verdict = verdict.and_then(|()| match dial.purpose {
        Purpose::Bundle => {
            let [history] = trailers_in(&received, challenge.encode().len());
            inner.identity.admit(&info, history)
        }
        Purpose::Control => Ok(()),
    });
    if let Err(rejection) = verdict {
        // Let the peer log the reason too.
        wire.queue(&Frame::Rejection(rejection.clone())).map_err(failed)?;
        return Err(DialError::Rejected(rejection));
    }
    wire.queue(&Frame::Proof(proof)).map_err(failed)?;
    match wire.read_frame(reading).await.map_err(failed)? {
        Frame::Welcome => Ok(info),
        Frame::Rejection(rejection) => Err(DialError::Rejected(rejection)),
        other => Err(failed(FrameError::Unexpected(other.kind()).into())),
    }
}

impl Inner {
    /// The name required in a peer's certificate.
    fn peer_name(&self, address: &str) -> Result<Option<ServerName<'static>>, DialError> {
        if self.settings.tls.is_none() {
            return Ok(None);
        }
        peer_name(address).map(Some).map_err(|error| tls_rejection(&address, &error))
    }

    fn validate_challenge(
        &self,
        dial: &DialTarget,
        challenge: &Challenge,
        address: SocketAddr,
    ) -> Result<(), LinkRejection> {
        let side = &challenge.side;
        if !(VERSION_MIN..=VERSION_MAX).contains(&challenge.version) {
            return Err(version_mismatch(side.node, challenge.version, challenge.version));
        }
        if let Some(expected) = dial.expected
            && side.node != expected
        {
            let message = format!(
                "{address} is node {}, expected node {}: check the peer addresses",
                side.node.0, expected.0
            );
            return Err(LinkRejection::new(RejectionCode::OtherNode, message));
        }
        self.validate_cluster_id(side, &challenge.disks)
    }
}
