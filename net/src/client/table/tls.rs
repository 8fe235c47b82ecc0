//! TLS client connections. The state machine sees a connection only after its handshake, and
//! handles only plaintext. Output is encrypted when a send starts, so that a burst produces few
//! records.

use std::net::SocketAddr;

use jindou_core::{
    effect::{Event, Inbox, Port},
    model::id::ConnId,
};

use super::{ConnTable, Phase, find, handshakes::Slot};
use crate::{
    client::proxy_header::ProxyHeader,
    tls::{client_session::ClientSession, session::TlsSessionError},
};

/// Minimum interval between a shard's warnings about failed handshakes.
const LOG_INTERVAL_MS: u64 = 10_000;

/// A connection that the state machine has not seen yet.
struct PendingOpen {
    port: Port,
    peer: SocketAddr,
    header: ProxyHeader,
}

impl PendingOpen {
    /// Replays the PROXY header before the plaintext, so that the state machine applies
    /// `trustedProxies` as it does without TLS.
    fn announce(self, conn: ConnId, inbox: &mut Inbox) {
        inbox.events.push(Event::Opened { conn, port: self.port, peer: self.peer });
        if !self.header.bytes.is_empty() {
            inbox.push_bytes(conn, &self.header.bytes, 0);
        }
    }
}

/// The TLS side of a connection.
pub(crate) struct ConnTls {
    session: ClientSession,
    /// The `Event::Opened` to emit after the handshake; `None` once emitted.
    pending_open: Option<Box<PendingOpen>>,
    /// `None` once the handshake has completed or the connection is closing.
    pub(super) slot: Option<Slot>,
    /// Whether `close_notify` has been queued.
    is_finished: bool,
}

/// The result of processing received bytes.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ReceiveOutcome {
    /// Passed to the state machine or buffered by the TLS session.
    Accepted,
    /// The peer sent `close_notify`.
    Ended,
    /// A TLS error closes the connection. `must_notify` is set if the state machine knows the
    /// connection.
    Invalid { must_notify: bool },
}

impl ConnTls {
    /// Creates the state for a new handshake.
    pub(crate) fn new(session: ClientSession, port: Port, peer: SocketAddr) -> Self {
        let pending_open =
            Some(Box::new(PendingOpen { port, peer, header: ProxyHeader::default() }));
        Self { session, pending_open, slot: None, is_finished: false }
    }

    pub(super) fn is_handshaking(&self) -> bool {
        self.pending_open.is_some()
    }
}

impl ConnTable {
    /// Processes bytes read from an open connection. Only TLS needs the clock.
    pub(crate) fn receive(
        &mut self,
        id: ConnId,
        bytes: &[u8],
        unread_us: u32,
        inbox: &mut Inbox,
        now_ms: impl FnOnce() -> u64,
    ) -> ReceiveOutcome {
        let Some(tls) = find(&mut self.slab, self.shard, id).and_then(|conn| conn.tls.as_mut())
        else {
            inbox.push_bytes(id, bytes, unread_us);
            return ReceiveOutcome::Accepted;
        };
        let now_ms = now_ms();
        let (is_handshake, had_output) = (tls.is_handshaking(), tls.session.has_output());
        let opens = &mut tls.pending_open;
        let bytes = match opens.as_mut().map_or(Ok(bytes), |open| open.header.strip(bytes)) {
            Ok(bytes) => bytes,
            Err(error) => {
                self.report_failed_handshake(id, &error.to_string(), now_ms);
                self.close(id, now_ms);
                return ReceiveOutcome::Invalid { must_notify: false };
            }
        };
        let opened = tls.session.decrypt(bytes, |plain| {
            // The last handshake message may arrive together with application data.
            if let Some(open) = opens.take() {
                open.announce(id, inbox);
            }
            inbox.push_bytes(id, plain, unread_us);
        });
        if !tls.session.is_handshaking()
            && opened.is_ok()
            && let Some(open) = tls.pending_open.take()
        {
            open.announce(id, inbox);
        }
        let is_known = tls.pending_open.is_none();
        if !is_known {
            let has_responded = !had_output && tls.session.has_output();
            self.continue_handshake(id, has_responded, now_ms);
        } else if is_handshake {
            self.complete_handshake(id);
        }
        // Flush any handshake response or alert.
        self.mark_dirty(id);
        match opened {
            Ok(()) => ReceiveOutcome::Accepted,
            Err(TlsSessionError::Closed) => ReceiveOutcome::Ended,
            Err(error) => {
                let reason = if let TlsSessionError::Plain = error {
                    "the client does not use TLS".into()
                } else {
                    error.to_string()
                };
                self.report_failed_handshake(id, &reason, now_ms);
                tracing::debug!(reason = %reason, "closing connection after TLS error");
                self.close(id, now_ms);
                ReceiveOutcome::Invalid { must_notify: is_known }
            }
        }
    }

    /// Reports a disconnect during the handshake. Health checks send no TLS bytes and are ignored.
    pub(super) fn report_abandoned_handshake(&mut self, id: ConnId, now_ms: u64) {
        let tls = self.get(id).and_then(|conn| conn.tls.as_ref());
        if tls.is_some_and(|tls| tls.session.is_begun()) {
            self.report_failed_handshake(
                id,
                "the client disconnected; it may not trust the certificate",
                now_ms,
            );
        }
    }

    /// Counts and logs a failure, unless the handshake has already ended.
    fn report_failed_handshake(&mut self, id: ConnId, reason: &str, now_ms: u64) {
        let conn = find(&mut self.slab, self.shard, id).filter(|conn| conn.phase == Phase::Open);
        let Some(open) = conn.and_then(|conn| conn.tls.as_ref()?.pending_open.as_ref()) else {
            return;
        };
        self.counters.handshakes_failed.add(1);
        if now_ms >= self.next_handshake_log_ms {
            self.next_handshake_log_ms = now_ms + LOG_INTERVAL_MS;
            let claimed_client = open.header.client.map(tracing::field::display);
            tracing::warn!(address = %open.peer, claimed_client, reason, "TLS handshake failed");
        }
    }

    /// Encrypts queued output, after any pending TLS records. Called immediately before a send,
    /// with none in flight. Queues `close_notify` once a closing connection has no output left.
    pub(super) fn encrypt_output(&mut self, id: ConnId) {
        let Some(conn) = find(&mut self.slab, self.shard, id) else {
            return;
        };
        let Some(tls) = conn.tls.as_mut().filter(|_| conn.phase != Phase::Dead) else {
            return;
        };
        if conn.phase == Phase::Closing && conn.output.is_empty() && !tls.is_finished {
            tls.is_finished = true;
            conn.is_writable = false;
            tls.session.finish();
        }
        let plain_size = conn.output.len();
        if plain_size == 0 && !tls.session.has_output() {
            return;
        }
        let plain = std::mem::replace(&mut conn.output, self.pool.pop().unwrap_or_default());
        let result = tls.session.encrypt(&plain, &mut conn.output);
        let size = conn.output.len();
        self.recycle(plain);
        self.count_output(self.output_size - plain_size + size);
        if result.is_err() {
            // TLS 1.2 has exhausted its keys.
            self.kill(id);
        }
    }
}
