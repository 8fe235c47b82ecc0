//! The end of a connection that still brings something: closed at once it would be reset, and a client
//! that is sending would never see why it was refused.

use std::{future::poll_fn, time::Duration};

use super::socket::Socket;

/// How long a client has to read its answer and to close.
const PATIENCE: Duration = Duration::from_secs(2);

/// Takes what comes, and drops it, until the client closes; its answer and the FIN have left.
pub(super) async fn hear_out(mut socket: Socket) {
    let closed = async {
        while let Ok(1..) = poll_fn(|cx| socket.poll_take(cx, usize::MAX).map_ok(<[u8]>::len)).await
        {
        }
    };
    // After that time it is reset.
    let _ = monoio::time::timeout(PATIENCE, closed).await;
}
