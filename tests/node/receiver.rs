//! An in-process mock webhook receiver that can be killed abruptly. An event counts as delivered
//! once it gets a 200 response.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicU16, Ordering};
use std::sync::{Arc, Condvar, Mutex, RwLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::ports::Ports;

/// A request to which the receiver has responded.
#[derive(Clone, Debug)]
pub struct Call {
    pub event: String,
    /// The raw body.
    pub text: String,
    pub body: Value,
    /// Names in lower case.
    pub headers: HashMap<String, String>,
    /// The response status.
    pub status: u16,
}

/// The received requests in order, with support for waiting.
#[derive(Default)]
pub struct Calls {
    list: Mutex<Vec<Call>>,
    more: Condvar,
}

impl Calls {
    pub fn push(&self, call: Call) {
        self.list.lock().unwrap().push(call);
        self.more.notify_all();
    }

    /// Passes every past and future request to `inspect` until it returns a value. Returns `None`
    /// on timeout.
    pub fn follow<T>(
        &self,
        patience: Duration,
        mut look: impl FnMut(&Call) -> Option<T>,
    ) -> Option<T> {
        let end = Instant::now() + patience;
        let (mut list, mut seen) = (self.list.lock().unwrap(), 0);
        loop {
            while let Some(call) = list.get(seen) {
                seen += 1;
                if let Some(found) = look(call) {
                    return Some(found);
                }
            }
            let left = end.checked_duration_since(Instant::now())?;
            list = self.more.wait_timeout(list, left).unwrap().0;
        }
    }
}

/// Builds a response body from a request body.
type Says = Box<dyn Fn(&Value) -> String + Send + Sync>;

#[derive(Default)]
struct Shared {
    calls: Calls,
    says: RwLock<Option<Says>>,
    /// The default response status.
    status: AtomicU16,
    /// Status overrides by event.
    by_event: Mutex<HashMap<String, u16>>,
}

/// The receiver. Its request log survives restarts.
pub struct Receiver {
    /// It listens on the first port, across restarts.
    ports: Ports,
    shared: Arc<Shared>,
    life: Option<Life>,
}

struct Life {
    is_over: Arc<AtomicBool>,
    sockets: Arc<Mutex<Vec<TcpStream>>>,
    accepting: JoinHandle<()>,
}

impl Receiver {
    /// Starts on a free port.
    pub fn start() -> Self {
        let ports = Ports::reserve();
        let listener = TcpListener::bind(ports.address(0)).unwrap();
        let shared = Arc::new(Shared::default());
        shared.status.store(200, Ordering::SeqCst);
        let life = Some(Life::begin(listener, &shared));
        Self { ports, shared, life }
    }

    /// The webhook URL.
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.ports.address(0))
    }

    /// Closes all sockets.
    pub fn kill(&mut self) {
        let Some(life) = self.life.take() else { return };
        life.is_over.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts.
        drop(TcpStream::connect(self.ports.address(0)));
        for socket in life.sockets.lock().unwrap().drain(..) {
            let _ = socket.shutdown(Shutdown::Both);
        }
        life.accepting.join().unwrap();
    }

    /// Listens again on the same port.
    pub fn restart(&mut self) {
        let listener = TcpListener::bind(self.ports.address(0)).unwrap();
        self.life = Some(Life::begin(listener, &self.shared));
    }

    /// Sets the default response status.
    pub fn answer(&self, status: u16) {
        self.shared.status.store(status, Ordering::SeqCst);
    }

    /// Sets the response status for one event.
    pub fn answer_to(&self, event: &str, status: u16) {
        self.shared.by_event.lock().unwrap().insert(event.to_owned(), status);
    }

    /// Sets the function that builds response bodies.
    pub fn say(&self, says: impl Fn(&Value) -> String + Send + Sync + 'static) {
        *self.shared.says.write().unwrap() = Some(Box::new(says));
    }

    /// The received requests.
    pub fn calls(&self) -> &Calls {
        &self.shared.calls
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Life {
    fn begin(listener: TcpListener, shared: &Arc<Shared>) -> Self {
        let is_over = Arc::new(AtomicBool::new(false));
        let sockets = Arc::new(Mutex::new(Vec::new()));
        let accepting = {
            let (is_over, sockets) = (is_over.clone(), Arc::clone(&sockets));
            let shared = shared.clone();
            thread::spawn(move || {
                for socket in listener.incoming() {
                    if is_over.load(Ordering::SeqCst) {
                        return;
                    }
                    let Ok(socket) = socket else { continue };
                    sockets.lock().unwrap().push(socket.try_clone().unwrap());
                    let (is_over, shared) = (is_over.clone(), shared.clone());
                    thread::spawn(move || while serve(&socket, &is_over, &shared).is_some() {});
                }
            })
        };
        Self { is_over, sockets, accepting }
    }
}

/// Serves one request and records it, unless the receiver is killed first.
fn serve(socket: &TcpStream, is_over: &AtomicBool, shared: &Shared) -> Option<()> {
    let mut reader = BufReader::new(socket);
    let mut line = String::new();
    reader.read_line(&mut line).ok().filter(|size| *size > 0)?;
    let event = line.split_once("?event=")?.1.split(' ').next()?.to_owned();
    let mut headers = HashMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok().filter(|size| *size > 0)?;
        let Some((name, value)) = line.trim_end().split_once(':') else { break };
        headers.insert(name.to_lowercase(), value.trim().to_owned());
    }
    let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    let by_event = shared.by_event.lock().unwrap().get(&event).copied();
    let status = by_event.unwrap_or_else(|| shared.status.load(Ordering::SeqCst));
    // A receiver killed at this point has not accepted the event.
    if is_over.load(Ordering::SeqCst) {
        return None;
    }
    let text = String::from_utf8(body).unwrap();
    let body = serde_json::from_str(&text).unwrap();
    let said = shared.says.read().unwrap().as_ref().map_or_else(String::new, |says| says(&body));
    let size = said.len();
    let answer = format!("HTTP/1.1 {status} x\r\nContent-Length: {size}\r\n\r\n{said}");
    (&mut &*socket).write_all(answer.as_bytes()).ok()?;
    shared.calls.push(Call { event, text, body, headers, status });
    Some(())
}
