//! The publish-subscribe hub shared by the NATS and Centrifugo mocks.

use std::{
    io::Write,
    net::{Ipv4Addr, TcpListener, TcpStream},
    sync::{Arc, Mutex},
    thread,
};

/// The fault injected into the first of every 50 messages.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HubFault {
    None,
    Lose,
    Duplicate,
    /// Delivers it after the next one.
    Swap,
}

pub struct Hub {
    fault: HubFault,
    /// Subscribers with their connection numbers.
    members: Vec<(usize, TcpStream)>,
    published: usize,
    late: Vec<u8>,
}

/// Starts a server that calls `handler` for each numbered connection, and returns its port.
pub fn start(fault: HubFault, handler: fn(usize, &TcpStream, &Mutex<Hub>)) -> u16 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let port = listener.local_addr().unwrap().port();
    let hub = Hub { fault, members: Vec::new(), published: 0, late: Vec::new() };
    let hub = Arc::new(Mutex::new(hub));
    thread::spawn(move || {
        for (number, socket) in listener.incoming().flatten().enumerate() {
            socket.set_nodelay(true).unwrap();
            let hub = Arc::clone(&hub);
            thread::spawn(move || handler(number, &socket, &hub));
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
        let fault = if self.published % 50 == 1 { self.fault } else { HubFault::None };
        let bytes = match fault {
            HubFault::None => [message, &std::mem::take(&mut self.late)].concat(),
            HubFault::Lose => return,
            HubFault::Duplicate => [message, message].concat(),
            HubFault::Swap => {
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
