//! The publish-subscribe hub shared by the NATS and Centrifugo mocks.

use std::io::Write;
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

/// The fault injected into the first of every 50 messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flaw {
    None,
    Lose,
    Double,
    /// Delivers it after the next one.
    Swap,
}

pub struct Hub {
    flaw: Flaw,
    /// Subscribers with their connection numbers.
    members: Vec<(usize, TcpStream)>,
    published: usize,
    late: Vec<u8>,
}

/// Starts a server that calls `handler` for each numbered connection, and returns its port.
pub fn start(flaw: Flaw, attend: fn(usize, &TcpStream, &Mutex<Hub>)) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let hub = Hub { flaw, members: Vec::new(), published: 0, late: Vec::new() };
    let hub = Arc::new(Mutex::new(hub));
    thread::spawn(move || {
        for (number, socket) in listener.incoming().flatten().enumerate() {
            socket.set_nodelay(true).unwrap();
            let hub = Arc::clone(&hub);
            thread::spawn(move || attend(number, &socket, &hub));
        }
    });
    port
}

impl Hub {
    pub fn join(&mut self, number: usize, socket: &TcpStream) {
        self.members.push((number, socket.try_clone().unwrap()));
    }

    /// Writes a message to all subscribers except the publisher.
    pub fn publish(&mut self, number: usize, message: &[u8]) {
        self.published += 1;
        let flaw = if self.published % 50 == 1 { self.flaw } else { Flaw::None };
        let bytes = match flaw {
            Flaw::None => [message, &std::mem::take(&mut self.late)].concat(),
            Flaw::Lose => return,
            Flaw::Double => [message, message].concat(),
            Flaw::Swap => {
                self.late = message.to_vec();
                return;
            }
        };
        for (_, other) in self.members.iter_mut().filter(|(other, _)| *other != number) {
            // The subscriber may have disconnected.
            let _ = other.write_all(&bytes);
        }
    }
}
