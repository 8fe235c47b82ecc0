//! Lingering close. Closing a socket with unread input resets it, so a client that is still sending
//! would miss the error response.

use std::{future::poll_fn, time::Duration};

use super::socket::Socket;

/// How long a client has to read the response and close.
const LINGER_TIMEOUT: Duration = Duration::from_secs(2);

/// Discards input until the client closes. The response and FIN have already been sent.
pub(super) async fn linger(mut socket: Socket) {
    let closed = async {
        while let Ok(1..) = poll_fn(|cx| socket.poll_take(cx, usize::MAX).map_ok(<[u8]>::len)).await
        {
        }
    };
    // After the timeout the connection is reset.
    let _ = monoio::time::timeout(LINGER_TIMEOUT, closed).await;
}
