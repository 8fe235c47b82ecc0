//! Client sockets: raw TCP, or WebSocket messages.

use std::{
    io::{self, Cursor, Read, Write},
    net::{Shutdown, TcpStream},
    sync::Mutex,
    time::Duration,
};

use tungstenite::protocol::frame::{
    FrameHeader,
    coding::{Control, Data, OpCode},
};

/// The write half. Messages from different threads never interleave.
pub struct Writer {
    socket: Mutex<TcpStream>,
    websocket: bool,
}

/// The read half.
pub struct Reader {
    socket: TcpStream,
    websocket: bool,
    /// Bytes received but not yet returned.
    buffered: Vec<u8>,
}

/// A unit of received data.
#[derive(Debug, PartialEq, Eq)]
pub enum Chunk {
    /// Some bytes of a TCP stream.
    Bytes(Vec<u8>),
    /// A whole binary WebSocket message.
    Binary(Vec<u8>),
    /// A whole text WebSocket message.
    Text(Vec<u8>),
}

/// Retries `wait` on EINTR. The kernel only restarts calls that have no timeout.
pub fn retry_interrupted<T>(mut wait: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    loop {
        match wait() {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            done => return done,
        }
    }
}

/// Connects to a numeric `HOST:PORT`. The timeout applies to connecting and to every later write.
pub fn dial(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let address = address.parse().map_err(io::Error::other)?;
    let socket = TcpStream::connect_timeout(&address, timeout)?;
    socket.set_nodelay(true)?;
    socket.set_write_timeout(Some(timeout))?;
    Ok(socket)
}

/// Connects over TCP.
pub fn tcp(address: &str, timeout: Duration) -> io::Result<(Writer, Reader)> {
    halves(dial(address, timeout)?, false)
}

/// Connects and upgrades to WebSocket.
pub fn websocket(address: &str, timeout: Duration) -> io::Result<(Writer, Reader)> {
    let mut socket = dial(address, timeout)?;
    socket.set_read_timeout(Some(timeout))?;
    let request = format!(
        "GET / HTTP/1.1\r\nHost: {address}\r\nUpgrade: websocket\r\nConnection: Upgrade\r\n\
         Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
    );
    socket.write_all(request.as_bytes())?;
    // The server sends nothing more until CONNECT, so no data follows the header.
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        socket.read_exact(&mut byte)?;
        head.extend(byte);
    }
    let head = String::from_utf8_lossy(&head);
    let accepted = head.starts_with("HTTP/1.1 101 ")
        && head.contains("s3pPLMBiTxaQ9kYGzzhZRbK+xOo=")
        && !head.to_ascii_lowercase().contains("sec-websocket-extensions");
    if !accepted {
        return Err(io::Error::other(format!("not upgraded: {head}")));
    }
    socket.set_read_timeout(None)?;
    halves(socket, true)
}

fn halves(socket: TcpStream, websocket: bool) -> io::Result<(Writer, Reader)> {
    let reader = Reader { socket: socket.try_clone()?, websocket, buffered: Vec::new() };
    let socket = Mutex::new(socket);
    Ok((Writer { socket, websocket }, reader))
}

impl Writer {
    /// Writes messages in one call. On WebSocket, each becomes one text or binary frame.
    pub fn messages(&self, messages: &[Vec<u8>], text: bool) -> io::Result<()> {
        let opcode = OpCode::Data(if text { Data::Text } else { Data::Binary });
        let mut out = Vec::new();
        for message in messages {
            match self.websocket {
                true => frame(opcode, message, &mut out),
                false => out.extend_from_slice(message),
            }
        }
        self.raw(&out)
    }

    /// Writes raw bytes.
    pub fn raw(&self, bytes: &[u8]) -> io::Result<()> {
        self.socket.lock().unwrap().write_all(bytes)
    }

    /// Closes both directions.
    pub fn close(&self) {
        let _ = self.socket.lock().unwrap().shutdown(Shutdown::Both);
    }

    /// Closes the writing direction only.
    pub fn shutdown_write(&self) {
        let _ = self.socket.lock().unwrap().shutdown(Shutdown::Write);
    }
}

/// Appends one masked frame, as a client sends it.
pub fn frame(opcode: OpCode, payload: &[u8], out: &mut Vec<u8>) {
    let mask = [0x5a, 0x01, 0xff, 0x37];
    let header = FrameHeader {
        is_final: true,
        rsv1: false,
        rsv2: false,
        rsv3: false,
        opcode,
        mask: Some(mask),
    };
    header.format(payload.len() as u64, out).unwrap();
    let masked = payload.iter().zip(mask.iter().cycle());
    out.extend(masked.map(|(byte, mask)| byte ^ mask));
}

/// Whether the error is a lost connection rather than a protocol error.
fn is_disconnect(error: &io::Error) -> bool {
    use io::ErrorKind as Kind;
    matches!(
        error.kind(),
        Kind::ConnectionReset
            | Kind::ConnectionAborted
            | Kind::TimedOut
            | Kind::HostUnreachable
            | Kind::NetworkUnreachable
    )
}

impl Reader {
    /// The next chunk; `None` if the server closed the connection.
    pub fn read_chunk(&mut self) -> io::Result<Option<Chunk>> {
        loop {
            if let Some(chunk) = self.take_chunk()? {
                return Ok(Some(chunk));
            }
            let mut buffer = [0; 65_536];
            match self.socket.read(&mut buffer) {
                Ok(0) => return Ok(None),
                Ok(size) => self.buffered.extend_from_slice(&buffer[..size]),
                Err(e) if is_disconnect(&e) => return Ok(None),
                Err(e) => return Err(e),
            }
        }
    }

    fn take_chunk(&mut self) -> io::Result<Option<Chunk>> {
        if !self.websocket {
            let bytes = std::mem::take(&mut self.buffered);
            return Ok((!bytes.is_empty()).then_some(Chunk::Bytes(bytes)));
        }
        loop {
            let mut cursor = Cursor::new(&self.buffered);
            let header = FrameHeader::parse(&mut cursor).map_err(io::Error::other)?;
            let Some((header, size)) = header else {
                return Ok(None);
            };
            let (start, size) = (cursor.position() as usize, size as usize);
            let Some(payload) = self.buffered.get(start..start + size) else {
                return Ok(None);
            };
            let payload = payload.to_vec();
            self.buffered.drain(..start + size);
            if !header.is_final || header.mask.is_some() {
                return Err(io::Error::other("the server sent a fragmented or masked frame"));
            }
            match header.opcode {
                OpCode::Data(Data::Binary) => return Ok(Some(Chunk::Binary(payload))),
                OpCode::Data(Data::Text) => return Ok(Some(Chunk::Text(payload))),
                OpCode::Control(Control::Close | Control::Ping | Control::Pong) => {}
                other => return Err(io::Error::other(format!("unexpected {other}"))),
            }
        }
    }
}
