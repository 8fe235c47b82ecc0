//! API sends (docs/reference/http-api.md#send). The API starts before the node has loaded its state, so early
//! sends wait until message IDs can be generated safely.

use bytes::Bytes;

use crate::{
    model::{
        id::{ChannelId, Name},
        message::{Message, flag},
    },
    peer::envelope::Origin,
    request::{ApiSend, Failure, Reply, Request, RequestToken, Target},
    shard::{Shard, context::Context},
};

/// The maximum bytes of sends waiting for the ID generator.
const EARLY_SIZE_MAX: usize = 64 << 20;

/// Sends received before the ID generator is ready.
#[derive(Debug, Default)]
pub(crate) struct EarlySends {
    waiting: Vec<(RequestToken, Target, Request)>,
    size: usize,
}

impl EarlySends {
    pub(super) fn push(
        &mut self,
        ctx: &mut Context,
        (token, to, request): (RequestToken, Target, Request),
    ) {
        let size = self.size + request.size();
        if size > EARLY_SIZE_MAX {
            ctx.metrics.shed += 1;
            return ctx.reply_local(token, Reply::Failed(Failure::Busy));
        }
        self.size = size;
        self.waiting.push((token, to, request));
    }
}

impl Shard {
    /// See [`crate::effect::Event::IdTimes`].
    pub(in crate::shard) fn on_id_times(&mut self, after_ms: i64, until_ms: i64) {
        self.ctx.ids.set_times(after_ms, until_ms);
        for (token, to, request) in std::mem::take(&mut self.early_sends).waiting {
            self.on_request(token, to, request);
        }
    }
}

/// Submits an API send. The ID is generated here, so that every retransmission is the same message.
pub(super) fn send_for(ctx: &mut Context, token: RequestToken, send: ApiSend) {
    let message = Message {
        id: ctx.ids.next(ctx.now.unix_ms),
        seq: 0,
        channel: send.channel,
        from: send.from,
        client_msg_no: send.client_msg_no,
        flags: send.flags,
        setting: send.setting,
        expire: send.expire,
        timestamp: 0,
        topic: "".into(),
        stream_no: "".into(),
        display_channel_id: send.display_channel_id,
        payload: send.payload,
    };
    ctx.queue_send(message, send.recipients, true, Origin::Api { token });
}

/// Dry run: authorizes a message that is not stored and has no recipients.
pub(super) fn try_send(ctx: &mut Context, token: RequestToken, channel: ChannelId, from: Name) {
    let message = Message {
        id: ctx.ids.next(ctx.now.unix_ms),
        seq: 0,
        channel,
        from,
        client_msg_no: ctx.empty_name(),
        flags: flag::NO_PERSIST,
        setting: 0,
        expire: 0,
        timestamp: 0,
        topic: "".into(),
        stream_no: "".into(),
        display_channel_id: None,
        payload: Bytes::new(),
    };
    ctx.queue_send(message, Some(Vec::new()), false, Origin::Api { token });
}
