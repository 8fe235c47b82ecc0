//! Test vectors and property tests for the client and peer codecs.

mod vectors_support;

mod crypto;
mod jsonrpc;
mod link;
mod packets;
mod properties;
mod transport;
