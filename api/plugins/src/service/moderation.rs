//! Sends client messages to the plugins that implement `Send`.

use std::time::Duration;

use bytes::Bytes;
use jindou_core::model::{hook::SenderSession, message::SharedMessage};
use jindou_integrations::hooks::{
    ModeratingPlugins, ModerationCallback, ModerationError, Moderator, PluginVerdict,
};
use prost::Message as _;

use crate::{
    host::{Plugins, RpcError},
    protocol::messages::{Conn, SendPacket},
};

/// The moderators of a host that failed to start.
pub(super) struct DisabledHost(pub(super) Vec<Moderator>);

impl ModeratingPlugins for DisabledHost {
    fn moderators(&self) -> Vec<Moderator> {
        self.0.clone()
    }

    fn moderate(
        &self,
        _: &str,
        _: &SharedMessage,
        _: &SenderSession,
        _: u32,
        _: Duration,
        callback: ModerationCallback,
    ) {
        callback(Err(ModerationError::NotRunning));
    }
}

impl ModeratingPlugins for Plugins {
    fn moderators(&self) -> Vec<Moderator> {
        self.expected_moderators()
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
        let callback = move |response| callback(verdict(response));
        let body = packet.encode_to_vec().into();
        self.request_if_running(id, "/plugin/send", body, timeout, callback);
    }
}

fn verdict(response: Option<Result<Bytes, RpcError>>) -> Result<PluginVerdict, ModerationError> {
    let response = response.ok_or(ModerationError::NotRunning)?;
    let body = response.map_err(|error| {
        let (cause, output) = error.for_log();
        ModerationError::Request { cause, output: output.map(str::to_owned) }
    })?;
    let SendPacket { payload, reason, .. } =
        SendPacket::decode(body).map_err(|error| ModerationError::InvalidResponse(error.into()))?;
    Ok(PluginVerdict { payload, reason })
}
