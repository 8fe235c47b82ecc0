//! Pairs of users that measure delivery latency during a disturbance.

use std::{
    sync::atomic::{AtomicBool, Ordering},
    thread,
    time::{Duration, Instant},
};

use crate::client::{Channel, Client};

/// How often each pair sends a message.
pub const PACE: Duration = Duration::from_millis(50);

/// Two users and their message count.
pub struct Pair {
    ann: Client,
    bob: Client,
    count: u32,
}

impl Pair {
    pub fn new(ann: Client, bob: Client) -> Self {
        Self { ann, bob, count: 0 }
    }

    /// Sends one message per [`PACE`]. Returns the latencies from scheduled time to delivery.
    fn chat(&mut self, time: Duration) -> Vec<Duration> {
        let (begin, mut latencies) = (Instant::now(), Vec::new());
        while let Some(due) =
            Some(begin + PACE * latencies.len() as u32).filter(|due| *due < begin + time)
        {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            self.count += 1;
            let text = format!("message {}", self.count);
            self.ann.deliver(&Channel::person(self.bob.uid()), &text, text.as_bytes());
            assert_eq!(self.bob.receive().payload, text.as_bytes());
            latencies.push(due.elapsed());
        }
        latencies
    }
}

/// Runs all pairs concurrently and returns the p50 and p99 latency.
pub fn chat(pairs: &mut [Pair], time: Duration) -> [Duration; 2] {
    let mut latencies: Vec<_> = thread::scope(|scope| {
        let chats: Vec<_> = pairs.iter_mut().map(|pair| scope.spawn(|| pair.chat(time))).collect();
        chats.into_iter().flat_map(|chat| chat.join().unwrap()).collect()
    });
    latencies.sort();
    [50, 99].map(|percent| latencies[(latencies.len() - 1) * percent / 100])
}

/// Sets a stop flag when dropped, including during a panic.
pub struct StopGuard<'a>(pub &'a AtomicBool);

impl Drop for StopGuard<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
