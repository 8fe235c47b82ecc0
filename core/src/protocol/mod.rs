//! Sans-I/O codecs for the client protocol.
//!
//! ```text
//!  socket bytes ─► inbound ─┬─ proxy      (PROXY header, TCP)
//!                           ├─ websocket  (upgrade, frames)
//!                           ├─ frame      (binary packets)
//!                           └─ jsonrpc    (JSON-RPC objects)
//!  packets ─► frame / jsonrpc ─► outbound (one WebSocket message each, or bare on TCP)
//! ```
//!
//! Session and channel logic lives in the shard. The specification is docs/reference/client-protocol.md.

pub mod cidr;
pub mod command;
pub mod crypto;
pub(crate) mod event;
pub mod forwarded;
pub mod frame;
pub mod go_json;
pub mod inbound;
pub mod jsonrpc;
pub(crate) mod notification;
pub mod outbound;
pub mod proxy;
pub mod reason_code;
pub mod room;
pub mod search;
pub mod websocket;
