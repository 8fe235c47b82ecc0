//! The binary protocol, with encrypted payloads.

use jindou_core::protocol::{
    crypto::{Cipher, ClientKey},
    frame::{Connect, Flags, Frame, Recv, Recvack, Send, Sub, VERSION_LATEST, encode},
    inbound::{Inbound, Incoming, Transport},
};

use super::{Channel, Codec, Login, ServerPacket};
use crate::history::{SUCCESS, Stored};

pub(super) struct Binary {
    inbound: Inbound,
    key: ClientKey,
    cipher: Option<Cipher>,
}

impl Binary {
    pub(super) fn new(seed: [u8; 32]) -> Self {
        let mut inbound = Inbound::client(Transport::Tcp, false, "");
        inbound.set_version(VERSION_LATEST);
        Self { inbound, key: ClientKey::from_seed(seed), cipher: None }
    }

    fn cipher(&self) -> &Cipher {
        self.cipher.as_ref().expect("it is logged in")
    }
}

impl Codec for Binary {
    fn login(&mut self, login: &Login<'_>) -> Vec<u8> {
        bytes(&Frame::Connect(Connect {
            version: VERSION_LATEST,
            device_flag: login.flag,
            device_id: login.device,
            uid: login.uid,
            token: login.token,
            client_timestamp: 0,
            client_key: self.key.public_base64(),
        }))
    }

    fn send(&self, client_seq: u64, to: &Channel, client_msg_no: &str, payload: &[u8]) -> Vec<u8> {
        let mut ciphertext = Vec::new();
        self.cipher().seal(payload, &mut ciphertext);
        let send = Send {
            flags: Flags { red_dot: true, ..Flags::default() },
            client_seq: u32::try_from(client_seq).expect("few sends"),
            client_msg_no,
            channel_id: &to.id,
            channel_type: to.kind,
            payload: &ciphertext,
            ..Send::default()
        };
        let key = self.cipher().send_key(&send);
        let msg_key = std::str::from_utf8(&key).expect("hexadecimal digits");
        append_payload(&bytes(&Frame::Send(Send { msg_key, payload: &[], ..send })), &ciphertext)
    }

    fn join(&self, room: &Channel) -> Vec<u8> {
        let (channel_id, channel_type) = (&*room.id, room.kind);
        bytes(&Frame::Sub(Sub { sub_no: "join", channel_id, channel_type, ..Sub::default() }))
    }

    fn acknowledge(&self, message: &Stored) -> Vec<u8> {
        let (message_id, message_seq) = (message.id, message.seq);
        bytes(&Frame::Recvack(Recvack { flags: Flags::default(), message_id, message_seq }))
    }

    fn ping(&self) -> Vec<u8> {
        bytes(&Frame::Ping)
    }

    fn read(&mut self, mut bytes: Vec<u8>) -> Vec<ServerPacket> {
        let (mut all, mut out) = (Vec::new(), Vec::new());
        let mut feed = self.inbound.feed(&mut bytes);
        while let Some(incoming) = feed.next(&mut out).expect("server frames are valid") {
            let Incoming::Frame(frame) = incoming else { panic!("no frame: {incoming:?}") };
            all.push(match frame {
                Frame::Connack(connack) => {
                    let is_in = connack.reason == SUCCESS;
                    self.cipher = is_in.then(|| {
                        self.key.agree(connack.server_key, connack.salt).expect("a good key")
                    });
                    ServerPacket::Login(is_in)
                }
                Frame::Sendack(ack) => ServerPacket::Ack {
                    client_seq: ack.client_seq.into(),
                    reason: ack.reason,
                    id: ack.message_id,
                    seq: ack.message_seq,
                },
                Frame::Suback(ack) => ServerPacket::Joined(ack.reason),
                Frame::Recv(recv) => received(&recv, self.cipher.as_ref().expect("logged in")),
                Frame::Disconnect(_) => ServerPacket::End,
                _ => ServerPacket::Other,
            });
        }
        all
    }
}

fn bytes(frame: &Frame<'_>) -> Vec<u8> {
    let mut out = Vec::new();
    encode(frame, VERSION_LATEST, &mut out).expect("it is small");
    out
}

/// Appends a payload of any size to an empty frame, because the encoder rejects oversized frames.
fn append_payload(frame: &[u8], payload: &[u8]) -> Vec<u8> {
    let last = frame[1..].iter().position(|byte| byte & 0x80 == 0).expect("the end of a length");
    let (mut out, fields) = (vec![frame[0]], &frame[last + 2..]);
    let mut left = fields.len() + payload.len();
    while left > 0x7f {
        out.push((left & 0x7f) as u8 | 0x80);
        left >>= 7;
    }
    out.push(left as u8);
    out.extend_from_slice(fields);
    out.extend_from_slice(payload);
    out
}

fn received(recv: &Recv<'_>, cipher: &Cipher) -> ServerPacket {
    assert!(cipher.verify_recv(recv), "invalid message key in {recv:?}");
    let mut payload = Vec::new();
    cipher.open(recv.payload, &mut payload).expect("payload decrypts");
    ServerPacket::Recv {
        channel: Channel::from_response(recv.channel_id, recv.channel_type.into()),
        message: Stored {
            seq: recv.message_seq,
            id: recv.message_id,
            from: recv.from_uid.to_owned(),
            client_msg_no: recv.client_msg_no.to_owned(),
            payload,
        },
    }
}
