//! Copies each kind of data from the source to the target.

use jindou_core::model::channel_info::kind;
use serde::de::IgnoredAny;
use serde_json::json;

use super::{
    Importer, Seen,
    client::ImportError,
    reader::{
        ConversationRow, DeviceRow, HIDDEN_TOKEN, LISTS, MessageRow, ServerReader, reader_of,
    },
};

const ROWS_PER_REQUEST: usize = 500;
const UIDS_PER_REQUEST: usize = 1000;
/// Approximate payload bytes per request.
const CONTENT_PER_REQUEST: usize = 1 << 20;

impl Importer {
    /// Copies everything and returns the number of channels whose history cannot be addressed.
    pub(super) fn copy(&mut self) -> Result<u64, ImportError> {
        self.copy_system_accounts()?;
        self.copy_devices()?;
        self.copy_channels()?;
        let unreachable = self.copy_histories()?;
        self.copy_conversations()?;
        Ok(unreachable)
    }

    fn copy_system_accounts(&mut self) -> Result<(), ImportError> {
        self.progress.stage("system accounts", None);
        let uids = self.source.system_accounts()?;
        for chunk in uids.chunks(UIDS_PER_REQUEST) {
            let body = json!({ "uids": chunk });
            let _: IgnoredAny = self.target.api.post("/user/systemuids_add", &body)?;
            self.progress.add(chunk.len() as u64);
        }
        Ok(())
    }

    fn copy_devices(&mut self) -> Result<(), ImportError> {
        self.progress.stage("devices", None);
        let Self { source, target, progress, .. } = self;
        let (mut waiting, mut hidden) = (Vec::new(), 0_u64);
        source.devices(|device| {
            if device.token == HIDDEN_TOKEN {
                hidden += 1;
                return Ok(());
            }
            waiting.push(device);
            if waiting.len() >= ROWS_PER_REQUEST {
                progress.add(waiting.len() as u64);
                write_devices(target, &std::mem::take(&mut waiting))?;
            }
            Ok(())
        })?;
        progress.add(waiting.len() as u64);
        write_devices(target, &waiting)?;
        if hidden > 0 {
            let problem = format!("the source redacts the tokens of {hidden} devices: not copied");
            self.problems.push(problem);
        }
        Ok(())
    }

    /// Copies channel flags, then the lists of flagged channels, active channels and users.
    fn copy_channels(&mut self) -> Result<(), ImportError> {
        self.progress.stage("channels", None);
        let mut problems = Vec::new();
        let Self { source, target, progress, .. } = self;
        source.channels(|channel| {
            let body = json!({
                "channel_id": channel.channel_id, "channel_type": channel.channel_type,
                "ban": channel.ban, "disband": channel.disband,
            });
            match target.api.post::<IgnoredAny>("/channel/info", &body) {
                Ok(_) => progress.add(1),
                Err(ImportError::Request(what)) => problems.push(what),
                Err(error) => return Err(error),
            }
            Ok(())
        })?;
        for problem in problems {
            self.record_error(Err(ImportError::Request(problem)))?;
        }
        self.progress.stage("lists", None);
        self.each_list(|run, id, channel_type, list| {
            let uids = run.source.list(id, channel_type, list)?;
            for chunk in uids.chunks(UIDS_PER_REQUEST) {
                let body = json!({
                    "channel_id": id, "channel_type": channel_type, "list": list, "uids": chunk,
                });
                let _: IgnoredAny = run.target.api.post("/migrate/list", &body)?;
                run.progress.add(chunk.len() as u64);
            }
            Ok(())
        })
    }

    /// Calls `f` for each list of every source channel that can have lists.
    pub(super) fn each_list(
        &mut self,
        mut f: impl FnMut(&mut Self, &str, u8, &'static str) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        let mut seen = Seen::default();
        self.each_channel(|run, id, channel_type| {
            // The list routes of both servers cannot address an ID that contains a slash.
            let has_lists = !(channel_type == kind::PERSON && id.contains('@') || id.contains('/'));
            if has_lists && seen.is_new(id, channel_type) {
                for list in LISTS {
                    let result = f(run, id, channel_type, list);
                    run.record_error(result)?;
                }
            }
            Ok(())
        })
    }

    /// Calls `f` for flagged, active and per-user source channels, possibly with duplicates. All
    /// pages are collected first, because `f` may write.
    fn each_channel(
        &mut self,
        mut f: impl FnMut(&mut Self, &str, u8) -> Result<(), ImportError>,
    ) -> Result<(), ImportError> {
        let mut found = Vec::new();
        self.source.channels(|c| push_channel(&mut found, c.channel_id, c.channel_type))?;
        self.source.used_channels(|c| push_channel(&mut found, c.channel_id, c.channel_type))?;
        self.source.users(|user| push_channel(&mut found, user.uid, kind::PERSON))?;
        for (id, channel_type) in found {
            f(self, &id, channel_type)?;
        }
        Ok(())
    }

    /// Copies the messages that the target lacks.
    fn copy_histories(&mut self) -> Result<u64, ImportError> {
        let (mut channels, mut total, mut unreachable) = (Vec::new(), 0_u64, 0);
        self.source.used_channels(|channel| {
            if reader_of(&channel.channel_id, channel.channel_type).is_some() {
                total = total.saturating_add(channel.last_message_seq);
                channels.push((channel.channel_id, channel.channel_type));
            } else if channel.last_message_seq > 0 {
                unreachable += 1;
            }
            Ok(())
        })?;
        self.progress.stage("histories", Some(total));
        for (id, channel_type) in channels {
            let result = self.copy_history(&id, channel_type);
            self.record_error(result)?;
        }
        Ok(unreachable)
    }

    fn copy_history(&mut self, id: &str, channel_type: u8) -> Result<(), ImportError> {
        let Self { source, target, progress, .. } = self;
        let last = target.last_seq(id, channel_type)?;
        progress.add(last);
        source.messages((id, channel_type), last.saturating_add(1), |page| {
            let mut rest = page.as_slice();
            while !rest.is_empty() {
                let (chunk, after) = rest.split_at(batch_len(rest));
                write_messages(target, (id, channel_type), chunk)?;
                progress.add(chunk.len() as u64);
                rest = after;
            }
            Ok(())
        })
    }

    fn copy_conversations(&mut self) -> Result<(), ImportError> {
        self.progress.stage("conversations", None);
        let Self { source, target, progress, .. } = self;
        source.conversations(|page| {
            for chunk in page.chunks(ROWS_PER_REQUEST) {
                write_conversations(target, chunk)?;
                progress.add(chunk.len() as u64);
            }
            Ok(())
        })
    }
}

fn push_channel(
    found: &mut Vec<(String, u8)>,
    id: String,
    channel_type: u8,
) -> Result<(), ImportError> {
    found.push((id, channel_type));
    Ok(())
}

/// The number of leading messages that fit in one request; at least one.
fn batch_len(messages: &[MessageRow]) -> usize {
    let mut size = 0;
    let beyond = messages.iter().position(|message| {
        size += message.payload.as_ref().map_or(0, String::len);
        size > CONTENT_PER_REQUEST
    });
    beyond.unwrap_or(messages.len()).max(1)
}

fn write_devices(target: &ServerReader, devices: &[DeviceRow]) -> Result<(), ImportError> {
    if !devices.is_empty() {
        let body = json!({ "devices": devices });
        let _: IgnoredAny = target.api.post("/migrate/devices", &body)?;
    }
    Ok(())
}

fn write_conversations(target: &ServerReader, rows: &[ConversationRow]) -> Result<(), ImportError> {
    let body = json!({ "conversations": rows });
    let _: IgnoredAny = target.api.post("/migrate/conversations", &body)?;
    Ok(())
}

fn write_messages(
    target: &ServerReader,
    (id, channel_type): (&str, u8),
    messages: &[MessageRow],
) -> Result<(), ImportError> {
    #[derive(serde::Deserialize)]
    struct Last {
        last_message_seq: u64,
    }

    let body = json!({ "channel_id": id, "channel_type": channel_type, "messages": messages });
    let last: Last = target.api.post("/migrate/messages", &body)?;
    let expected = messages.last().map_or(0, |message| message.message_seq);
    if last.last_message_seq < expected {
        return Err(ImportError::Request(format!(
            "channel {id:?} of type {channel_type}: the target's last seq is {}, expected {expected}",
            last.last_message_seq
        )));
    }
    Ok(())
}
