//! Accepts sockets on the cluster port, reads the hello and passes each socket to its target shard.
//!
//! The TLS handshake also happens here, since it precedes the hello. If only one side uses TLS, the
//! rejection is sent in plaintext.

use std::{
    net::{self, Shutdown, SocketAddr},
    rc::{Rc, Weak},
};

use bytes::Bytes;
use monoio::{
    io::{AsyncReadRent, AsyncWriteRentExt},
    net::TcpStream,
};

use super::mailbox::{MailboxMessage, SocketHandoff};
use crate::{
    link::{
        Inner, LinkRejection, RejectionCode,
        deadline::SocketDeadline,
        frame::{Frame, FrameReader, HANDSHAKE_SIZE_MAX},
        hello::{Hello, Purpose},
        incoming::serve,
        socket::{LinkReader, LinkSocket, duplicate, prepare},
        topology::partners,
    },
    listener::Accept,
    runtime::{
        handle::Handle,
        rt::{self, is_transient},
    },
    sys,
    tls::session::{OTHER_IS_PLAIN, OTHER_IS_TLS, SNIFF_SIZE, TlsSession, TlsSessionError, is_tls},
};

/// How long a rejected peer has to close.
const LINGER_MS: u64 = 1_000;
/// Minimum interval between warnings about rejected peers, which retry continuously.
const REJECTION_LOG_INTERVAL_MS: u64 = 10_000;

/// Accepts sockets on the cluster port.
pub(crate) struct LinkAcceptor(pub(crate) Weak<Inner>);

impl Accept for LinkAcceptor {
    fn accepted(&self, handle: &Handle, stream: TcpStream, peer: SocketAddr) {
        let Some(inner) = self.0.upgrade() else { return };
        if inner.settings.admission.admit(&stream, peer.ip()).is_none() {
            handle.0.counters.link_rejections.add(1);
            return;
        }
        rt::spawn(accept_link(inner, stream, peer));
    }
}

/// Counts a socket against the concurrent handshake limit.
pub(crate) struct HandshakePermit(Rc<Inner>);

impl HandshakePermit {
    fn new(inner: &Rc<Inner>) -> Option<Self> {
        let count = &inner.handshake_count;
        if count.get() >= inner.settings.handshake_count_max || inner.is_stopped.get() {
            return None;
        }
        count.set(count.get() + 1);
        Some(Self(Rc::clone(inner)))
    }
}

impl Drop for HandshakePermit {
    fn drop(&mut self) {
        let count = &self.0.handshake_count;
        count.set(count.get() - 1);
    }
}

/// A socket whose hello has been received.
pub(crate) struct PendingLink {
    pub(crate) stream: TcpStream,
    pub(crate) address: SocketAddr,
    /// The hello's body.
    pub(crate) hello: Bytes,
    pub(crate) session: Option<TlsSession>,
}

/// A failure to receive a hello.
enum HelloError {
    /// Invalid input or a disconnect; needs no response.
    Invalid,
    /// TLS failed. The session may have an alert to send.
    Tls(TlsSession, TlsSessionError),
    /// Only one side uses TLS.
    TlsMismatch {
        /// The message for the local log.
        ours: &'static str,
        /// The message for the peer's log.
        theirs: &'static str,
    },
}

/// Reads a hello and passes the socket to its target shard. Closes it on any other input.
async fn accept_link(inner: Rc<Inner>, mut stream: TcpStream, address: SocketAddr) {
    let Some(permit) = HandshakePermit::new(&inner) else {
        inner.handle.counters().link_rejections.add(1);
        return;
    };
    let Ok(socket) = duplicate(&stream) else {
        return;
    };
    prepare(&socket);
    let deadline = SocketDeadline::new(socket);
    deadline.set(Some(inner.now_ms() + inner.settings.handshake_ms));
    inner.deadlines.add(&deadline);
    let (hello, session) = match read_hello(&inner, &mut stream).await {
        Ok(pending) => pending,
        Err(reason) => {
            inner.handle.counters().link_rejections.add(1);
            return inner.reject_socket(stream, deadline, address, reason).await;
        }
    };
    let target_shard = Hello::decode(&hello).map_or(0, |hello| inner.target_shard(&hello));
    let own = inner.handle.shard().0;
    if target_shard == own || target_shard >= inner.settings.shard_count {
        let pending = PendingLink { stream, address, hello, session };
        return serve(inner, deadline, pending, permit).await;
    }
    drop(deadline);
    if let Ok(second) = sys::duplicate(&stream)
        && let Some(mailbox) = inner.identity.mailbox(target_shard)
    {
        let stream = net::TcpStream::from(second);
        // If the shard has not started or its mailbox is full, the dialer retries.
        let _ =
            mailbox.put(MailboxMessage::Socket(SocketHandoff { stream, address, hello, session }));
    }
}

/// Reads once. Returns `None` on EOF or error.
async fn read(stream: &mut TcpStream, mut buffer: Vec<u8>) -> Option<Vec<u8>> {
    loop {
        let result;
        (result, buffer) = stream.read(buffer).await;
        match result {
            Ok(0) => return None,
            Ok(_) => return Some(buffer),
            Err(error) if is_transient(&error) => {}
            Err(_) => return None,
        }
    }
}

/// Returns the hello's body and the TLS session. The hello must be the only frame received.
async fn read_hello(
    inner: &Inner,
    stream: &mut TcpStream,
) -> Result<(Bytes, Option<TlsSession>), HelloError> {
    let mut begin = Vec::new();
    let mut buffer = Vec::with_capacity(HANDSHAKE_SIZE_MAX);
    while begin.len() < SNIFF_SIZE {
        buffer = read(stream, buffer).await.ok_or(HelloError::Invalid)?;
        begin.extend_from_slice(&buffer);
    }
    match (is_tls(&begin), &inner.settings.tls) {
        (false, None) => Ok((read_plain_hello(stream, &begin, buffer).await?, None)),
        (true, Some(tls)) => {
            let session = TlsSession::acceptor(tls).map_err(|_| HelloError::Invalid)?;
            let (hello, session) = read_tls_hello(stream, session, begin, buffer).await?;
            Ok((hello, Some(session)))
        }
        (true, None) => Err(HelloError::TlsMismatch { ours: OTHER_IS_TLS, theirs: OTHER_IS_PLAIN }),
        (false, Some(_)) => {
            // Do not respond to invalid input.
            read_plain_hello(stream, &begin, buffer).await?;
            Err(HelloError::TlsMismatch { ours: OTHER_IS_PLAIN, theirs: OTHER_IS_TLS })
        }
    }
}

/// Returns the hello if it is complete. Trailing bytes are an error.
fn take_hello(reader: &mut FrameReader) -> Result<Option<Bytes>, HelloError> {
    match reader.next().map_err(|_| HelloError::Invalid)? {
        Some(Frame::Hello(body)) if reader.buffered_size() == 0 => Ok(Some(body)),
        Some(_) => Err(HelloError::Invalid),
        None => Ok(None),
    }
}

async fn read_plain_hello(
    stream: &mut TcpStream,
    begin: &[u8],
    mut buffer: Vec<u8>,
) -> Result<Bytes, HelloError> {
    let mut reader = FrameReader::new(HANDSHAKE_SIZE_MAX);
    reader.push(begin);
    loop {
        if let Some(body) = take_hello(&mut reader)? {
            return Ok(body);
        }
        buffer = read(stream, buffer).await.ok_or(HelloError::Invalid)?;
        reader.push(&buffer);
    }
}

async fn read_tls_hello(
    stream: &mut TcpStream,
    mut session: TlsSession,
    mut ciphertext: Vec<u8>,
    mut buffer: Vec<u8>,
) -> Result<(Bytes, TlsSession), HelloError> {
    let mut reader = FrameReader::new(HANDSHAKE_SIZE_MAX);
    loop {
        if let Err(error) = session.decrypt(&ciphertext, |plain| reader.push(plain)) {
            return Err(HelloError::Tls(session, error));
        }
        let hello = take_hello(&mut reader)?;
        flush_tls(stream, &mut session).await.ok_or(HelloError::Invalid)?;
        if let Some(body) = hello {
            return Ok((body, session));
        }
        buffer = read(stream, buffer).await.ok_or(HelloError::Invalid)?;
        ciphertext.clear();
        ciphertext.extend_from_slice(&buffer);
    }
}

/// Sends pending TLS records.
async fn flush_tls(stream: &mut TcpStream, session: &mut TlsSession) -> Option<()> {
    let mut out = Vec::new();
    session.take_output(&mut out).ok()?;
    if out.is_empty() {
        return Some(());
    }
    stream.write_all(out).await.0.ok().map(|_| ())
}

impl Inner {
    /// The shard that serves a link; see [`Hello::target_shard`].
    pub(super) fn target_shard(&self, hello: &Hello) -> u16 {
        if hello.purpose != Purpose::Bundle || hello.target_shard != 0 {
            return hello.target_shard;
        }
        let (side, own) = (&hello.side, &self.settings);
        let partners =
            partners(side.shard, side.shard_count, own.shard_count, own.raft_group_count);
        partners.first().copied().unwrap_or(0)
    }

    /// Takes a socket that another shard has accepted.
    pub(crate) fn take_over(self: &Rc<Self>, caller: SocketHandoff) {
        let Some(permit) = HandshakePermit::new(self) else {
            self.handle.counters().link_rejections.add(1);
            return;
        };
        let SocketHandoff { stream, address, hello, session } = caller;
        let Ok(stream) = TcpStream::from_std(stream) else {
            return;
        };
        let Ok(socket) = duplicate(&stream) else {
            return;
        };
        let deadline = SocketDeadline::new(socket);
        deadline.set(Some(self.now_ms() + self.settings.handshake_ms));
        self.deadlines.add(&deadline);
        let pending = PendingLink { stream, address, hello, session };
        rt::spawn(serve(Rc::clone(self), deadline, pending, permit));
    }

    /// Closes a socket that sent no valid hello.
    async fn reject_socket(
        &self,
        mut stream: TcpStream,
        deadline: Rc<SocketDeadline>,
        address: SocketAddr,
        reason: HelloError,
    ) {
        match reason {
            HelloError::Invalid => {
                tracing::debug!(%address, "no valid hello received on cluster port");
            }
            HelloError::Tls(mut session, error) => {
                self.log_rejection(address, &error.to_string());
                if flush_tls(&mut stream, &mut session).await.is_some() {
                    self.linger(&mut stream, &deadline).await;
                }
            }
            HelloError::TlsMismatch { ours, theirs } => {
                self.log_rejection(address, ours);
                let (size_max, traffic) = (self.settings.output_size_max, Rc::default());
                let (wire, mut reading) =
                    LinkSocket::new(stream, deadline, &self.flusher, size_max, traffic, None);
                let rejection = LinkRejection::new(RejectionCode::Tls, theirs.to_owned());
                self.reject(&wire, &mut reading, rejection).await;
            }
        }
    }

    /// Sends a rejection and waits for the peer to close. Closing with unread input would reset the
    /// connection and could discard the rejection.
    pub(crate) async fn reject(
        &self,
        wire: &Rc<LinkSocket>,
        reading: &mut LinkReader,
        rejection: LinkRejection,
    ) {
        let _ = wire.queue(&Frame::Rejection(rejection));
        wire.finish();
        wire.deadline().set(Some(self.now_ms() + LINGER_MS));
        wire.discard_input(reading).await;
    }

    /// Performs a lingering close on a socket that is not yet a link.
    async fn linger(&self, stream: &mut TcpStream, deadline: &SocketDeadline) {
        // The peer may already have closed.
        let _ = deadline.socket.shutdown(Shutdown::Write);
        deadline.set(Some(self.now_ms() + LINGER_MS));
        let mut buffer = Vec::with_capacity(HANDSHAKE_SIZE_MAX);
        while let Some(read) = read(stream, buffer).await {
            buffer = read;
        }
    }

    pub(crate) fn log_rejection(&self, address: SocketAddr, text: &str) {
        let now_ms = self.now_ms();
        let logged_ms = self.rejection_logged_ms.get();
        if logged_ms.is_some_and(|logged_ms| now_ms < logged_ms + REJECTION_LOG_INTERVAL_MS) {
            tracing::debug!(%address, reason = %text, "peer link rejected");
        } else {
            self.rejection_logged_ms.set(Some(now_ms));
            tracing::warn!(%address, reason = %text, "peer link rejected");
        }
    }
}
