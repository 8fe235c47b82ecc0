//! The workload's environment for real nodes. The clients share one thread, and hand the test kit's
//! blocking calls to worker threads.

use std::{
    cell::RefCell,
    collections::BTreeSet,
    rc::Rc,
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use futures::{
    channel::oneshot, executor::LocalSpawner, future::LocalBoxFuture, task::LocalSpawnExt as _,
};
use jindou_history::Stored;
use jindou_testkit::{
    api::Api,
    client::{self, Ack, Client, Received, Transport},
    node::Endpoint,
};
use jindou_workload::{Channel, Connection, Environment, Event, Login, RequestError, SimRng};
use serde_json::Value;

use super::Clock;
use crate::cluster::SharedEndpoints;

/// Each connection uses one of these at random.
const TRANSPORTS: [Transport; 5] =
    [Transport::Tcp, Transport::Tcp, Transport::Tcp, Transport::Ws, Transport::Json];

type Job = Box<dyn FnOnce() + Send>;

/// The idle threads of a pool that grows on demand.
#[derive(Default)]
pub(super) struct Workers(RefCell<Vec<mpsc::Sender<Job>>>);

impl Workers {
    async fn run<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> T {
        let worker = self.0.borrow_mut().pop().unwrap_or_else(|| {
            let (worker, jobs) = mpsc::channel::<Job>();
            thread::spawn(move || jobs.into_iter().for_each(|job| job()));
            worker
        });
        let (sender, receiver) = oneshot::channel();
        worker.send(Box::new(move || drop(sender.send(work())))).unwrap();
        let result = receiver.await.unwrap();
        self.0.borrow_mut().push(worker);
        result
    }
}

pub(super) struct RealEnvironment {
    pub(super) endpoints: SharedEndpoints,
    pub(super) clock: Clock,
    pub(super) spawner: LocalSpawner,
    pub(super) workers: Rc<Workers>,
    pub(super) rng: RefCell<SimRng>,
}

impl RealEnvironment {
    /// `None` if the node was lost after a client chose it.
    fn endpoint(&self, node: u16) -> Option<Endpoint> {
        let endpoints = self.endpoints.read().unwrap();
        endpoints.iter().find(|endpoint| endpoint.node == node).cloned()
    }
}

impl Environment for RealEnvironment {
    fn now(&self) -> u64 {
        self.clock.now()
    }

    fn sleep(&self, time: Duration) -> LocalBoxFuture<'_, ()> {
        Box::pin(self.workers.run(move || thread::sleep(time)))
    }

    fn spawn(&self, task: LocalBoxFuture<'static, ()>) {
        self.spawner.spawn_local(task).unwrap();
    }

    fn random(&self) -> u64 {
        self.rng.borrow_mut().next()
    }

    fn nodes(&self) -> Vec<u16> {
        self.endpoints.read().unwrap().iter().map(|endpoint| endpoint.node).collect()
    }

    fn request<'a>(
        &'a self,
        node: u16,
        path: &'a str,
        body: Option<&'a Value>,
        timeout: Duration,
    ) -> LocalBoxFuture<'a, Result<(u16, Value), RequestError>> {
        let Some(Endpoint { http: address, .. }) = self.endpoint(node) else {
            return Box::pin(async { Err(RequestError::Disconnected) });
        };
        let path = path.to_owned();
        let method = if body.is_some() { "POST" } else { "GET" };
        let body = body.map(Value::to_string).unwrap_or_default();
        Box::pin(self.workers.run(move || {
            let start = Instant::now();
            match Api::new(address).with_timeout(timeout).request(method, &path, body.as_bytes()) {
                Ok(reply) => {
                    Ok((reply.status, serde_json::from_slice(&reply.body).unwrap_or_default()))
                }
                Err(_) if start.elapsed() >= timeout => Err(RequestError::Timeout),
                Err(_) => Err(RequestError::Disconnected),
            }
        }))
    }

    fn login<'a>(
        &'a self,
        node: u16,
        login: &'a Login<'a>,
        rng: &'a mut SimRng,
    ) -> LocalBoxFuture<'a, Option<Box<dyn Connection>>> {
        let Some(Endpoint { tcp, ws, .. }) = self.endpoint(node) else {
            return Box::pin(async { None });
        };
        let Login { uid, device, flag, token, timeout } = *login;
        let login =
            client::Login::new(uid, *rng.pick(&TRANSPORTS)).token(token).device(device, flag);
        let connect = move || Client::login_at(&tcp, &ws, &client::Login { timeout, ..login });
        Box::pin(async move {
            let client = Arc::new(Mutex::new(self.workers.run(connect).await.ok()?));
            let (workers, clock) = (Rc::clone(&self.workers), self.clock);
            let socket = Socket { client, workers, clock, last_received: None, is_broken: false };
            Some(Box::new(socket) as Box<dyn Connection>)
        })
    }

    fn trace(&self, _: &dyn Fn() -> String) {}

    fn reported_online(&self) -> Option<BTreeSet<String>> {
        None
    }
}

struct Socket {
    /// A worker holds the lock while [`Connection::next`] waits.
    client: Arc<Mutex<Client>>,
    workers: Rc<Workers>,
    clock: Clock,
    /// `None` until the client starts to read, which a reader's sync delays.
    last_received: Option<u64>,
    /// A write has failed.
    is_broken: bool,
}

fn kit_channel(Channel { id, kind }: &Channel) -> client::Channel {
    client::Channel { id: id.clone(), kind: *kind }
}

fn convert(event: client::Event, at: u64) -> Event {
    match event {
        client::Event::Ack(Ack { client_seq, id, seq, reason }) => {
            Event::Ack { client_seq: client_seq.into(), reason, id, seq, at }
        }
        client::Event::Suback { reason, .. } => Event::Joined { reason, at },
        client::Event::Recv(Received {
            id, seq, from, channel, client_msg_no, payload, ..
        }) => {
            let channel = Channel { id: channel.id, kind: channel.kind };
            Event::Recv { channel, message: Stored { seq, id, from, client_msg_no, payload }, at }
        }
        client::Event::Pong | client::Event::Stream { .. } => Event::Other,
        client::Event::Closed | client::Event::Disconnect { .. } => Event::Closed,
        other => panic!("unexpected {other:?}"),
    }
}

impl Connection for Socket {
    fn send(&mut self, to: &Channel, client_msg_no: &str, payload: &[u8]) -> u64 {
        let client = self.client.lock().unwrap();
        let (client_seq, frame) = client.frame(&kit_channel(to), client_msg_no, payload);
        self.is_broken = self.is_broken || client.write(&[frame]).is_err();
        client_seq.into()
    }

    fn join(&mut self, room: &Channel) {
        self.is_broken |= self.client.lock().unwrap().send_join(&kit_channel(room)).is_err();
    }

    fn ping(&mut self) {
        self.is_broken |= self.client.lock().unwrap().send_ping().is_err();
    }

    /// The test kit acknowledges every message on arrival.
    fn withhold_acks(&mut self) {}

    fn limit_output(&mut self, _: Option<usize>) {}

    /// The test kit reads everything on arrival.
    fn has_overflowed(&self) -> bool {
        false
    }

    fn next(&mut self, wait: Duration) -> LocalBoxFuture<'_, Option<Event>> {
        Box::pin(async move {
            if self.is_broken {
                return Some(Event::Closed);
            }
            self.last_received.get_or_insert(self.clock.now());
            let client = Arc::clone(&self.client);
            let (at, event) = self.workers.run(move || client.lock().unwrap().next(wait)).await?;
            self.last_received = Some(self.clock.now());
            Some(convert(event, self.clock.time(at)))
        })
    }

    fn last_received(&self) -> u64 {
        self.last_received.unwrap_or_else(|| self.clock.now())
    }

    fn end_time(&self, _: bool) -> u64 {
        self.clock.now()
    }

    fn is_node_alive(&self) -> bool {
        true
    }

    fn was_paused_since(&self, _: u64) -> bool {
        false
    }

    /// The test kit acknowledges every message on arrival.
    fn take_unacked(&mut self) -> Vec<Stored> {
        Vec::new()
    }
}
