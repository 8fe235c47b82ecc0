//! A minimal mock of Centrifugo 6.9.1 for fan-out tests.

use std::{
    io::{Read, Write},
    net::TcpStream,
    sync::Mutex,
};

use jindou_core::protocol::websocket::{
    Opcode, Reader, Role, Step, message_end, message_start, upgrade,
};
use serde::{Deserialize, de::IgnoredAny};
use serde_json::{Deserializer, value::RawValue};

use super::hub::{self, Hub, HubFault};

/// A client command. An empty object is a pong.
#[derive(Deserialize)]
struct Command {
    id: Option<u64>,
    publish: Option<Publish>,
    subscribe: Option<IgnoredAny>,
}

#[derive(Deserialize)]
struct Publish {
    channel: String,
    /// Forwarded unchanged.
    data: Box<RawValue>,
}

/// Starts the server and returns its port.
pub fn start(fault: HubFault) -> u16 {
    hub::start(fault, serve)
}

fn serve(number: usize, mut socket: &TcpStream, hub: &Mutex<Hub>) {
    let (mut head, mut out) = (Vec::new(), Vec::new());
    let mut buffer = vec![0; 65_536];
    let mut place = loop {
        let Ok(size @ 1..) = socket.read(&mut buffer) else { return };
        head.extend_from_slice(&buffer[..size]);
        if let Some(upgrade) = upgrade(&head, &mut out).unwrap() {
            break upgrade.size;
        }
    };
    let (mut reader, mut raw, mut text) = (Reader::new(Role::Server), head, Vec::new());
    loop {
        while let Step::Data(range) = reader.step(&mut raw, &mut place, &mut out).unwrap() {
            text.extend_from_slice(&raw[range]);
        }
        raw.drain(..place);
        place = 0;
        // The lock keeps writes to a socket from interleaving.
        let mut hub = hub.lock().unwrap();
        let mut commands = Deserializer::from_slice(&text).into_iter::<Command>();
        let mut taken = 0;
        while let Some(Ok(command)) = commands.next() {
            taken = commands.byte_offset();
            if let Some(response) = handle_command(number, socket, &mut hub, &command) {
                out.extend_from_slice(&framed(&response));
            }
        }
        text.drain(..taken);
        if socket.write_all(&out).is_err() {
            return;
        }
        drop(hub);
        out.clear();
        let Ok(size @ 1..) = socket.read(&mut buffer) else { return };
        raw.extend_from_slice(&buffer[..size]);
    }
}

fn handle_command(
    number: usize,
    socket: &TcpStream,
    hub: &mut Hub,
    command: &Command,
) -> Option<String> {
    let id = command.id?;
    if let Some(Publish { channel, data }) = &command.publish {
        let info = r#"{"user":"","client":"4fef19cf-ea13-4fc1-b60d-98d7fdcdd871"}"#;
        let push = format!(
            r#"{{"push":{{"channel":"{channel}","pub":{{"data":{data},"info":{info}}}}}}}"#
        );
        hub.publish(number, &framed(&push));
        // The publisher also receives its own message.
        return Some(format!("{push}\n{{\"id\":{id},\"publish\":{{}}}}"));
    }
    if command.subscribe.is_some() {
        hub.join(number, socket);
        return Some(format!("{{\"id\":{id},\"subscribe\":{{}}}}\n{{}}"));
    }
    let client = r#"{"client":"4fef19cf-ea13-4fc1-b60d-98d7fdcdd871","version":"6.9.1","ping":25,"pong":true}"#;
    Some(format!(r#"{{"id":{id},"connect":{client}}}"#))
}

fn framed(text: &str) -> Vec<u8> {
    let mut out = Vec::new();
    let start = message_start(&mut out);
    out.extend_from_slice(text.as_bytes());
    message_end(&mut out, start, Opcode::Text);
    out
}
