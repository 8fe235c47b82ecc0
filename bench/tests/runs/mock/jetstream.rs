//! A mock JetStream server: stream and consumer requests, publishes and acknowledgements.

use std::{
    collections::BTreeMap,
    io::{BufRead, BufReader, Read, Write},
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

use serde_json::Value;

#[derive(Default)]
pub struct State {
    /// The configuration of each created stream.
    pub streams: Vec<Value>,
    pub deleted: usize,
    pub acknowledged: usize,
    published: usize,
    /// By filter subject.
    consumers: BTreeMap<String, TcpStream>,
}

/// Starts a server that fails every 50th publish, and returns its port.
pub fn start() -> (u16, Arc<Mutex<State>>) {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let state = Arc::<Mutex<State>>::default();
    let started = (listener.local_addr().unwrap().port(), Arc::clone(&state));
    thread::spawn(move || {
        for socket in listener.incoming().flatten() {
            let state = Arc::clone(&state);
            thread::spawn(move || serve(&socket, &state));
        }
    });
    started
}

fn serve(mut socket: &TcpStream, state: &Mutex<State>) {
    socket.set_nodelay(true).unwrap();
    socket.write_all(b"INFO {\"version\":\"2.0\"}\r\n").unwrap();
    let mut reader = BufReader::new(socket);
    while let Some(Ok(line)) = reader.by_ref().lines().next() {
        let words: Vec<&str> = line.split_whitespace().collect();
        let ["PUB" | "HPUB", subject, .., size] = words[..] else { continue };
        let mut body = vec![0; size.parse::<usize>().unwrap() + 2];
        reader.read_exact(&mut body).unwrap();
        let json: Value = serde_json::from_slice(&body).unwrap_or_default();
        // The lock keeps writes to a socket from interleaving.
        let mut state = state.lock().unwrap();
        state.published += usize::from(words[0] == "HPUB");
        let mut response = "{}";
        match subject.split('.').collect::<Vec<_>>()[..] {
            ["$JS", "ACK"] => {
                state.acknowledged += 1;
                continue;
            }
            ["$JS", "API", "STREAM", "CREATE", _] => state.streams.push(json),
            ["$JS", "API", "STREAM", "DELETE", _] => state.deleted += 1,
            ["$JS", "API", "CONSUMER", "CREATE", _, _] => {
                let filter = json["config"]["filter_subject"].as_str().unwrap();
                state.consumers.insert(filter.to_owned(), socket.try_clone().unwrap());
            }
            _ if state.published.is_multiple_of(50) => response = r#"{"error":{"code":503}}"#,
            _ => {
                let head = format!("HMSG {subject} 1 $JS.ACK {} {size}\r\n", words[3]);
                (&state.consumers[subject]).write_all(&[head.as_bytes(), &body].concat()).unwrap();
            }
        }
        let response = format!("MSG {} 2 {}\r\n{response}\r\n", words[2], response.len());
        socket.write_all(response.as_bytes()).unwrap();
    }
}
