//! The stored connections of users, and who may see them (docs/develop/groups-and-presence.md#presence).

use bytes::Bytes;

use super::{
    Abort, Store, StoreResult, key::Key, keys, limits::READER_CHATS_MAX, user_floor,
    values::Value as _,
};
use crate::model::{
    access::is_party,
    change::{ChangeError, Page, ReaderChats},
    channel_info::{List, kind},
    connection::{Connection, ConnectionsQuery, ConnectionsRow, LastSeenQuery, Seen, UserSessions},
    id::{ChannelId, Name, person_peer},
    row::Row,
};

fn personal_channel(uid: &Name) -> ChannelId {
    ChannelId::new(uid.clone(), kind::PERSON)
}

pub(crate) fn connections_row(ConnectionsRow { uid, value }: ConnectionsRow) -> Row {
    Row::Extra { channel: personal_channel(&uid), key: Key::new(keys::CONNECTIONS).into(), value }
}

fn current(store: &dyn Store, user: &UserSessions, now_ms: i64) -> StoreResult<Vec<Connection>> {
    let value = store.extra(&personal_channel(&user.uid), &Key::new(keys::CONNECTIONS))?;
    let stored = value.map(|value| Vec::decode(&value)).transpose()?;
    Ok(user.update(stored.unwrap_or_default(), now_ms))
}

pub(super) fn updated_rows(
    store: &dyn Store,
    query: &ConnectionsQuery,
    now_ms: i64,
) -> StoreResult<Vec<Bytes>> {
    query.users.iter().map(|user| Ok(current(store, user, now_ms)?.encode())).collect()
}

pub(super) fn intervals(
    store: &dyn Store,
    query: &ConnectionsQuery,
    now_ms: i64,
) -> StoreResult<Vec<Vec<Connection>>> {
    query.users.iter().map(|user| current(store, user, now_ms)).collect()
}

pub(super) fn last_seen(
    store: &dyn Store,
    query: &LastSeenQuery,
    now_ms: i64,
) -> StoreResult<Vec<Option<Seen>>> {
    let seen = |user: &UserSessions| {
        if store.is_listed(&personal_channel(&user.uid), List::Deny, &query.reader)? {
            return Ok(None);
        }
        Ok(Some(Seen::of(&current(store, user, now_ms)?)))
    };
    query.users.users.iter().map(seen).collect()
}

/// A message below any floor does not count, because either uid may have had another owner then.
pub(super) fn written(store: &dyn Store, chats: &ReaderChats) -> Result<Page, Abort> {
    if chats.channels.len() > READER_CHATS_MAX {
        return Err(ChangeError::Invalid.into());
    }
    let has_written = |channel: &ChannelId| {
        if channel.kind != kind::PERSON || !is_party(&channel.id, &chats.reader) {
            return Ok(false);
        }
        let partner = person_peer(&channel.id, &chats.reader);
        let floors = [
            store.state(channel)?.floor,
            user_floor(store, channel, partner)?,
            user_floor(store, channel, &chats.reader)?,
        ];
        let last_sent = store.last_sent(channel, partner)?;
        Ok(floors.iter().all(|floor| last_sent > *floor))
    };
    Ok(Page::Written(chats.channels.iter().map(has_written).collect::<StoreResult<_>>()?))
}
