//! Fuzzing of every request body in the route table.

use jindou_core::{model::id::ChannelId, protocol::go_json::decode_base64};

use super::{perimeter, table::all_routes};
use crate::{
    auth::OperatorCredential,
    backend::{change::cursor::Cursor, conversation, stream, sync},
    json::to_json,
    search,
};

/// Fuzz entry point: feeds arbitrary bytes to every route's body parser, the base64 decoder and the
/// serializer. Must never panic.
pub fn fuzz_body(bytes: &[u8]) {
    for body in all_routes().filter_map(|route| route.body.as_ref()) {
        let _ = (body.kind.check)(bytes).map_err(|error| error.to_string());
    }
    stream::fuzz_payload(bytes);
    search::fuzz(bytes);
    perimeter::fuzz(bytes);
    let _ = OperatorCredential::parse(&String::from_utf8_lossy(bytes), "".as_ref());
    let _ = decode_base64(bytes);
    let _ = to_json(&String::from_utf8_lossy(bytes));
    let _ = Cursor::decode(&String::from_utf8_lossy(bytes), "u", &ChannelId::new("g", 2));
    let _ = sync::decode_cursor(&String::from_utf8_lossy(bytes), (0, "u", &ChannelId::new("g", 2)));
    conversation::fuzz_last_seqs(&String::from_utf8_lossy(bytes));
}
