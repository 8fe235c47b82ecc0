//! A scripted HTTP server for unit tests.
#![expect(clippy::unwrap_used, reason = "tests")]

use std::{
    io::{self, BufRead as _, BufReader, Read, Write},
    net::{SocketAddr, TcpListener},
    sync::Arc,
    thread,
    time::Duration,
};

use rustls::{ServerConfig, ServerConnection, StreamOwned};
use ureq::{Agent, tls::TlsConfig};

/// Reached only by a failing test.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn default_agent() -> Agent {
    super::agent(TlsConfig::default(), TIMEOUT)
}

/// Serves one connection per queued response.
pub(crate) struct ScriptedServer {
    pub(crate) address: SocketAddr,
    responses: flume::Sender<String>,
    requests: flume::Receiver<String>,
}

impl ScriptedServer {
    pub(crate) fn start() -> Self {
        Self::with(None, Duration::ZERO)
    }

    /// A server that delays each response.
    pub(crate) fn with(tls: Option<Arc<ServerConfig>>, delay: Duration) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let (responses, script) = flume::unbounded::<String>();
        let (log, requests) = flume::unbounded();
        thread::spawn(move || {
            for response in script {
                let (socket, _) = listener.accept().unwrap();
                thread::sleep(delay);
                // The client may time out or reject the certificate.
                let _ = match tls.clone().map(|tls| ServerConnection::new(tls).unwrap()) {
                    Some(session) => serve(StreamOwned::new(session, socket), &response, &log),
                    None => serve(socket, &response, &log),
                };
            }
        });
        Self { address, responses, requests }
    }

    pub(crate) fn url(&self, path: &str) -> String {
        format!("http://{}{path}", self.address)
    }

    pub(crate) fn respond(&self, status: u16) -> &Self {
        self.queue(status, "")
    }

    pub(crate) fn redirect(&self, status: u16, location: &str) -> &Self {
        self.queue(status, &format!("Location: {location}\r\n"))
    }

    fn queue(&self, status: u16, headers: &str) -> &Self {
        let end = "Content-Length: 0\r\nConnection: close\r\n\r\n";
        self.responses.send(format!("HTTP/1.1 {status} x\r\n{headers}{end}")).unwrap();
        self
    }

    /// Takes the requests received so far, which must be exactly `N`.
    pub(crate) fn requests<const N: usize>(&self) -> [String; N] {
        self.requests.drain().collect::<Vec<_>>().try_into().unwrap()
    }
}

fn serve(stream: impl Read + Write, response: &str, log: &flume::Sender<String>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    let mut request = String::new();
    while stream.read_line(&mut request)? > "\r\n".len() {}
    let size = request.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    stream.by_ref().take(size.unwrap_or(0)).read_to_string(&mut request)?;
    log.send(request).map_err(io::Error::other)?;
    stream.get_mut().write_all(response.as_bytes())
}
