//! Keeps a node purging while another test runs on it (`JINDOU_PURGE`).

use std::{
    sync::mpsc::{self, RecvTimeoutError, Sender},
    thread,
    time::Duration,
};

use serde_json::json;

use crate::{api::Api, client::Channel};

const INTERVAL: Duration = Duration::from_millis(100);

/// Sends and trims messages in channels of its own until the sender is dropped. Errors are expected.
pub(crate) fn start(api: Api) -> Sender<()> {
    let (stop, stopped) = mpsc::channel();
    thread::spawn(move || {
        let is_running = |_: &u64| stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout);
        for number in (0..).take_while(is_running) {
            let channel = Channel::group(&format!("purged{}", number % 8));
            let (id, kind) = (&channel.id, channel.kind);
            let create = json!({"channel_id": id, "channel_type": kind, "subscribers": ["purger"]});
            let trim = json!({"channel_id": id, "channel_type": kind, "through_seq": u32::MAX});
            let _ = api.try_post("/channel", &create);
            let _ = api.try_post("/messages/retention", &trim);
            let _ = api.try_post("/message/send", &Api::message("purger", &channel, "", &[7; 500]));
        }
    });
    stop
}
