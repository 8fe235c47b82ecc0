//! Generates the workload's users and channels from a seed.

use std::time::Duration;

use jindou_testkit::{
    SeededRng,
    client::{Channel, Transport},
};

/// Offline members of the large group: too many for the member list to travel with each message.
const LARGE_GROUP_OFFLINE: usize = 300;

/// How a writer sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendMethod {
    Client(Transport),
    Http,
}

pub struct WriterPlan {
    pub uid: String,
    pub method: SendMethod,
    /// Used round-robin.
    pub channels: Vec<Channel>,
}

pub struct ReaderPlan {
    pub uid: String,
    pub channels: Vec<Channel>,
}

/// The scale of the workload.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    pub writers: usize,
    pub readers: usize,
    pub groups: usize,
    pub persons: usize,
    /// Total sends per second.
    pub rate: f64,
}

impl Size {
    /// 50 channels plus the large group, at 100 sends/s in release builds and fewer in debug
    /// builds.
    pub fn standard() -> Self {
        let rate = jindou_testkit::env_number("JINDOU_FAULTS_RATE").map(|rate| rate as f64);
        let rate = rate.unwrap_or(if cfg!(debug_assertions) { 40.0 } else { 100.0 });
        Self { writers: 10, readers: 9, groups: 30, persons: 20, rate }
    }
}

/// The clients.
pub struct Plan {
    pub writers: Vec<WriterPlan>,
    pub readers: Vec<ReaderPlan>,
    /// Group channels and their members.
    pub groups: Vec<(Channel, Vec<String>)>,
    /// The writer and reader of each person channel.
    pub persons: Vec<(String, String)>,
    /// Group channels and the readers that leave and rejoin them.
    pub churn: Vec<(Channel, Vec<String>)>,
    /// Users in no channel, which only connect and disconnect.
    pub visitors: Vec<String>,
    /// The interval between one writer's sends.
    pub pace: Duration,
}

impl Plan {
    pub fn new(size: Size, rng: &mut SeededRng) -> Self {
        let method = |n: usize| match n % 10 {
            3 => SendMethod::Client(Transport::Ws),
            5 => SendMethod::Client(Transport::Json),
            7 | 9 => SendMethod::Http,
            _ => SendMethod::Client(Transport::Tcp),
        };
        let writer =
            |n| WriterPlan { uid: format!("w{n}"), method: method(n), channels: Vec::new() };
        let reader = |n| ReaderPlan { uid: format!("r{n}"), channels: Vec::new() };
        let mut plan = Self {
            writers: (0..size.writers).map(writer).collect(),
            readers: (0..size.readers).map(reader).collect(),
            groups: Vec::new(),
            persons: Vec::new(),
            churn: Vec::new(),
            visitors: vec!["v0".to_owned(), "v1".to_owned()],
            pace: Duration::from_secs_f64(size.writers as f64 / size.rate),
        };
        for n in 0..size.groups {
            plan.add_group(n, rng);
        }
        plan.add_large_group();
        for n in 0..size.persons {
            let writer = &mut plan.writers[n % size.writers];
            let reader = &mut plan.readers[(n / size.writers * 5 + n) % size.readers];
            writer.channels.push(Channel::person(&reader.uid));
            reader.channels.push(Channel::person(&writer.uid));
            plan.persons.push((writer.uid.clone(), reader.uid.clone()));
        }
        for writer in &mut plan.writers {
            shuffle(&mut writer.channels, rng);
        }
        plan
    }

    /// A group of all writers, all readers and many offline members. It gets half of all joins and leaves.
    fn add_large_group(&mut self) {
        let group = Channel::group("large");
        let mut members = Vec::new();
        for writer in &mut self.writers {
            writer.channels.push(group.clone());
            members.push(writer.uid.clone());
        }
        for reader in &mut self.readers {
            reader.channels.push(group.clone());
            members.push(reader.uid.clone());
        }
        members.extend((0..LARGE_GROUP_OFFLINE).map(|n| format!("offline{n}")));
        for reader in self.readers.iter().take(self.churn.len()) {
            self.churn.push((group.clone(), vec![reader.uid.clone()]));
        }
        self.groups.push((group, members));
    }

    fn add_group(&mut self, n: usize, rng: &mut SeededRng) {
        let group = Channel::group(&format!("g{n}"));
        let mut members = Vec::new();
        // Writers are assigned evenly, regardless of the seed.
        for step in 0..3 {
            let count = self.writers.len();
            let writer = &mut self.writers[(3 * n + step) % count];
            writer.channels.push(group.clone());
            members.push(writer.uid.clone());
        }
        let mut readers: Vec<usize> = (0..self.readers.len()).collect();
        shuffle(&mut readers, rng);
        readers.truncate(4);
        for index in &readers {
            let reader = &mut self.readers[*index];
            reader.channels.push(group.clone());
            members.push(reader.uid.clone());
        }
        if n < 3 {
            let moving = readers[..2].iter().map(|index| self.readers[*index].uid.clone());
            self.churn.push((group.clone(), moving.collect()));
        }
        self.groups.push((group, members));
    }
}

fn shuffle<T>(all: &mut [T], rng: &mut SeededRng) {
    for index in (1..all.len()).rev() {
        all.swap(index, rng.between(0, index as u64 + 1) as usize);
    }
}
