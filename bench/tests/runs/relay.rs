//! The delaying relay of the benchmark scripts.

use std::process::Command;

/// The data exceeds the socket buffers, so the relay must resume partial writes.
const SCRIPT: &str = "
import random, socket, relay
data = random.Random(1).randbytes(16 << 20)
with relay.running({}, 10) as running:
    assert running.round_trip_ms() >= 10
    running.near.sendall(data)
    running.near.shutdown(socket.SHUT_WR)
    assert running.far.makefile('rb').read() == data
";

#[test]
fn relay_delays_and_preserves_the_stream() {
    let mut python = Command::new("python3");
    python.args(["-B", "-c", SCRIPT]).current_dir(env!("CARGO_MANIFEST_DIR"));
    let output = python.output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
