//! An in-process mock webhook receiver that can be killed abruptly. An event counts as delivered
//! once it gets a 200 response.

use std::{
    collections::HashMap,
    io::{BufRead, BufReader, Read, Write},
    net::{Shutdown, TcpListener, TcpStream},
    sync::{
        Arc, Condvar, Mutex, RwLock,
        atomic::{AtomicBool, AtomicU16, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use serde_json::Value;

use crate::ports::Ports;

/// A request to which the receiver has responded.
#[derive(Clone, Debug)]
pub struct RecordedRequest {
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
pub struct RequestLog {
    list: Mutex<Vec<RecordedRequest>>,
    more: Condvar,
}

impl RequestLog {
    pub fn push(&self, request: RecordedRequest) {
        self.list.lock().unwrap().push(request);
        self.more.notify_all();
    }

    /// Removes and returns the requests so far.
    pub fn take(&self) -> Vec<RecordedRequest> {
        std::mem::take(&mut self.list.lock().unwrap())
    }

    /// Passes every past and future request to `inspect` until it returns a value. Returns `None`
    /// on timeout.
    pub fn follow<T>(
        &self,
        timeout: Duration,
        mut inspect: impl FnMut(&RecordedRequest) -> Option<T>,
    ) -> Option<T> {
        let end = Instant::now() + timeout;
        let (mut list, mut seen) = (self.list.lock().unwrap(), 0);
        loop {
            while let Some(request) = list.get(seen) {
                seen += 1;
                if let Some(found) = inspect(request) {
                    return Some(found);
                }
            }
            let left = end.checked_duration_since(Instant::now())?;
            list = self.more.wait_timeout(list, left).unwrap().0;
        }
    }
}

/// Builds a response body from a request body.
type Responder = Box<dyn Fn(&Value) -> String + Send + Sync>;

#[derive(Default)]
struct Shared {
    requests: RequestLog,
    responder: RwLock<Option<Responder>>,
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
    instance: Option<Instance>,
}

struct Instance {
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
        let instance = Some(Instance::start(listener, &shared));
        Self { ports, shared, instance }
    }

    /// The webhook URL.
    pub fn url(&self) -> String {
        format!("http://{}/hook", self.ports.address(0))
    }

    /// Closes all sockets.
    pub fn kill(&mut self) {
        let Some(instance) = self.instance.take() else { return };
        instance.is_over.store(true, Ordering::SeqCst);
        // Wakes the thread that accepts.
        drop(TcpStream::connect(self.ports.address(0)));
        for socket in instance.sockets.lock().unwrap().drain(..) {
            let _ = socket.shutdown(Shutdown::Both);
        }
        instance.accepting.join().unwrap();
    }

    /// Listens again on the same port.
    pub fn restart(&mut self) {
        let listener = TcpListener::bind(self.ports.address(0)).unwrap();
        self.instance = Some(Instance::start(listener, &self.shared));
    }

    /// Sets the default response status.
    pub fn set_status(&self, status: u16) {
        self.shared.status.store(status, Ordering::SeqCst);
    }

    /// Sets the response status for one event.
    pub fn set_event_status(&self, event: &str, status: u16) {
        self.shared.by_event.lock().unwrap().insert(event.to_owned(), status);
    }

    /// Sets the function that builds response bodies.
    pub fn set_responder(&self, responder: impl Fn(&Value) -> String + Send + Sync + 'static) {
        *self.shared.responder.write().unwrap() = Some(Box::new(responder));
    }

    /// The received requests.
    pub fn requests(&self) -> &RequestLog {
        &self.shared.requests
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Instance {
    fn start(listener: TcpListener, shared: &Arc<Shared>) -> Self {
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
    let response = shared
        .responder
        .read()
        .unwrap()
        .as_ref()
        .map_or_else(String::new, |responder| responder(&body));
    let size = response.len();
    let answer = format!("HTTP/1.1 {status} x\r\nContent-Length: {size}\r\n\r\n{response}");
    (&mut &*socket).write_all(answer.as_bytes()).ok()?;
    shared.requests.push(RecordedRequest { event, text, body, headers, status });
    Some(())
}
