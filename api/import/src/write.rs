//! Writes changed rows, other than messages and streams, to the target.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::{
    client::{Result, RetryingClient},
    diff::{Action, Change, Row},
    model::{Channel, Device, List, Snapshot},
    parallel::Workers,
};

const ROWS_PER_REQUEST: usize = 500;

/// The route, the body's field for the rows, and the list that they belong to.
type Destination<'a> = (&'static str, &'static str, Option<(&'a Channel, List)>);

/// Returns the errors of the requests that failed.
pub(super) fn apply(
    target: &RetryingClient,
    changes: &[Change],
    source: &Snapshot,
    workers: &Workers,
) -> Result<Vec<String>> {
    let mut groups: BTreeMap<Destination<'_>, Vec<&Row>> = BTreeMap::new();
    let mut redacted = 0;
    for change in changes {
        if device_of(&change.row, source).is_some_and(|d| d.token.is_empty() && d.token_digest != 0)
        {
            redacted += 1;
        } else if let Some(destination) = destination(change) {
            groups.entry(destination).or_default().push(&change.row);
        }
    }
    let stage =
        workers.progress.stage("writing rows", groups.values().map(|rows| rows.len() as u64).sum());
    let requests = groups
        .iter()
        .flat_map(|(to, rows)| rows.chunks(ROWS_PER_REQUEST).map(move |rows| (*to, rows)));
    let mut errors = workers.attempt_all(requests, |((path, field, list), rows)| {
        let values: Vec<Value> = rows.iter().map(|row| value_of(row, source)).collect();
        let body = match list {
            Some((Channel { id, kind }, list)) => {
                json!({"channel_id": id, "channel_type": kind, "list": list, field: values})
            }
            None => json!({field: values}),
        };
        target.write(path, &body).map(|()| stage.add(rows.len() as u64))
    })?;
    if redacted > 0 {
        errors.push(format!("the source redacts the tokens of {redacted} devices: not copied"));
    }
    Ok(errors)
}

fn destination(change: &Change) -> Option<Destination<'_>> {
    let is_removal = change.action == Action::Remove;
    let field = |name| if is_removal { "remove" } else { name };
    Some(match &change.row {
        Row::SystemAccount(_) => ("/migrate/system_accounts", field("uids"), None),
        Row::Device(..) => ("/migrate/devices", "devices", None),
        Row::Flags(_) => ("/migrate/channels", "channels", None),
        Row::ListItem(channel, list, _) => ("/migrate/list", field("uids"), Some((channel, *list))),
        Row::Conversation(..) => ("/migrate/conversations", field("conversations"), None),
        Row::Messages(..) | Row::Trimmed(..) | Row::Stream(..) => return None,
    })
}

fn device_of<'a>(row: &Row, source: &'a Snapshot) -> Option<&'a Device> {
    let Row::Device(uid, flag) = row else { return None };
    source.users.get(uid)?.devices.get(flag)
}

/// The row with the source's values, or with empty ones if the source lacks it.
fn value_of(row: &Row, source: &Snapshot) -> Value {
    match row {
        Row::SystemAccount(uid) | Row::ListItem(_, _, uid) => json!(uid),
        Row::Device(uid, flag) => {
            let Device { level, token, .. } = device_of(row, source).cloned().unwrap_or_default();
            json!({"uid": uid, "device_flag": flag, "device_level": level, "token": token})
        }
        Row::Flags(channel) => {
            let flags = source.channels.get(channel).and_then(|c| c.flags).unwrap_or_default();
            json!({"channel_id": channel.id, "channel_type": channel.kind, "flags": flags})
        }
        Row::Conversation(uid, channel) => {
            let row = source.conversation(uid, channel).copied().unwrap_or_default();
            let [created_at, updated_at] = row.times();
            json!({
                "uid": uid, "channel_id": channel.id, "channel_type": channel.kind,
                "readed_to_msg_seq": row.read_to, "deleted_to_msg_seq": row.deleted_to,
                "created_at": created_at, "updated_at": updated_at,
            })
        }
        Row::Messages(..) | Row::Trimmed(..) | Row::Stream(..) => Value::Null,
    }
}
