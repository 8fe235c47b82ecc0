//! The TLS session of a client connection. It uses rustls's unbuffered API, because the buffered one
//! keeps 4 KiB for every idle connection. Callers perform the socket I/O.

use std::sync::Arc;

use rustls::{
    ServerConfig,
    server::{ServerConnectionData, UnbufferedServerConnection},
    unbuffered::{ConnectionState, EncodeError, EncodeTlsData, EncryptError, WriteTraffic},
};

use super::session::{TlsSessionError, check_first_bytes};

/// The most input that may wait for the rest of its message, as in the buffered API.
const INCOMPLETE_SIZE_MAX: usize = 64 << 10;
/// Covers the header, nonce and tag of a record, so that most writes need one attempt.
const RECORD_OVERHEAD: usize = 32;

type Writer<'a> = WriteTraffic<'a, ServerConnectionData>;

/// The server's end of a TLS connection.
pub(crate) struct ClientSession {
    connection: UnbufferedServerConnection,
    /// An incomplete record or handshake message.
    input: Vec<u8>,
    /// Handshake records and alerts that have not been taken.
    output: Vec<u8>,
    is_begun: bool,
    /// rustls decrypts in place, so it must not see rejected input again.
    has_failed: bool,
}

impl ClientSession {
    pub(super) fn new(config: Arc<ServerConfig>) -> Result<Self, TlsSessionError> {
        let connection = UnbufferedServerConnection::new(config)?;
        let (input, output) = Default::default();
        Ok(Self { connection, input, output, is_begun: false, has_failed: false })
    }

    /// Decrypts received bytes.
    pub(crate) fn decrypt(
        &mut self,
        mut bytes: &[u8],
        mut push: impl FnMut(&[u8]),
    ) -> Result<(), TlsSessionError> {
        check_first_bytes(&mut self.is_begun, bytes)?;
        while !bytes.is_empty() {
            let room = INCOMPLETE_SIZE_MAX - self.input.len();
            if self.has_failed || room == 0 {
                return Err(TlsSessionError::Other("invalid or oversized message".into()));
            }
            let (next, rest) = bytes.split_at(room.min(bytes.len()));
            bytes = rest;
            self.input.extend_from_slice(next);
            let mut consumed = 0;
            let result = self.process(&mut consumed, &mut push);
            if consumed > 0 {
                self.input = self.input.get(consumed..).unwrap_or_default().to_vec();
            }
            result?;
        }
        Ok(())
    }

    /// Processes all complete records.
    fn process(
        &mut self,
        consumed: &mut usize,
        push: &mut impl FnMut(&[u8]),
    ) -> Result<(), TlsSessionError> {
        loop {
            let input = self.input.get_mut(*consumed..).unwrap_or_default();
            let status = self.connection.process_tls_records(input);
            *consumed += status.discard;
            match status.state {
                Ok(ConnectionState::ReadTraffic(mut reader)) => {
                    while let Some(record) = reader.next_record().transpose()? {
                        *consumed += record.discard;
                        push(record.payload);
                    }
                }
                Ok(ConnectionState::EncodeTlsData(record)) => append(record, &mut self.output),
                Ok(ConnectionState::TransmitTlsData(flight)) => flight.done(),
                Ok(ConnectionState::BlockedHandshake | ConnectionState::WriteTraffic(_)) => {
                    return Ok(());
                }
                // Early data is disabled.
                Ok(_) => return Err(TlsSessionError::Closed),
                Err(error) => {
                    self.fail();
                    return Err(error.into());
                }
            }
        }
    }

    /// Queues the alert. rustls returns its pending output before it looks at any input.
    fn fail(&mut self) {
        self.has_failed = true;
        while self.connection.wants_write()
            && let Ok(ConnectionState::EncodeTlsData(record)) =
                self.connection.process_tls_records(&mut self.input).state
        {
            append(record, &mut self.output);
        }
    }

    /// Appends all pending records to `out`, and then those for `plain`. Nothing follows a fatal alert.
    pub(crate) fn encrypt(
        &mut self,
        plain: &[u8],
        out: &mut Vec<u8>,
    ) -> Result<(), TlsSessionError> {
        self.take_output(out);
        if plain.is_empty() {
            return Ok(());
        }
        self.write(out, plain.len(), |writer, room| writer.encrypt(plain, room))
    }

    /// Queues `close_notify`, unless the handshake is incomplete.
    pub(crate) fn finish(&mut self) {
        let mut output = std::mem::take(&mut self.output);
        let _ = self.write(&mut output, 0, |writer, room| writer.queue_close_notify(room));
        self.output = output;
    }

    fn write(
        &mut self,
        out: &mut Vec<u8>,
        plain_size: usize,
        seal: impl Fn(&mut Writer<'_>, &mut [u8]) -> Result<usize, EncryptError>,
    ) -> Result<(), TlsSessionError> {
        if self.has_failed {
            return Ok(());
        }
        // The input has no complete record, so this consumes nothing.
        let state = self.connection.process_tls_records(&mut self.input).state;
        let Ok(ConnectionState::WriteTraffic(mut writer)) = state else {
            self.has_failed = true;
            return Err(TlsSessionError::Closed);
        };
        let (start, mut size) =
            (out.len(), plain_size + RECORD_OVERHEAD * (1 + (plain_size >> 14)));
        loop {
            out.resize(start + size, 0);
            let result = seal(&mut writer, out.split_at_mut(start).1);
            out.truncate(start + result.as_ref().map_or(0, |written| *written));
            match result {
                Ok(_) => return Ok(()),
                Err(EncryptError::InsufficientSize(error)) => size = error.required_size,
                Err(EncryptError::EncryptExhausted) => return Err(TlsSessionError::Closed),
            }
        }
    }

    /// Whether any bytes have been received.
    pub(crate) fn is_begun(&self) -> bool {
        self.is_begun
    }

    pub(crate) fn is_handshaking(&self) -> bool {
        self.connection.is_handshaking()
    }

    /// Whether records are waiting to be sent.
    pub(crate) fn has_output(&self) -> bool {
        !self.output.is_empty()
    }

    /// Moves all pending records to `out`.
    pub(crate) fn take_output(&mut self, out: &mut Vec<u8>) {
        out.extend(std::mem::take(&mut self.output));
    }

    #[cfg(test)]
    pub(super) fn buffer_capacity(&self) -> usize {
        self.input.capacity() + self.output.capacity()
    }
}

fn append(mut record: EncodeTlsData<'_, ServerConnectionData>, out: &mut Vec<u8>) {
    let start = out.len();
    while let Err(EncodeError::InsufficientSize(error)) = record.encode(out.split_at_mut(start).1) {
        out.resize(start + error.required_size, 0);
    }
}
