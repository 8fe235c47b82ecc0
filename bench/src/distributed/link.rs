//! The connection between coordinator and agent. Each JSON line is authenticated with the shared
//! secret, so unauthorized clients cannot direct an agent's load. Traffic is not encrypted.

use std::{
    fs::File,
    io::{BufRead as _, BufReader, Read as _, Write as _},
    net::{Shutdown, TcpStream},
    path::Path,
    time::Duration,
};

use anyhow::{Context, bail, ensure};
use hmac::{Hmac, KeyInit as _, Mac};
use sha2::Sha256;

use super::ControlMessage;

/// Minimum secret length in bytes.
const SECRET_MIN: usize = 16;
/// Timeout for the handshake and the first message.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Read timeout after the handshake. A run may take hours.
const READ_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Maximum line length in bytes before the peer has authenticated.
const HANDSHAKE_SIZE_MAX: u64 = 256 << 10;
const LINE_SIZE_MAX: u64 = 256 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Coordinator,
    Agent,
}

pub(super) struct Link {
    reader: BufReader<TcpStream>,
    side: Side,
    /// Session key, derived from the secret and both nonces.
    key: Vec<u8>,
    /// Line counters, signed to prevent replay.
    sent: u64,
    received: u64,
}

/// Reads the shared secret from a file.
pub(crate) fn read_secret(path: &Path) -> anyhow::Result<Vec<u8>> {
    let text = std::fs::read(path).with_context(|| format!("read {}", path.display()))?;
    let secret = text.trim_ascii().to_vec();
    ensure!(
        secret.len() >= SECRET_MIN,
        "the secret in {} is shorter than {SECRET_MIN} bytes",
        path.display()
    );
    Ok(secret)
}

impl Link {
    /// Exchanges nonces and derives the session key.
    pub(super) fn new(socket: TcpStream, side: Side, secret: &[u8]) -> anyhow::Result<Link> {
        socket.set_nodelay(true)?;
        socket.set_read_timeout(Some(HANDSHAKE_TIMEOUT))?;
        socket.set_write_timeout(Some(HANDSHAKE_TIMEOUT))?;
        let mut own = [0; 32];
        File::open("/dev/urandom")
            .and_then(|mut rng| rng.read_exact(&mut own))
            .context("generate a nonce")?;
        (&socket).write_all(&own)?;
        let mut reader = BufReader::new(socket);
        let mut other = [0; 32];
        let greeted = reader.read_exact(&mut other).ok();
        greeted.context(
            "handshake failed: the peer is busy with another coordinator or is not jindou bench",
        )?;
        let (first, second) = if side == Side::Coordinator { (own, other) } else { (other, own) };
        let key = mac(secret, &[b"jindou bench 1", &first, &second])?.finalize().into_bytes();
        Ok(Link { reader, side, key: key.to_vec(), sent: 0, received: 0 })
    }

    pub(super) fn send(&mut self, what: &ControlMessage) -> anyhow::Result<()> {
        let body = serde_json::to_vec(what)?;
        let signature = self.sign(self.side, self.sent, &body)?.finalize().into_bytes();
        self.sent += 1;
        let mut line: Vec<u8> =
            signature.iter().flat_map(|byte| format!("{byte:02x}").into_bytes()).collect();
        line.push(b' ');
        line.extend_from_slice(&body);
        line.push(b'\n');
        self.reader.get_mut().write_all(&line).context("peer disconnected")
    }

    /// A handle that takes over sending, so that another thread can receive on this one.
    pub(super) fn writer(&self) -> anyhow::Result<Link> {
        let reader = BufReader::new(self.reader.get_ref().try_clone()?);
        Ok(Link { reader, key: self.key.clone(), ..*self })
    }

    /// Ends the peer's input.
    pub(super) fn close(&self) {
        // Fails only if the peer has disconnected.
        let _ = self.reader.get_ref().shutdown(Shutdown::Write);
    }

    pub(super) fn recv(&mut self) -> anyhow::Result<ControlMessage> {
        let limit = if self.received == 0 && self.side == Side::Agent {
            HANDSHAKE_SIZE_MAX
        } else {
            LINE_SIZE_MAX
        };
        let mut line = Vec::new();
        let read = (&mut self.reader).take(limit).read_until(b'\n', &mut line);
        read.context("read from peer")?;
        let Some(line) = line.strip_suffix(b"\n") else {
            ensure!(self.received == 0, "peer disconnected");
            bail!("peer disconnected; check that the secrets match");
        };
        let (signature, body) =
            line.split_at_checked(65).context("invalid message: the peer is not jindou bench")?;
        let signature: Option<Vec<u8>> = signature.as_chunks::<2>().0.iter().map(hex).collect();
        let other = if self.side == Side::Agent { Side::Coordinator } else { Side::Agent };
        let expected = self.sign(other, self.received, body)?;
        expected
            .verify_slice(&signature.unwrap_or_default())
            .ok()
            .context("authentication failed: secret mismatch")?;
        self.received += 1;
        self.reader.get_ref().set_read_timeout(Some(READ_TIMEOUT))?;
        serde_json::from_slice(body).context("invalid message: the peer runs a different version")
    }

    fn sign(&self, side: Side, number: u64, body: &[u8]) -> anyhow::Result<Hmac<Sha256>> {
        let role: &[u8] = if side == Side::Agent { b"a" } else { b"c" };
        mac(&self.key, &[role, &number.to_le_bytes(), body])
    }
}

fn mac(key: &[u8], parts: &[&[u8]]) -> anyhow::Result<Hmac<Sha256>> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).context("invalid secret")?;
    parts.iter().for_each(|part| mac.update(part));
    Ok(mac)
}

/// Parses two hexadecimal digits.
fn hex(digits: &[u8; 2]) -> Option<u8> {
    u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use std::net::TcpListener;

    use super::*;

    /// Both ends of a connection, with their secrets.
    fn pair(coordinators: &'static [u8], agents: &[u8]) -> (Link, Link) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let coordinator = std::thread::spawn(move || {
            Link::new(TcpStream::connect(address).unwrap(), Side::Coordinator, coordinators)
                .unwrap()
        });
        let agent = Link::new(listener.accept().unwrap().0, Side::Agent, agents).unwrap();
        (coordinator.join().unwrap(), agent)
    }

    #[test]
    fn wrong_secret_and_replay_are_rejected() {
        let (mut coordinator, mut agent) = pair(b"0123456789abcdef", b"0123456789abcdef");
        coordinator.send(&ControlMessage::Version(vec!["idle".to_owned()])).unwrap();
        assert!(matches!(agent.recv().unwrap(), ControlMessage::Version(argv) if argv == ["idle"]));
        agent.send(&ControlMessage::GetTime).unwrap();
        assert!(matches!(coordinator.recv().unwrap(), ControlMessage::GetTime));
        // A replayed line has the wrong sequence number.
        coordinator.sent = 0;
        coordinator.send(&ControlMessage::Version(vec!["idle".to_owned()])).unwrap();
        assert!(agent.recv().is_err());

        let (mut coordinator, mut agent) = pair(b"0123456789abcdef", b"0123456789abcdeg");
        coordinator.send(&ControlMessage::GetTime).unwrap();
        let error = agent.recv().err().unwrap().to_string();
        assert_eq!(error, "authentication failed: secret mismatch");
        drop(agent);
        let error = coordinator.recv().err().unwrap().to_string();
        assert!(error.contains("check that the secrets match"), "{error}");
    }

    #[test]
    fn short_secret_is_rejected() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), " 0123456789abcde\n").unwrap();
        assert!(read_secret(file.path()).is_err());
        std::fs::write(file.path(), "0123456789abcdef\n").unwrap();
        assert_eq!(read_secret(file.path()).unwrap(), b"0123456789abcdef");
    }
}
