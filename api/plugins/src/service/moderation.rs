//! Sends client messages to the plugins that implement `Send`.

use std::time::Duration;

use bytes::Bytes;
use jindou_core::model::{hook::SenderSession, message::SharedMessage};
use jindou_integrations::hooks::{
    ModeratingPlugins, ModerationCallback, ModerationError, PluginVerdict,
};
use prost::Message as _;

use crate::{
    host::{Plugins, RpcError},
    protocol::messages::{Conn, SendPacket},
};

impl ModeratingPlugins for Plugins {
    fn moderators(&self) -> Vec<String> {
        self.with_method("Send")
    }

    fn is_connected(&self, id: &str) -> bool {
        Plugins::is_connected(self, id) == Some(true)
    }

    fn moderate(
        &self,
        id: &str,
        message: &SharedMessage,
        session: &SenderSession,
        reason: u32,
        timeout: Duration,
        callback: ModerationCallback,
    ) {
        let packet = SendPacket {
            from_uid: message.from.to_string(),
            channel_id: message.sender_channel_id().to_owned(),
            channel_type: message.channel.kind.into(),
            payload: message.payload.clone(),
            reason,
            conn: Some(Conn {
                uid: message.from.to_string(),
                conn_id: session.conn.0.cast_signed(),
                device_id: session.device_id.to_string(),
                device_flag: session.device_flag.into(),
                device_level: session.device_level.into(),
            }),
        };
        let callback = Box::new(move |response| callback(verdict(response)));
        self.request(id, "/plugin/send", packet.encode_to_vec().into(), timeout, callback);
    }
}

fn verdict(response: Result<Bytes, RpcError>) -> Result<PluginVerdict, ModerationError> {
    let body = response.map_err(|error| ModerationError::Request(error.into()))?;
    let SendPacket { payload, reason, .. } =
        SendPacket::decode(body).map_err(|error| ModerationError::InvalidResponse(error.into()))?;
    Ok(PluginVerdict { payload, reason })
}
