//! Measures one shard's CPU and memory for a room of encrypted viewers, through `Shard::step` with
//! instant commits and no I/O. Time is virtual: 20 messages of 100 bytes per second.

use std::time::Duration;

use jindou_core::{
    memory_budget::Budget,
    model::{
        channel_info::kind,
        id::ChannelId,
        room::{RoomChange, RoomCommand, RoomRequest, RoomUpdate},
    },
    protocol::{
        crypto::ClientKey,
        frame::{self, Frame, Sub},
    },
    request::Request,
    settings::Settings,
};
use jindou_model::harness::world::{World, api_message};

use crate::{connect, encoded};

const ROOM: &str = "show";
const MESSAGE_COUNT: u32 = 21;
const MESSAGE_INTERVAL_MS: u64 = 50;
/// Connections whose input arrives in one turn.
const READ_COUNT: usize = 100;

struct Bench {
    world: World,
    /// The last seq of each viewer.
    seqs: Vec<u32>,
    joined_count: usize,
}

impl Bench {
    /// Consumes the output after each turn, so that it does not count as the shard's memory.
    fn run(&mut self) {
        let mut more = true;
        while more {
            more = self.world.turn();
            for (client, bytes) in std::mem::take(&mut self.world.outputs) {
                // The harness numbers connections from 1.
                self.receive(client.conn.index() - 1, &bytes);
            }
        }
    }

    fn receive(&mut self, viewer: usize, mut bytes: &[u8]) {
        while let Some((frame, size)) = frame::decode(bytes, 5).unwrap() {
            bytes = &bytes[size..];
            if let Frame::Recv(recv) = frame {
                self.seqs[viewer] += 1;
                assert_eq!(recv.message_seq, self.seqs[viewer], "gap or wrong order");
            } else if let Frame::Suback(ack) = frame {
                self.joined_count += usize::from(ack.reason == 1);
            }
        }
    }

    fn request(&mut self, request: Request) {
        self.world.request(ROOM, request);
        self.run();
    }

    /// Lets every viewer write.
    fn for_all(&mut self, mut write: impl FnMut(&mut World, usize)) {
        for viewer in 0..self.seqs.len() {
            write(&mut self.world, viewer);
            if viewer % READ_COUNT == 0 {
                self.run();
            }
        }
        self.run();
    }
}

fn resident_bytes() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let kib = status.split("VmRSS:").nth(1).and_then(|rest| rest.split_whitespace().next());
    1_024.0 * kib.unwrap().parse::<f64>().unwrap()
}

pub(crate) fn run(count: usize) {
    // The default budget admits about 190,000 viewers per shard.
    let mut world =
        World::with(Settings { budget: Budget(16 << 30), ..crate::settings_without_tokens() });
    world.skips_invariants = true;
    let mut bench = Bench { world, seqs: vec![0; count], joined_count: 0 };
    let (key, mut clients) = (ClientKey::from_seed([1; 32]), Vec::with_capacity(count));
    bench.for_all(|world, viewer| clients.push(connect(world, &format!("viewer-{viewer}"), &key)));

    let channel = ChannelId::new(ROOM, kind::LIVE);
    let change = RoomChange::Update(RoomUpdate::default());
    let command = RoomCommand { channel: channel.clone(), change };
    bench.request(Request::Room(Box::new(RoomRequest::Change(command))));
    let sub =
        encoded(&Frame::Sub(Sub { channel_id: ROOM, channel_type: kind::LIVE, ..Sub::default() }));
    let resident = resident_bytes();
    bench.world.step_time = Duration::ZERO;
    bench.for_all(|world, viewer| world.write_bytes(clients[viewer], &sub));
    assert_eq!(bench.joined_count, count);
    let viewers = count as f64;
    println!("{count} viewers");
    println!("{:.2} µs per join", bench.world.step_time.as_secs_f64() * 1e6 / viewers);
    println!("{:.0} bytes per viewer", (resident_bytes() - resident) / viewers);

    (bench.world.step_time, bench.world.step_count) = (Duration::ZERO, 0);
    for number in 0..MESSAGE_COUNT {
        bench.world.tick(MESSAGE_INTERVAL_MS);
        let message =
            api_message(channel.clone(), "host", format!("{number:032x}"), vec![b'x'; 100]);
        bench.request(Request::Send(Box::new(message)));
    }
    bench.world.tick(200);
    bench.run();
    assert!(bench.seqs.iter().all(|seq| *seq == MESSAGE_COUNT), "messages were skipped");
    let delivery_us =
        bench.world.step_time.as_secs_f64() * 1e6 / (viewers * f64::from(MESSAGE_COUNT));
    println!("{delivery_us:.2} µs per delivery");
    println!("{} µs per turn", (bench.world.step_time / bench.world.step_count).as_micros());
}
