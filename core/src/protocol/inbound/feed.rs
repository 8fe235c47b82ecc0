//! Decodes the bytes of one socket read into packets.

use std::{mem, ops::Range};

use super::{Inbound, Incoming, Mode, TransportState, WireError};
use crate::protocol::{
    forwarded::Forwarded,
    frame::{self, FrameError},
    jsonrpc::{self, OBJECT_SIZE_MAX, RpcError, Scan, Scanner},
    proxy::{self, Proxy},
    websocket::{self, Reader, Role, Step, client_response},
};

/// A cursor over received bytes. Dropping it buffers the unread remainder.
#[derive(Debug)]
pub struct Feed<'b> {
    pub(super) inbound: &'b mut Inbound,
    /// Used instead of `fresh` if input was already buffered.
    pub(super) buffered: Vec<u8>,
    pub(super) fresh: &'b mut [u8],
    /// Unread payload bytes. Unless it is empty, `ready.end` equals `offset`.
    pub(super) ready: Range<usize>,
    /// The number of socket bytes consumed.
    pub(super) offset: usize,
    /// The packet in `Inbound::part` was returned to the caller.
    pub(super) taken: bool,
}

/// A packet whose boundaries are known.
enum Found {
    Forwarded(Forwarded),
    Garbage(RpcError),
    Close,
    /// In `Inbound::part`.
    Part,
    /// At this range of the input.
    InPlace(Range<usize>),
}

/// The result of reading from the transport layer.
enum Refill {
    Payload,
    Forwarded(Forwarded),
    Nothing,
    Close,
}

impl Feed<'_> {
    /// The next packet, or `None` if the remainder is incomplete. Transport responses (upgrade,
    /// pong, close) are appended to `out`, even on error.
    ///
    /// # Errors
    /// See [`WireError`]. Earlier packets have already been returned, and later calls return
    /// `None`.
    pub fn next(&mut self, out: &mut Vec<u8>) -> Result<Option<Incoming<'_>>, WireError> {
        let found = match self.find(out) {
            Ok(Some(found)) => found,
            Ok(None) => return Ok(None),
            Err(error) => {
                self.finish(matches!(error, WireError::WebSocket(_)));
                return Err(error);
            }
        };
        let range = match found {
            Found::Forwarded(peer) => return Ok(Some(Incoming::Forwarded(peer))),
            Found::Garbage(error) => return Ok(Some(Incoming::Rpc(Err(error)))),
            Found::Part => None,
            Found::Close => {
                self.finish(true);
                return Ok(Some(Incoming::Close));
            }
            Found::InPlace(range) => Some(range),
        };
        let Inbound { mode, role, version, part, transport, .. } = &mut *self.inbound;
        let packet = match range {
            None => part.as_slice(),
            Some(range) => {
                let data = if self.buffered.is_empty() { &*self.fresh } else { &self.buffered };
                data.get(range).unwrap_or_default()
            }
        };
        let decoded = match (&mode, *role) {
            (Mode::Json(_), Role::Server) => {
                return Ok(Some(Incoming::Rpc(jsonrpc::decode(packet))));
            }
            (Mode::Json(_), Role::Client) => {
                jsonrpc::decode_reply(packet).map(Incoming::Reply).map_err(|_| WireError::Reply)
            }
            (Mode::Start | Mode::Detect { .. } | Mode::Binary, _) => {
                match frame::decode(packet, *version) {
                    Ok(Some((frame, _))) => Ok(Incoming::Frame(frame)),
                    Ok(None) => Err(FrameError::BodyShort.into()),
                    Err(error) => Err(error.into()),
                }
            }
        };
        if decoded.is_err() {
            transport.stop_reading();
        }
        decoded.map(Some)
    }

    /// Sets the negotiated version for subsequent frames.
    pub fn set_version(&mut self, version: u8) {
        self.inbound.version = version;
    }

    /// See [`Inbound::is_json`].
    #[must_use]
    pub const fn is_json(&self) -> Option<bool> {
        self.inbound.is_json()
    }

    /// Discards all remaining and future input. `is_closed`: a close frame was written.
    fn finish(&mut self, is_closed: bool) {
        if is_closed {
            self.inbound.transport = TransportState::Done;
        }
        self.inbound.transport.stop_reading();
        self.inbound.part = Vec::new();
        self.buffered = Vec::new();
        self.fresh = &mut [];
        (self.ready, self.offset) = (0..0, 0);
    }

    fn data(&self) -> &[u8] {
        if self.buffered.is_empty() { self.fresh } else { &self.buffered }
    }

    fn find(&mut self, out: &mut Vec<u8>) -> Result<Option<Found>, WireError> {
        if mem::take(&mut self.taken) {
            self.inbound.part = Vec::new();
        }
        if self.inbound.transport.is_stopped() {
            return Ok(None);
        }
        loop {
            if !self.ready.is_empty() {
                if let Some(found) = self.packet()? {
                    return Ok(Some(found));
                }
                continue;
            }
            match self.refill(out)? {
                Refill::Payload => {}
                Refill::Forwarded(peer) => return Ok(Some(Found::Forwarded(peer))),
                Refill::Nothing => return Ok(None),
                Refill::Close => return Ok(Some(Found::Close)),
            }
        }
    }

    /// A PROXY header before the upgrade request. It takes precedence over the request's headers,
    /// which such a proxy passes through from the client.
    fn header_before_upgrade(&mut self) -> Result<Option<Refill>, WireError> {
        Ok(match proxy::parse(self.data().get(self.offset..).unwrap_or_default())? {
            Proxy::Absent => None,
            Proxy::Incomplete => Some(Refill::Nothing),
            Proxy::Header { size, peer } => {
                self.offset += size;
                self.inbound.mode = Mode::Detect { saw_whitespace: false };
                Some(Refill::Forwarded(peer.map(Forwarded::from).unwrap_or_default()))
            }
        })
    }

    /// Gets payload bytes from the transport.
    fn refill(&mut self, out: &mut Vec<u8>) -> Result<Refill, WireError> {
        if matches!(
            (&self.inbound.transport, self.inbound.mode),
            (TransportState::Upgrade, Mode::Start)
        ) && let Some(refill) = self.header_before_upgrade()?
        {
            return Ok(refill);
        }
        let data = if self.buffered.is_empty() { &mut *self.fresh } else { &mut self.buffered };
        let rest = data.get(self.offset..).unwrap_or_default();
        if rest.is_empty() {
            return Ok(Refill::Nothing);
        }
        match &mut self.inbound.transport {
            TransportState::Tcp => {
                self.ready = self.offset..data.len();
                self.offset = data.len();
                Ok(Refill::Payload)
            }
            TransportState::Upgrade => {
                let Some(upgrade) = websocket::upgrade(rest, out)? else {
                    return Ok(Refill::Nothing);
                };
                self.offset += upgrade.size;
                self.inbound.dialect = upgrade.dialect;
                self.inbound.transport = TransportState::Ws(Reader::new(self.inbound.role));
                Ok(match upgrade.forwarded.is_empty() {
                    true => Refill::Payload,
                    false => Refill::Forwarded(upgrade.forwarded),
                })
            }
            TransportState::Upgrading(accept) => {
                let Some(size) = client_response(rest, accept)? else {
                    return Ok(Refill::Nothing);
                };
                self.offset += size;
                self.inbound.transport = TransportState::Ws(Reader::new(self.inbound.role));
                Ok(Refill::Payload)
            }
            TransportState::Ws(reader) => match reader.step(data, &mut self.offset, out)? {
                Step::Data(range) => {
                    self.ready = range;
                    Ok(Refill::Payload)
                }
                Step::Incomplete => Ok(Refill::Nothing),
                Step::Close => Ok(Refill::Close),
            },
            TransportState::Discarding(_) | TransportState::Done => {
                self.offset = data.len();
                Ok(Refill::Nothing)
            }
        }
    }

    /// Looks for a packet in the non-empty `ready` range, moving an incomplete one to
    /// `Inbound::part`. On `None`, either `ready` is empty or the mode has changed.
    fn packet(&mut self) -> Result<Option<Found>, WireError> {
        match self.inbound.mode {
            Mode::Start => self.start(),
            Mode::Detect { saw_whitespace } => self.detect(saw_whitespace),
            Mode::Binary => self.binary(),
            Mode::Json(scanner) => self.json(scanner),
        }
    }

    /// A PROXY header, on TCP.
    fn start(&mut self) -> Result<Option<Found>, WireError> {
        self.unread();
        let ready = self.data().get(self.ready.clone()).unwrap_or_default();
        let found = match self.inbound.transport {
            TransportState::Tcp => proxy::parse(ready)?,
            TransportState::Upgrade
            | TransportState::Upgrading(_)
            | TransportState::Ws(_)
            | TransportState::Discarding(_)
            | TransportState::Done => Proxy::Absent,
        };
        match found {
            Proxy::Incomplete => {
                self.buffer_partial(self.ready.len());
                Ok(None)
            }
            Proxy::Absent => {
                self.inbound.mode = Mode::Detect { saw_whitespace: false };
                Ok(None)
            }
            Proxy::Header { size, peer } => {
                self.ready.start += size;
                self.inbound.mode = Mode::Detect { saw_whitespace: false };
                Ok(peer.map(|peer| Found::Forwarded(peer.into())))
            }
        }
    }

    /// The first non-whitespace byte distinguishes JSON-RPC from binary
    /// (docs/reference/client-protocol.md#json-rpc).
    fn detect(&mut self, mut saw_whitespace: bool) -> Result<Option<Found>, WireError> {
        if !self.inbound.json_allowed {
            self.inbound.mode = Mode::Binary;
            return Ok(None);
        }
        // A text message implies JSON-RPC, except that some clients send a binary CONNECT as text.
        let is_text =
            matches!(&self.inbound.transport, TransportState::Ws(reader) if reader.is_text());
        while let Some(&byte) = self.data().get(self.ready.clone()).and_then(<[u8]>::first) {
            match byte {
                b' ' | b'\t' | b'\r' | b'\n' => {
                    self.ready.start += 1;
                    saw_whitespace = true;
                    self.inbound.mode = Mode::Detect { saw_whitespace };
                }
                _ if byte == b'{' || (is_text && byte >= b' ') => {
                    self.inbound.mode = Mode::Json(Scanner::default());
                    break;
                }
                // As frames, tab and line ends are of type 0.
                _ if saw_whitespace => return Err(FrameError::TypeReserved(0).into()),
                _ => {
                    self.inbound.mode = Mode::Binary;
                    break;
                }
            }
        }
        Ok(None)
    }

    fn binary(&mut self) -> Result<Option<Found>, WireError> {
        if self.inbound.part.is_empty() {
            let start = self.ready.start;
            let ready = self.data().get(self.ready.clone()).unwrap_or_default();
            return match frame::size(ready)? {
                Some(size) if size <= ready.len() => {
                    self.ready.start += size;
                    Ok(Some(Found::InPlace(start..start + size)))
                }
                Some(_) | None => {
                    self.buffer_partial(self.ready.len());
                    Ok(None)
                }
            };
        }
        loop {
            let Some(size) = frame::size(&self.inbound.part)? else {
                if self.ready.is_empty() {
                    return Ok(None);
                }
                self.buffer_partial(1);
                continue;
            };
            let missing = size.saturating_sub(self.inbound.part.len());
            self.buffer_partial(missing.min(self.ready.len()));
            if self.inbound.part.len() < size {
                return Ok(None);
            }
            self.taken = true;
            return Ok(Some(Found::Part));
        }
    }

    fn json(&mut self, mut scanner: Scanner) -> Result<Option<Found>, WireError> {
        let scan = scanner.scan(self.data().get(self.ready.clone()).unwrap_or_default());
        self.inbound.mode = Mode::Json(scanner);
        let found = match scan {
            Scan::Blank => {
                self.ready.start = self.ready.end;
                None
            }
            Scan::Garbage { skip, error } => {
                self.ready.start += skip;
                return Ok(Some(Found::Garbage(error)));
            }
            Scan::Partial { skip } => {
                self.ready.start += skip;
                self.buffer_partial(self.ready.len());
                None
            }
            Scan::Complete { skip, end } if self.inbound.part.is_empty() => {
                let range = self.ready.start + skip..self.ready.start + end;
                self.ready.start = range.end;
                if range.len() > OBJECT_SIZE_MAX {
                    return Err(WireError::ObjectOversized);
                }
                Some(Found::InPlace(range))
            }
            Scan::Complete { end, .. } => {
                self.buffer_partial(end);
                self.taken = true;
                Some(Found::Part)
            }
        };
        if self.inbound.part.len() > OBJECT_SIZE_MAX {
            return Err(WireError::ObjectOversized);
        }
        Ok(found)
    }

    /// Moves bytes from the front of `ready` to the end of the partial packet.
    fn buffer_partial(&mut self, size: usize) {
        let end = self.ready.start + size;
        let data = if self.buffered.is_empty() { &*self.fresh } else { &self.buffered };
        let bytes = data.get(self.ready.start..end).unwrap_or_default();
        self.inbound.part.extend_from_slice(bytes);
        self.ready.start = end;
    }

    /// Joins the partial packet and `ready` into contiguous memory. Happens at most once per read,
    /// and only while a PROXY header is incomplete.
    fn unread(&mut self) {
        if self.inbound.part.is_empty() {
            return;
        }
        let mut joined = mem::take(&mut self.inbound.part);
        let part_size = joined.len();
        joined.extend_from_slice(self.data().get(self.ready.start..).unwrap_or_default());
        self.offset = self.offset - self.ready.start + part_size;
        self.ready = 0..self.ready.len() + part_size;
        self.buffered = joined;
    }
}

impl Drop for Feed<'_> {
    fn drop(&mut self) {
        if self.taken {
            self.inbound.part = Vec::new();
        }
        if self.inbound.transport.is_stopped() {
            self.inbound.part = Vec::new();
            return;
        }
        let start = if self.ready.is_empty() { self.offset } else { self.ready.start };
        self.inbound.ready = self.ready.len();
        let rest = self.data().get(start..).unwrap_or_default();
        if !rest.is_empty() {
            self.inbound.raw = rest.to_vec();
        }
    }
}
