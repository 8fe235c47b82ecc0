//! A room under faults. The host retries each message until it is acknowledged, so its payload is
//! its seq. A viewer joins once per connection.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        Arc, Mutex,
        atomic::{AtomicBool, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

use jindou_history::{Fault, Kind, TRY_AGAIN, Violation};
use jindou_testkit::{
    api::Api,
    client::{Channel, Client, Event, SUCCESS, Transport},
    eventually_within,
    room::{BARRED, join_frame},
};
use serde_json::json;

use super::{Keepalive, NodeSelector, Phase, RETRY_DELAY, World, limits};

const ROOM: &str = "show";
const BARRED_UID: &str = "barred";
const BACKLOG: u8 = 5;
const VIEWER_COUNT: usize = 6;
const SEND_INTERVAL: Duration = Duration::from_millis(250);
/// Viewers may take this much longer to resume than senders.
const RESUME_MARGIN: Duration = Duration::from_secs(2);

/// One connection's time in the room.
struct Stay {
    viewer: usize,
    node: u16,
    joined: u64,
    /// When the connection last received anything.
    alive: u64,
    /// The time, seq and payload of each message.
    received: Vec<(u64, u32, Vec<u8>)>,
}

struct Room {
    world: Arc<World>,
    channel: Channel,
    is_finished: AtomicBool,
    /// When each message was first sent and acknowledged, in seq order.
    sends: Mutex<Vec<(u64, u64)>>,
    stays: Mutex<Vec<Stay>>,
}

/// The host and the viewers.
pub struct RoomClients {
    room: Arc<Room>,
    threads: Vec<JoinHandle<()>>,
}

impl RoomClients {
    pub fn start(world: &Arc<World>, seed: u64) -> Self {
        let (api, _) = NodeSelector::new(world, 0, seed).api();
        let channel = api.room(ROOM, json!({"backlog": BACKLOG}));
        api.kick(&channel, BARRED_UID);
        let (is_finished, sends, stays) = Default::default();
        let room = Arc::new(Room { world: Arc::clone(world), channel, is_finished, sends, stays });
        let spawn = |index: usize| {
            let room = Arc::clone(&room);
            thread::spawn(move || {
                let route = NodeSelector::new(&room.world, index, seed ^ index as u64);
                if index < VIEWER_COUNT { room.view(index, route) } else { room.host(route) }
            })
        };
        Self { threads: (0..=VIEWER_COUNT).map(spawn).collect(), room }
    }

    /// Waits for the room to recover from the last fault, stops the clients and checks their stays.
    pub fn finish(self) -> Vec<Violation> {
        let Self { room, threads } = self;
        // A panic prints its reason, and must not prevent the checks of the other channels.
        let mut has_panicked = catch_unwind(AssertUnwindSafe(|| room.await_recovery())).is_err();
        room.is_finished.store(true, Ordering::Relaxed);
        threads.into_iter().for_each(|thread| has_panicked |= thread.join().is_err());
        if has_panicked {
            return vec![Violation { rule: "room", text: "see the panic above".to_owned() }];
        }
        let faults = room.world.history().faults;
        let (sends, stays) = (room.sends.lock().unwrap(), room.stays.lock().unwrap());
        let deliveries: usize = stays.iter().map(|stay| stay.received.len()).sum();
        println!(
            "  room: {} messages, {} joins, {deliveries} deliveries",
            sends.len(),
            stays.len()
        );
        let check = |stay: &Stay| {
            let text = stay.check_messages().or_else(|| stay.check_delays(&sends, &faults))?;
            let text = format!("viewer{} on node {} {text}", stay.viewer, stay.node);
            Some(Violation { rule: "room", text })
        };
        stays.iter().filter_map(check).collect()
    }
}

impl Room {
    fn is_running(&self) -> bool {
        self.world.phase() == Phase::Running && !self.is_finished.load(Ordering::Relaxed)
    }

    fn host(&self, mut route: NodeSelector<'_>) {
        let mut first_attempt = None;
        while self.is_running() {
            let sent = *first_attempt.get_or_insert_with(|| self.world.now());
            let seq = (self.sends.lock().unwrap().len() + 1).to_string();
            let body = Api::message("host", &self.channel, &seq, seq.as_bytes());
            if route.api().0.try_post_json("/message/send", &body).is_ok() {
                self.sends.lock().unwrap().push((sent, self.world.now()));
                first_attempt = None;
            } else {
                route.switch_node();
            }
            self.world.sleep(Phase::Running, SEND_INTERVAL);
        }
    }

    fn view(&self, viewer: usize, mut route: NodeSelector<'_>) {
        let (uid, transport) =
            (format!("viewer{viewer}"), [Transport::Tcp, Transport::Ws][viewer % 2]);
        while self.is_running()
            && let Some((client, endpoint)) = route.session(&uid, transport, Phase::Running)
        {
            if client.write(&[join_frame(&self.channel)]).is_ok() {
                self.listen(client, viewer, endpoint.node);
            }
            route.switch_node();
            self.world.sleep(Phase::Running, RETRY_DELAY);
        }
    }

    /// Records a stay. Returns when the join or the connection fails.
    fn listen(&self, mut client: Client, viewer: usize, node: u16) {
        let (mut keepalive, mut index) = (Keepalive::new(), None);
        while self.is_running() && keepalive.check(&client) {
            let Some((at, event)) = client.next(Duration::from_millis(100)) else { continue };
            keepalive.last_received = Instant::now();
            let (at, mut stays) = (self.world.time(at), self.stays.lock().unwrap());
            match (event, index) {
                (Event::Suback { reason: SUCCESS, .. }, None) => {
                    index = Some(stays.len());
                    stays.push(Stay { viewer, node, joined: at, alive: at, received: Vec::new() });
                }
                (Event::Recv(message), Some(index)) => {
                    stays[index].received.push((at, message.seq, message.payload));
                }
                (Event::Pong, _) => {}
                (Event::Suback { reason: TRY_AGAIN, .. }, None)
                | (Event::Closed | Event::Disconnect { .. }, _) => return,
                (other, _) => panic!("viewer{viewer} on node {node}: unexpected {other:?}"),
            }
            if let Some(index) = index {
                stays[index].alive = at;
            }
        }
    }

    fn await_recovery(&self) {
        // A connection that a viewer has abandoned counts until its node notices.
        let timeout = limits().heal + limits().idle;
        let last_seq = self.sends.lock().unwrap().len() as u32;
        for viewer in 0..VIEWER_COUNT {
            eventually_within(timeout, &format!("viewer{viewer} to resume (G13)"), || {
                let stays = self.stays.lock().unwrap();
                let (_, seq, _) =
                    stays.iter().rfind(|stay| stay.viewer == viewer)?.received.last()?;
                (*seq > last_seq).then_some(())
            });
        }
        let mut route = NodeSelector::new(&self.world, 0, 0);
        let status = eventually_within(timeout, "the room's viewer count (G11)", || {
            route.switch_node();
            let status = route.api().0.try_get_json(&format!("/room?channel_id={ROOM}")).ok()?;
            (status["viewers"] == VIEWER_COUNT).then_some(status)
        });
        assert_eq!(status["backlog"], BACKLOG);
        let reason = eventually_within(timeout, "a response to the barred user's join", || {
            let (mut client, _) = route.session(BARRED_UID, Transport::Tcp, Phase::Running)?;
            Some(client.join(&self.channel, &json!({}))).filter(|reason| *reason != TRY_AGAIN)
        });
        assert_eq!(reason, BARRED, "G9");
    }
}

impl Stay {
    fn check_messages(&self) -> Option<String> {
        let mut last_seq = 0;
        for (_, seq, payload) in &self.received {
            let text = String::from_utf8_lossy(payload);
            if *seq <= last_seq || text != seq.to_string() {
                return Some(format!("received {text:?} as seq {seq}, after seq {last_seq}"));
            }
            last_seq = *seq;
        }
        None
    }

    /// G13: an acknowledged message, or a later one, arrives soon even if other nodes fail or stop.
    fn check_delays(&self, sends: &[(u64, u64)], faults: &[Fault]) -> Option<String> {
        let limit = limits().failover + RESUME_MARGIN;
        let heal = limits().heal.as_nanos() as u64;
        let is_tolerated = |fault: &Fault| {
            let kinds = [Kind::Kill, Kind::Vanish, Kind::Wipe, Kind::Stop, Kind::Join];
            fault.quorum && kinds.contains(&fault.kind) && !fault.nodes.contains(&self.node)
        };
        (1..).zip(sends).find_map(|(seq, &(sent, acked))| {
            let due = acked + limit.as_nanos() as u64;
            let mut overlapping =
                faults.iter().filter(|f| f.start <= due && f.end.saturating_add(heal) >= acked);
            let is_owed = self.joined < sent && due < self.alive && overlapping.all(is_tolerated);
            let has_arrived = self.received.iter().any(|(at, got, _)| *got >= seq && *at <= due);
            (is_owed && !has_arrived)
                .then(|| format!("lacked seq {seq} for {limit:?} after its ack at {acked} (G13)"))
        })
    }
}
