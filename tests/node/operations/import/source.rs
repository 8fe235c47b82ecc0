//! A server that stands in for v2.2.5 and injects faults into its responses.

use std::{
    io::{self, BufRead, BufReader, Read, Write},
    net::{TcpListener, TcpStream},
    sync::{Arc, Mutex, mpsc},
    thread,
};

use jindou_testkit::api::Api;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Stage {
    /// After `scenario::populate`.
    Populated,
    /// After `scenario::change`.
    Changed,
    /// Another installation.
    Empty,
}

pub enum Fault {
    /// The body ends early.
    Truncated,
    /// The connection closes without a response.
    Dropped,
    /// The request hangs until the importer exits.
    Withheld,
    /// Another response, as `STATUS BODY`.
    Replaced(String),
}

/// Maps a request, `METHOD PATH BODY`, to a response, `STATUS BODY`.
type Responder = dyn Fn(Stage, &str) -> String + Send + Sync;
type FaultPlan = dyn FnMut(&str) -> Option<Fault> + Send;

struct State {
    stage: Stage,
    next_stage: Stage,
    faults: Box<FaultPlan>,
    withheld: mpsc::Sender<()>,
}

pub struct Source {
    pub address: String,
    pub withheld: mpsc::Receiver<()>,
    state: Arc<Mutex<State>>,
}

impl Source {
    pub fn start(responder: Arc<Responder>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let ((sender, withheld), stage) = (mpsc::channel(), Stage::Populated);
        let state =
            State { stage, next_stage: stage, faults: Box::new(|_| None), withheld: sender };
        let state = Arc::new(Mutex::new(state));
        let shared = state.clone();
        thread::spawn(move || {
            for socket in listener.incoming().map_while(Result::ok) {
                let (state, responder) = (shared.clone(), responder.clone());
                thread::spawn(move || serve(&socket, &state, &*responder));
            }
        });
        Self { address, withheld, state }
    }

    pub fn api(&self) -> Api {
        Api::new(self.address.clone())
    }

    /// Takes effect when an importer starts its next read, so that no pass mixes stages.
    pub fn set_stage(&self, stage: Stage) {
        self.state.lock().unwrap().next_stage = stage;
    }

    pub fn set_faults(&self, faults: impl FnMut(&str) -> Option<Fault> + Send + 'static) {
        self.state.lock().unwrap().faults = Box::new(faults);
    }
}

fn read_request(socket: &TcpStream) -> io::Result<String> {
    let mut reader = BufReader::new(socket);
    let (mut first, mut line, mut size) = (String::new(), String::new(), 0);
    reader.read_line(&mut first)?;
    let (target, _) = first.split_once(" HTTP/").ok_or(io::ErrorKind::UnexpectedEof)?;
    while reader.read_line(&mut line)? > 2 {
        if let Some(value) = line.to_lowercase().strip_prefix("content-length:") {
            size = value.trim().parse().unwrap();
        }
        line.clear();
    }
    let mut body = vec![0; size];
    reader.read_exact(&mut body)?;
    Ok(format!("{target} {}", String::from_utf8_lossy(&body)))
}

fn serve(mut socket: &TcpStream, state: &Mutex<State>, responder: &Responder) -> io::Result<()> {
    let request = read_request(socket)?;
    let mut state = state.lock().unwrap();
    if request.starts_with("GET /cluster/info") {
        state.stage = state.next_stage;
    }
    let response = match (state.faults)(&request) {
        None => responder(state.stage, &request),
        Some(Fault::Truncated) => r#"200 {"messages":["#.to_owned(),
        Some(Fault::Replaced(response)) => response,
        Some(Fault::Dropped) => return Ok(()),
        Some(Fault::Withheld) => {
            let _ = state.withheld.send(());
            drop(state);
            return socket.read_to_end(&mut Vec::new()).map(drop);
        }
    };
    let (status, body) = response.split_once(' ').unwrap();
    socket.write_all(format!("HTTP/1.1 {status} -\r\nConnection: close\r\n\r\n{body}").as_bytes())
}
