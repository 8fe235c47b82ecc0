//! `jindou bench replay`: sends the HTTP requests that a script in `bench/` has prepared, each once.
//!
//! Standard input is a JSON array of `[path, body]` strings. Standard output is a JSON object with
//! the rate, the latency, and the responses in request order. Any status but 200 is an error.

use std::{
    io::{self, Write},
    sync::atomic::{AtomicUsize, Ordering::Relaxed},
    time::Instant,
};

use anyhow::Context;
use serde_json::json;

use crate::{
    engine::nanos,
    stats::latency::Latency,
    workload::{requests::Connection, setup::run_parallel},
};

/// Keeps one request in flight to each `HOST:PORT`, which may be listed repeatedly.
pub(crate) fn run(addresses: &[String]) -> anyhow::Result<()> {
    let requests: Vec<(String, String)> =
        serde_json::from_str(&io::read_to_string(io::stdin())?).context("read the requests")?;
    let (next, start) = (AtomicUsize::new(0), Instant::now());
    let parts = run_parallel(addresses, |_, address| {
        let (mut connection, mut part) = (Connection::open(address, None)?, Vec::new());
        loop {
            let (index, sent_at) = (next.fetch_add(1, Relaxed), Instant::now());
            let Some((path, body)) = requests.get(index) else { return Ok(part) };
            let response = connection.request(path, body)?;
            part.push((index, sent_at.elapsed(), String::from_utf8_lossy(response).into_owned()));
        }
    })?;
    let per_s = requests.len() as f64 / start.elapsed().as_secs_f64();
    let (mut latency, mut responses) = (Latency::new()?, vec![String::new(); requests.len()]);
    for (index, elapsed, response) in parts.into_iter().flatten() {
        latency.record(nanos(elapsed));
        *responses.get_mut(index).context("response without a request")? = response;
    }
    let latency = latency.summary().json();
    let report = json!({ "per_s": per_s, "latency": latency, "responses": responses });
    Ok(writeln!(io::stdout(), "{report}")?)
}
