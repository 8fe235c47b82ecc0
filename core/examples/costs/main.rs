//! Measures the core's CPU and memory costs without I/O:
//!
//! ```sh
//! cargo run --release -p jindou-core --example costs -- recv
//! cargo run --release -p jindou-core --example costs -- delta
//! cargo run --release -p jindou-core --example costs -- room 1000000
//! ```
#![expect(
    clippy::unwrap_used,
    clippy::indexing_slicing,
    clippy::disallowed_types,
    clippy::disallowed_methods,
    reason = "benchmark"
)]

mod delta;
mod recv;
mod room;

use std::process::ExitCode;

use jindou_core::protocol::{
    crypto::ClientKey,
    frame::{Connect, Frame, encode},
};
use jindou_model::harness::{
    settings_without_tokens,
    world::{Client, World},
};

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match args.iter().map(String::as_str).collect::<Vec<_>>()[..] {
        ["recv"] => recv::run(),
        ["delta"] => delta::run(),
        ["room", count] if let Ok(count) = count.parse() => room::run(count),
        _ => {
            eprintln!("usage: costs recv | delta | room VIEWERS");
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

/// A node without token authentication, whose caches no invariant check disturbs.
fn start_node() -> World {
    let mut world = World::with(settings_without_tokens());
    world.skips_invariants = true;
    world
}

/// Begins an encrypted login over the binary protocol.
fn connect(world: &mut World, uid: &str, key: &ClientKey) -> Client {
    let client = world.open();
    let connect =
        Connect { version: 5, uid, client_key: key.public_base64(), ..Connect::default() };
    world.write_bytes(client, &encoded(&Frame::Connect(connect)));
    client
}

fn encoded(frame: &Frame<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(frame, 5, &mut bytes).unwrap();
    bytes
}
