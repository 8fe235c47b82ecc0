//! A minimal mock NATS server for fan-out tests.

use std::{
    io::{BufRead, BufReader, Read, Write},
    net::TcpStream,
    sync::Mutex,
};

use super::hub::{self, Hub, HubFault};

/// Starts the server and returns its port.
pub fn start(fault: HubFault) -> u16 {
    hub::start(fault, serve)
}

fn serve(number: usize, mut socket: &TcpStream, hub: &Mutex<Hub>) {
    socket.write_all(b"INFO {\"version\":\"0\"}\r\n").unwrap();
    let mut reader = BufReader::new(socket);
    let mut line = String::new();
    while reader.read_line(&mut line).is_ok_and(|size| size > 0) {
        let words: Vec<&str> = line.split_whitespace().collect();
        // The lock keeps writes to a socket from interleaving.
        let mut hub = hub.lock().unwrap();
        let response: &[u8] = match words[0] {
            "PING" => b"PONG\r\n",
            "SUB" => {
                hub.join(number, socket);
                b"+OK\r\n"
            }
            "PUB" => {
                let mut payload = vec![0; words[3].parse::<usize>().unwrap() + 2];
                reader.read_exact(&mut payload).unwrap();
                let head = format!("MSG {} 1 {} {}\r\n", words[1], words[2], words[3]);
                hub.publish(number, &[head.as_bytes(), &payload].concat());
                b"+OK\r\n"
            }
            _ => b"+OK\r\n",
        };
        if socket.write_all(response).is_err() {
            return;
        }
        drop(hub);
        line.clear();
    }
}
