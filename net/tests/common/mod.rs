//! A test node: shards that run a custom state machine on real sockets.

use std::{
    io::{Read, Write},
    net::{SocketAddr, TcpListener, TcpStream},
    rc::Rc,
    sync::Arc,
    time::{Duration, Instant},
};

use jindou_core::{
    effect::{Effect, Event, Executor, Inbox, Now, Outbox, Port, StepOutcome},
    model::id::{ConnId, ShardId},
    request::Reply,
};
use jindou_net::{
    Admission, ClientTls, Driver, DriverChoice, DriverKind, Handle, HttpRequest, HttpResponse,
    HttpService, HttpSettings, LocalBoxFuture, Machine, NetSettings, ShardAffinity, ShardContext,
    Shards, ShardsSettings, bind, probe, raise_open_files, start,
};

/// The timeout for every wait.
pub const TIMEOUT: Duration = Duration::from_secs(20);

/// Both drivers; only epoll where the kernel has no io_uring.
pub fn drivers() -> Vec<DriverKind> {
    let mut kinds = vec![DriverKind::Epoll];
    let found = probe(DriverChoice::Auto, 1).unwrap().kind;
    if found == DriverKind::IoUring {
        kinds.push(found);
    }
    kinds
}

/// No pending work and no timer.
pub const IDLE: StepOutcome = StepOutcome { more: false, wake_at_ms: None };

/// Adds a write to the outbox.
pub fn write(outbox: &mut Outbox, conn: ConnId, bytes: &[u8]) {
    let start = outbox.bytes.len();
    outbox.bytes.extend_from_slice(bytes);
    outbox.effects.push(Effect::Write { conn, range: start..outbox.bytes.len() });
}

/// Echoes input.
pub fn echo(_: Now, inbox: &mut Inbox, outbox: &mut Outbox) -> StepOutcome {
    for event in inbox.events.drain(..) {
        match event {
            Event::Bytes { conn, range, .. } => write(outbox, conn, &inbox.bytes[range]),
            Event::Request { token, .. } => {
                outbox.effects.push(Effect::Reply { token, reply: Reply::Done });
            }
            _ => {}
        }
    }
    IDLE
}

/// Echoes, pauses a connection that sends `pause`, and applies later commands to that connection.
pub fn pausing() -> impl Machine {
    let mut conn = ConnId(0);
    move |now: Now, inbox: &mut Inbox, outbox: &mut Outbox| {
        for event in &inbox.events {
            let Event::Bytes { conn: sender, range, .. } = event else { continue };
            match &inbox.bytes[range.clone()] {
                b"pause" => {
                    conn = *sender;
                    outbox.effects.push(Effect::Reading { conn, is_paused: true });
                }
                b"resume" => outbox.effects.push(Effect::Reading { conn, is_paused: false }),
                b"close" => outbox.effects.push(Effect::Close { conn }),
                b"overflow" => write(outbox, conn, &vec![0; 5 << 20]),
                _ => {}
            }
        }
        echo(now, inbox, outbox)
    }
}

/// Ignores effects, but panics on warnings.
pub struct NoopExecutor;

impl Executor for NoopExecutor {
    fn perform(&mut self, effect: Effect) {
        if let Effect::Warn(text) = effect {
            panic!("{text}");
        }
    }
}

pub struct NodeBuilder {
    pub driver: DriverKind,
    pub shard_count: u16,
    pub net: NetSettings,
    pub http: HttpSettings,
    pub admission: Admission,
    /// Enables client TLS.
    pub tls: Option<ClientTls>,
    /// Enables shard affinity.
    pub affinity: Option<ShardAffinity>,
}

impl NodeBuilder {
    pub fn new(driver: DriverKind, shard_count: u16) -> Self {
        Self {
            driver,
            shard_count,
            net: NetSettings::default(),
            http: HttpSettings::default(),
            admission: Admission::new(0, 0),
            tls: None,
            affinity: None,
        }
    }

    /// Starts the node. `machine` is called on each shard's thread.
    pub fn start<M: Machine + 'static>(
        self,
        machine: impl FnOnce(&Handle) -> M + Clone + Send + 'static,
    ) -> Node {
        raise_open_files().unwrap();
        let any = SocketAddr::from(([127, 0, 0, 1], 0));
        let tcp = bind(any, self.shard_count).unwrap();
        let web = bind(any, self.shard_count).unwrap();
        let (address, http) = (tcp[0].local_addr().unwrap(), web[0].local_addr().unwrap());
        let sockets: Arc<(Vec<TcpListener>, Vec<TcpListener>)> = Arc::new((tcp, web));
        let settings = ShardsSettings {
            shard_count: self.shard_count,
            cpus: Vec::new(),
            driver: self.driver,
            net: self.net,
        };
        let Self { admission, http: http_settings, tls, affinity, .. } = self;
        let shards = start(&settings, async move |context: ShardContext| {
            let handle = context.handle.clone();
            let index = usize::from(context.shard.0);
            assert_eq!(context.handle.shard(), context.shard);
            let machine = machine(&handle);
            let driver = Driver::new(context, machine, NoopExecutor).unwrap();
            let socket = sockets.0[index].try_clone().unwrap();
            match (tls, affinity) {
                (None, None) => handle.listen(socket, Port::Tcp, admission),
                (None, Some(affinity)) => handle.listen_with_affinity(socket, admission, affinity),
                (Some(tls), _) => handle.listen_tls(socket, Port::Tcp, admission, tls),
            }
            .unwrap();
            let socket = sockets.1[index].try_clone().unwrap();
            let service = Rc::new(Service(handle.clone()));
            handle.serve_http(socket, Admission::new(0, 0), http_settings, service).unwrap();
            drop(sockets);
            driver.run().await;
        })
        .unwrap();
        Node { shards: Some(shards), address, http }
    }
}

/// Responds with a summary of the request. `/ask` first sends a request to the shard.
struct Service(Handle);

impl HttpService for Service {
    fn call(&self, mut request: HttpRequest) -> LocalBoxFuture<HttpResponse> {
        let handle = self.0.clone();
        Box::pin(async move {
            let is_accepted = request.path != "/refused";
            let body = match request.body.read(if is_accepted { usize::MAX } else { 4 }).await {
                Ok(body) => body,
                Err(response) => return response,
            };
            if request.path == "/ask" {
                use jindou_core::request::{Request, Target};
                let reply = handle.request(Target::Shard(handle.shard()), Request::Metrics).await;
                assert!(matches!(reply, Reply::Done));
            }
            if request.path == "/slow" {
                monoio::time::sleep(Duration::from_millis(300)).await;
            }
            if request.path == "/mirror" {
                return HttpResponse { body, ..HttpResponse::default() };
            }
            if request.path == "/large" {
                return HttpResponse {
                    body: vec![b'x'; 64 << 20].into(),
                    ..HttpResponse::default()
                };
            }
            let text =
                format!("{} {} {} {}", request.method, request.path, request.query, body.len());
            HttpResponse { body: text.into(), ..HttpResponse::default() }
        })
    }
}

/// A running node; drained when it is dropped.
pub struct Node {
    pub shards: Option<Shards>,
    pub address: SocketAddr,
    pub http: SocketAddr,
}

impl Node {
    pub fn connect(&self) -> TcpStream {
        connect(self.address)
    }

    pub fn sum(&self, counter: impl Fn(&jindou_net::Counters) -> u64) -> u64 {
        let shards = self.shards.as_ref().unwrap();
        shards.counters().iter().map(|counters| counter(counters)).sum()
    }

    /// Waits until a sum of counters has a value.
    pub fn wait_for(&self, value: u64, counter: impl Fn(&jindou_net::Counters) -> u64) {
        wait_until(
            || self.sum(&counter) == value,
            || format!("{} instead of {value}", self.sum(&counter)),
        );
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if let Some(shards) = self.shards.take() {
            shards.stop().drain();
            let result = shards.wait();
            if !std::thread::panicking() {
                result.unwrap();
            }
        }
    }
}

/// Polls until a condition holds.
pub fn wait_until(is_true: impl Fn() -> bool, text: impl Fn() -> String) {
    let begin = Instant::now();
    while !is_true() {
        assert!(begin.elapsed() < TIMEOUT, "{}", text());
        std::thread::sleep(Duration::from_millis(2));
    }
}

pub fn connect(address: SocketAddr) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.set_write_timeout(Some(TIMEOUT)).unwrap();
    stream
}

/// Reads exactly `count` bytes.
pub fn read(stream: &mut TcpStream, count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    stream.read_exact(&mut bytes).unwrap();
    bytes
}

/// Whether the peer has closed: FIN or reset, and nothing before it.
pub fn is_closed(stream: &mut TcpStream) -> bool {
    loop {
        match stream.read(&mut [0; 1]) {
            Ok(count) => return count == 0,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
            Err(error) => return error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }
}

/// Sends bytes and asserts that they are echoed.
pub fn check_echo(stream: &mut TcpStream, bytes: &[u8]) {
    stream.write_all(bytes).unwrap();
    assert_eq!(read(stream, bytes.len()), bytes);
}

/// The shard after this one.
pub fn next(shard: ShardId, count: u16) -> ShardId {
    ShardId((shard.0 + 1) % count)
}
