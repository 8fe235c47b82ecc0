//! Shared by the connection targets: checks that fragmentation does not affect decoding.

use jindou_core::protocol::inbound::Inbound;

/// Feeds `bytes` in chunks. Returns the formatted packets and error, and the response bytes.
fn transcript(mut inbound: Inbound, bytes: &[u8], piece: usize) -> (Vec<String>, Vec<u8>) {
    let (mut seen, mut out) = (Vec::new(), Vec::new());
    for piece in bytes.chunks(piece.max(1)) {
        let mut piece = piece.to_vec();
        let mut feed = inbound.feed(&mut piece);
        loop {
            match feed.next(&mut out) {
                Ok(Some(incoming)) => seen.push(format!("{incoming:?}")),
                Ok(None) => break,
                Err(error) => {
                    seen.push(format!("{error:?}"));
                    drop(feed);
                    assert_eq!(inbound.buffered_size(), 0);
                    return (seen, out);
                }
            }
        }
        drop(feed);
        assert!(inbound.buffered_size() <= 4 * bytes.len() + 64);
    }
    (seen, out)
}

/// Like [`transcript`], but drops the feed after each packet, leaving the remaining bytes buffered.
fn buffered_transcript(mut inbound: Inbound, bytes: &[u8]) -> (Vec<String>, Vec<u8>) {
    let (mut seen, mut out) = (Vec::new(), Vec::new());
    let mut bytes = bytes.to_vec();
    let mut first = true;
    loop {
        let fed: &mut [u8] = if first { &mut bytes } else { &mut [] };
        first = false;
        match inbound.feed(fed).next(&mut out) {
            Ok(Some(incoming)) => seen.push(format!("{incoming:?}")),
            Ok(None) => return (seen, out),
            Err(error) => {
                seen.push(format!("{error:?}"));
                return (seen, out);
            }
        }
    }
}

/// Asserts identical results whether the input is fed whole, byte by byte, in chunks of `piece`, or
/// packet by packet.
pub fn check(inbound: Inbound, bytes: &[u8], piece: usize) {
    let whole = transcript(inbound.clone(), bytes, bytes.len());
    assert_eq!(transcript(inbound.clone(), bytes, 1), whole);
    assert_eq!(transcript(inbound.clone(), bytes, piece), whole);
    assert_eq!(buffered_transcript(inbound, bytes), whole);
}
