//! The per-connection decoder: socket bytes in, complete packets out.
//!
//! ```text
//! fed bytes ─► (PROXY) ─► (upgrade) ─► payload bytes ─► mode by first byte ─► packets
//! ```
//!
//! Packets are decoded in place. Only incomplete packets and unread input are buffered, so an idle
//! connection holds no heap memory.

mod feed;

use std::mem;

pub use feed::Feed;

use super::{
    frame::{Frame, FrameError, VERSION_LATEST},
    jsonrpc::{Dialect, OBJECT_SIZE_MAX, RpcError, RpcReply, RpcRequest, Scanner},
    proxy::ProxyError,
    websocket::{CloseCode, Reader, Role, UpgradeError, WebSocketError, accept_key},
};
use crate::protocol::forwarded::Forwarded;

/// The transport, above any TLS layer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Consecutive packets, after an optional PROXY header.
    Tcp,
    /// An optional PROXY header, an HTTP upgrade, then packets in WebSocket frames.
    Ws,
}

/// An item decoded from a connection.
#[derive(Debug)]
pub enum Incoming<'a> {
    /// The client address from a PROXY header or the upgrade request. Use it only if the proxy is
    /// trusted.
    Forwarded(Forwarded),
    /// A binary frame.
    Frame(Frame<'a>),
    /// A JSON-RPC request, or the error response for an invalid one.
    Rpc(Result<RpcRequest<'a>, RpcError>),
    /// A server's JSON-RPC object (clients only).
    Reply(RpcReply<'a>),
    /// The peer closed the WebSocket, and the close reply was appended. Nothing follows.
    Close,
}

/// A fatal protocol error. Flush `out`, then close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error(transparent)]
    Proxy(#[from] ProxyError),
    #[error(transparent)]
    WebSocket(#[from] WebSocketError),
    #[error(transparent)]
    Upgrade(#[from] UpgradeError),
    /// A JSON-RPC object above [`OBJECT_SIZE_MAX`].
    #[error("JSON-RPC object is above the limit of {OBJECT_SIZE_MAX} bytes")]
    ObjectOversized,
    /// A server's JSON-RPC object does not parse (clients only).
    #[error("malformed JSON-RPC reply")]
    Reply,
}

/// The state of the transport layer.
#[derive(Clone, Debug)]
enum TransportState {
    Tcp,
    /// Waiting for the request head.
    Upgrade,
    /// Waiting for the upgrade response, which must carry this accept key.
    Upgrading(Box<str>),
    Ws(Reader),
    /// A WebSocket that carried a malformed packet. Input is discarded, and the close frame is
    /// still to be sent.
    Discarding(Reader),
    /// Closed or failed: all further bytes are dropped.
    Done,
}

impl WireError {
    /// The WebSocket close code for this error.
    #[must_use]
    pub const fn close_code(&self) -> CloseCode {
        match self {
            Self::Frame(FrameError::Oversized { .. })
            | Self::WebSocket(WebSocketError::Oversized)
            | Self::ObjectOversized => CloseCode::TooBig,
            Self::Frame(_)
            | Self::Proxy(_)
            | Self::WebSocket(_)
            | Self::Upgrade(_)
            | Self::Reply => CloseCode::Protocol,
        }
    }
}

impl TransportState {
    /// Discards all further input.
    fn stop_reading(&mut self) {
        *self = match mem::replace(self, Self::Done) {
            Self::Ws(reader) => Self::Discarding(reader),
            Self::Tcp | Self::Upgrade | Self::Upgrading(_) | Self::Discarding(_) | Self::Done => {
                Self::Done
            }
        };
    }

    const fn is_stopped(&self) -> bool {
        matches!(self, Self::Discarding(_) | Self::Done)
    }
}

/// The protocol, which the first payload byte selects permanently (docs/reference/client-protocol.md#json-rpc).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    /// Checking for a PROXY header.
    Start,
    /// After any PROXY header.
    Detect {
        /// White space was skipped; only `{` may follow.
        saw_whitespace: bool,
    },
    Binary,
    Json(Scanner),
}

/// The state of one connection's reader between two reads.
#[derive(Clone, Debug)]
pub struct Inbound {
    transport: TransportState,
    mode: Mode,
    role: Role,
    json_allowed: bool,
    dialect: Option<Dialect>,
    version: u8,
    /// The number of bytes at the front of `raw` that are already unmasked payload.
    ready: usize,
    /// Buffered socket bytes: a partial header or unread input.
    raw: Vec<u8>,
    /// The start of an incomplete packet.
    part: Vec<u8>,
}

impl Inbound {
    /// A server's connection that was just accepted. With `json_allowed` false (`disableJSONRPC`)
    /// everything is binary. Until [`Inbound::set_version`], frames are read at the latest
    /// version (CONNECT is the same at all).
    #[must_use]
    pub const fn new(transport: Transport, json_allowed: bool) -> Self {
        let link = match transport {
            Transport::Tcp => TransportState::Tcp,
            Transport::Ws => TransportState::Upgrade,
        };
        Self {
            transport: link,
            mode: Mode::Start,
            role: Role::Server,
            json_allowed,
            dialect: None,
            version: VERSION_LATEST,
            ready: 0,
            raw: Vec::new(),
            part: Vec::new(),
        }
    }

    /// A client's connection. On [`Transport::Ws`] the caller has sent
    /// [`client_request`](super::websocket::client_request) with this key; on TCP the key is not used.
    #[must_use]
    pub fn client(transport: Transport, json: bool, key: &str) -> Self {
        let link = match transport {
            Transport::Tcp => TransportState::Tcp,
            Transport::Ws => TransportState::Upgrading(accept_key(key).into()),
        };
        let mode = if json { Mode::Json(Scanner::default()) } else { Mode::Binary };
        Self { transport: link, mode, role: Role::Client, ..Self::new(transport, json) }
    }

    /// Sets the negotiated version for subsequent frames.
    pub fn set_version(&mut self, version: u8) {
        self.version = version;
    }

    /// Whether the connection speaks JSON-RPC; `None` until its first byte.
    #[must_use]
    pub const fn is_json(&self) -> Option<bool> {
        match self.mode {
            Mode::Start | Mode::Detect { .. } => None,
            Mode::Binary => Some(false),
            Mode::Json(_) => Some(true),
        }
    }

    /// The JSON-RPC dialect that the WebSocket URL selected, if any.
    #[must_use]
    pub const fn dialect(&self) -> Option<Dialect> {
        self.dialect
    }

    /// Whether the transport is up: always on TCP, after the upgrade on WebSocket.
    #[must_use]
    pub const fn is_open(&self) -> bool {
        matches!(self.transport, TransportState::Tcp | TransportState::Ws(_))
    }

    /// Closes the connection locally, appending a WebSocket close frame if one is due. Write
    /// nothing after it.
    pub fn close(&mut self, code: CloseCode, out: &mut Vec<u8>) {
        if let TransportState::Ws(reader) | TransportState::Discarding(reader) = &self.transport {
            reader.close(code, out);
        }
        self.transport = TransportState::Done;
    }

    /// Sends a ping on an open WebSocket, which also keeps intermediate proxies from timing out.
    pub fn ping(&self, out: &mut Vec<u8>) {
        if let TransportState::Ws(reader) = &self.transport {
            reader.ping(out);
        }
    }

    /// Whether these bytes are exactly a reply to [`Self::ping`]. Browsers reply automatically,
    /// even for a suspended page.
    #[must_use]
    pub(crate) fn is_pong(&self, bytes: &[u8]) -> bool {
        self.raw.is_empty()
            && matches!(&self.transport, TransportState::Ws(reader) if reader.is_pong(bytes))
    }

    /// Whether input is buffered that has not been examined.
    #[must_use]
    pub(crate) const fn has_unread(&self) -> bool {
        !self.raw.is_empty()
    }

    /// Heap bytes used for incomplete or unread input.
    #[must_use]
    pub fn buffered_size(&self) -> usize {
        self.raw.capacity() + self.part.capacity()
    }

    /// Supplies the next bytes; WebSocket payloads are unmasked in place. Call [`Feed::next`] until
    /// it returns `None`. Input left when the feed is dropped is buffered for the next feed, which
    /// may be empty.
    pub fn feed<'b>(&'b mut self, bytes: &'b mut [u8]) -> Feed<'b> {
        let ready = 0..mem::take(&mut self.ready);
        let mut buffered = mem::take(&mut self.raw);
        if !buffered.is_empty() {
            buffered.extend_from_slice(bytes);
            return Feed {
                offset: ready.end,
                ready,
                buffered,
                fresh: &mut [],
                taken: false,
                inbound: self,
            };
        }
        Feed { offset: 0, ready: 0..0, buffered, fresh: bytes, taken: false, inbound: self }
    }
}
