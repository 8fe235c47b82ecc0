//! Batched verification and encryption must use each connection's own key.

use crate::world::{Client, World, api_message};
use jindou_core::{
    effect::Port,
    model::id::ChannelId,
    protocol::{
        crypto::{Cipher, ClientKey},
        frame::{Connect, Frame, Send, VERSION_LATEST, encode},
        inbound::{Inbound, Incoming, Transport},
        reason_code::Code,
        websocket::{Opcode, client_request, message_end_masked, message_start},
    },
    request::Request,
};
use proptest::prelude::*;

const WEBSOCKET_KEY: &str = "dGhlIHNhbXBsZSBub25jZQ==";

/// The defect injected into a SEND.
#[derive(Clone, Copy, Debug)]
enum Defect {
    Intact,
    WrongKey,
    BadCiphertext,
    BlankChannel,
}

impl Defect {
    fn expected_code(self) -> Code {
        match self {
            Self::Intact => Code::Success,
            Self::WrongKey | Self::BadCiphertext => Code::PayloadDecodeError,
            Self::BlankChannel => Code::ChannelIDError,
        }
    }
}

#[derive(Debug, PartialEq)]
struct Received {
    from: String,
    number: String,
    payload: Vec<u8>,
}

struct BinaryClient {
    client: Client,
    port: Port,
    inbound: Inbound,
    cipher: Cipher,
    acks: Vec<(u32, u8)>,
    received: Vec<Received>,
}

impl BinaryClient {
    fn connect(world: &mut World, uid: &str, port: Port) -> Self {
        let transport = match port {
            Port::Tcp => Transport::Tcp,
            Port::Ws => Transport::Ws,
        };
        let client = world.open_at(port, "127.0.0.1:9");
        let mut person = Self {
            client,
            port,
            inbound: Inbound::client(transport, false, WEBSOCKET_KEY),
            cipher: Cipher::from_parts([0; 16], [0; 16]),
            acks: Vec::new(),
            received: Vec::new(),
        };
        if transport == Transport::Ws {
            let mut request = Vec::new();
            client_request(&mut request, "localhost", "/", WEBSOCKET_KEY);
            world.write_bytes(client, &request);
        }
        let key = ClientKey::from_seed([uid.as_bytes()[0]; 32]);
        let connect = Frame::Connect(Connect {
            version: VERSION_LATEST,
            device_flag: 0,
            device_id: "d",
            uid,
            token: "",
            client_timestamp: 0,
            client_key: key.public_base64(),
        });
        person.write(world, &connect);
        world.run();
        let mut bytes = world.take_bytes(client);
        let mut feed = person.inbound.feed(&mut bytes);
        let Ok(Some(Incoming::Frame(Frame::Connack(ack)))) = feed.next(&mut Vec::new()) else {
            panic!("no CONNACK")
        };
        person.cipher = key.agree(ack.server_key, ack.salt).unwrap();
        drop(feed);
        person
    }

    fn write(&self, world: &mut World, frame: &Frame<'_>) {
        let mut bytes = Vec::new();
        if self.port == Port::Ws {
            let start = message_start(&mut bytes);
            encode(frame, VERSION_LATEST, &mut bytes).unwrap();
            message_end_masked(&mut bytes, start, Opcode::Binary, [1, 2, 3, 250]);
        } else {
            encode(frame, VERSION_LATEST, &mut bytes).unwrap();
        }
        world.write_bytes(self.client, &bytes);
    }

    fn send(&self, world: &mut World, client_seq: u32, payload: &[u8], defect: Defect) {
        let mut sealed = Vec::new();
        self.cipher.seal(payload, &mut sealed);
        if matches!(defect, Defect::BadCiphertext) {
            sealed.truncate(sealed.len() - 1);
        }
        let number = client_seq.to_string();
        let mut send = Send {
            client_seq,
            client_msg_no: &number,
            channel_id: if matches!(defect, Defect::BlankChannel) { " " } else { "zoe" },
            channel_type: 1,
            payload: &sealed,
            ..Send::default()
        };
        let mut key = self.cipher.send_key(&send);
        if matches!(defect, Defect::WrongKey) {
            key.reverse();
        }
        send.msg_key = std::str::from_utf8(&key).unwrap();
        self.write(world, &Frame::Send(send));
    }

    fn receive(&mut self, world: &mut World) {
        let mut bytes = world.take_bytes(self.client);
        let mut feed = self.inbound.feed(&mut bytes);
        while let Some(incoming) = feed.next(&mut Vec::new()).unwrap() {
            let Incoming::Frame(frame) = incoming else { panic!("no frame: {incoming:?}") };
            if let Frame::Sendack(ack) = &frame {
                self.acks.push((ack.client_seq, ack.reason));
            } else if let Frame::Recv(recv) = &frame {
                assert!(self.cipher.verify_recv(recv), "{recv:?} has the wrong message key");
                let mut payload = Vec::new();
                self.cipher.open(recv.payload, &mut payload).unwrap();
                let (from, number) = (recv.from_uid.to_owned(), recv.client_msg_no.to_owned());
                self.received.push(Received { from, number, payload });
            } else {
                panic!("{frame:?}");
            }
        }
    }
}

/// Interleaves runs of TCP and WebSocket members.
#[test]
fn group_message_is_encrypted_per_member() {
    let uids: Vec<String> = ('a'..='z').map(String::from).collect();
    let mut world = World::new(1);
    world.create_group("g", &uids.iter().map(String::as_str).collect::<Vec<_>>());
    let port = |index: usize| if index % 7 < 4 { Port::Tcp } else { Port::Ws };
    let mut members: Vec<BinaryClient> = (0..)
        .zip(&uids)
        .map(|(index, uid)| BinaryClient::connect(&mut world, uid, port(index)))
        .collect();
    // Covers both WebSocket header sizes.
    let texts = [1, 100, 1_000].map(|size| "x".repeat(size));
    for text in &texts {
        let send = api_message(ChannelId::new("g", 2), "k", text.len().to_string(), text.clone());
        world.request_wait("g", Request::Send(Box::new(send)));
    }
    for member in &mut members {
        member.receive(&mut world);
        let got = member.received.iter().map(|recv| (&*recv.from, &*recv.payload));
        assert!(got.eq(texts.iter().map(|text| ("k", text.as_bytes()))));
    }
}

fn any_send() -> impl Strategy<Value = (usize, usize, Defect)> {
    let broken = [Defect::WrongKey, Defect::BadCiphertext, Defect::BlankChannel];
    let defect = prop_oneof![3 => Just(Defect::Intact), 1 => prop::sample::select(broken.to_vec())];
    (0..SENDERS.len(), 0..900_usize, defect)
}

const SENDERS: [(&str, Port); 4] =
    [("ann", Port::Tcp), ("bert", Port::Ws), ("celia", Port::Tcp), ("dieter", Port::Ws)];

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]

    #[test]
    fn batched_sends_are_verified_individually(
        sends in prop::collection::vec(any_send(), 1..120),
    ) {
        let mut world = World::new(1);
        let mut zoe = BinaryClient::connect(&mut world, "zoe", Port::Ws);
        let mut senders =
            SENDERS.map(|(uid, port)| BinaryClient::connect(&mut world, uid, port));
        for (seq, (sender, size, defect)) in (1..).zip(&sends) {
            senders[*sender].send(&mut world, seq, &vec![b'x'; *size], *defect);
        }
        world.run();

        zoe.receive(&mut world);
        for (index, sender) in senders.iter_mut().enumerate() {
            sender.receive(&mut world);
            let its = || (1_u32..).zip(&sends).filter(|(_, (sender, ..))| *sender == index);
            // Rejections are acknowledged before stored messages, each in send order.
            let responses = |is_good: bool| {
                its().map(|(seq, (_, _, defect))| (seq, defect.expected_code()))
                    .filter(move |(_, response)| (*response == Code::Success) == is_good)
                    .map(|(seq, response)| (seq, u8::from(response)))
            };
            let expected: Vec<(u32, u8)> = responses(false).chain(responses(true)).collect();
            prop_assert_eq!(&sender.acks, &expected);

            let uid = SENDERS[index].0;
            let stored: Vec<Received> = its()
                .filter(|(_, (_, _, defect))| matches!(defect, Defect::Intact))
                .map(|(seq, (_, size, _))| Received {
                    from: uid.to_owned(),
                    number: seq.to_string(),
                    payload: vec![b'x'; *size],
                })
                .collect();
            let (got, others) = zoe.received.drain(..).partition(|recv| recv.from == uid);
            zoe.received = others;
            let got: Vec<Received> = got;
            prop_assert_eq!(got, stored);
        }
        prop_assert!(zoe.received.is_empty());
    }
}
