//! TLS for HTTP connections. A [`Stream`] passes plaintext to hyper, with or without it.

use std::{
    future::poll_fn,
    io::{self, ErrorKind, IoSlice},
    pin::Pin,
    rc::Rc,
    task::{Context, Poll, ready},
};

use hyper::rt::{Read, ReadBufCursor, Write};

use super::{keep_alive::KeepAlive, socket::Socket};
use crate::{
    runtime::handle::Handle,
    tls::{client_session::ClientSession, session::TlsSessionError},
};

/// The most bytes decrypted, and encrypted, at a time.
const READ_SIZE_MAX: usize = 16 << 10;
const WRITE_SIZE_MAX: usize = 64 << 10;

pub(super) struct Stream {
    pub(super) socket: Socket,
    pub(super) tls: Option<Box<Tls>>,
    pub(super) keep_alive: Option<Rc<KeepAlive>>,
}

pub(super) struct Tls {
    session: ClientSession,
    /// Plaintext that hyper has not read.
    input: Vec<u8>,
    /// Records to send, and how much of them the socket has taken.
    output: Vec<u8>,
    sent: usize,
    is_input_closed: bool,
    is_output_closed: bool,
}

impl Tls {
    /// Performs the server's side of a handshake. The caller limits its duration.
    pub(super) async fn accept(
        session: ClientSession,
        socket: &mut Socket,
        handle: &Handle,
    ) -> io::Result<Box<Self>> {
        let mut tls = Box::new(Self {
            session,
            input: Vec::new(),
            output: Vec::new(),
            sent: 0,
            is_input_closed: false,
            is_output_closed: false,
        });
        while tls.session.is_handshaking() {
            if tls.is_input_closed {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            // Only a connection with input takes part of the quota.
            poll_fn(|context| socket.poll_take(context, 0).map_ok(<[u8]>::len)).await?;
            handle.wait_for_quota(&handle.0.http_handshake_quota).await;
            let received = poll_fn(|context| tls.poll_receive(socket, context)).await;
            // After an error, this sends the alert.
            poll_fn(|context| tls.poll_flush(socket, context)).await?;
            received?;
        }
        Ok(tls)
    }

    fn poll_receive(
        &mut self,
        socket: &mut Socket,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        let bytes = ready!(socket.poll_take(context, READ_SIZE_MAX))?;
        match self.session.decrypt(bytes, |plain| self.input.extend_from_slice(plain)) {
            Ok(()) => self.is_input_closed = bytes.is_empty(),
            Err(TlsSessionError::Closed) => self.is_input_closed = true,
            Err(error) => return Poll::Ready(Err(io::Error::other(error))),
        }
        Poll::Ready(Ok(()))
    }

    /// Sends all pending records.
    fn poll_flush(
        &mut self,
        socket: &mut Socket,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<()>> {
        self.session.take_output(&mut self.output);
        while let Some(rest @ [_, ..]) = self.output.get(self.sent..) {
            self.sent += ready!(Pin::new(&mut *socket).poll_write(context, rest))?;
        }
        (self.output, self.sent) = (Vec::new(), 0);
        Pin::new(socket).poll_flush(context)
    }
}

impl Read for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        mut room: ReadBufCursor<'_>,
    ) -> Poll<io::Result<()>> {
        let Self { socket, tls, .. } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(socket).poll_read(context, room) };
        while tls.input.is_empty() && !tls.is_input_closed {
            ready!(tls.poll_receive(socket, context))?;
        }
        let size = room.remaining().min(tls.input.len());
        room.put_slice(tls.input.drain(..size).as_slice());
        Poll::Ready(Ok(()))
    }
}

impl Write for Stream {
    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    /// Encrypted bytes are sent by the next write or flush.
    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let Self { socket, tls, .. } = self.get_mut();
        let Some(tls) = tls else { return Pin::new(socket).poll_write_vectored(context, parts) };
        ready!(tls.poll_flush(socket, context))?;
        let mut size = 0;
        for part in parts {
            let part = part.get(..WRITE_SIZE_MAX - size).unwrap_or(part);
            tls.session.encrypt(part, &mut tls.output).map_err(io::Error::other)?;
            size += part.len();
        }
        Poll::Ready(Ok(size))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls, keep_alive } = self.get_mut();
        ready!(match tls {
            Some(tls) => tls.poll_flush(socket, context),
            None => Pin::new(socket).poll_flush(context),
        })?;
        // hyper flushes whenever its own buffer is empty, even if it wrote nothing.
        if let Some(keep_alive) = keep_alive {
            keep_alive.on_flush();
        }
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let Self { socket, tls, .. } = self.get_mut();
        if let Some(tls) = tls {
            if !std::mem::replace(&mut tls.is_output_closed, true) {
                tls.session.finish();
            }
            ready!(tls.poll_flush(socket, context))?;
        }
        Pin::new(socket).poll_shutdown(context)
    }
}
