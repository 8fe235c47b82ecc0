//! Each user's settings for a chat.

use super::{
    Abort, Store, StoreResult,
    draft::Draft,
    key::Key,
    keys,
    limits::{READER_CHATS_MAX, WORK_MAX},
    values::{Value as _, corrupt},
    view::View,
};
use crate::model::{
    change::{
        Change, ChangeError, ChatFlags, ChatSettings, MutedQuery, Page, ReaderChats, SettingsUpdate,
    },
    id::{ChannelId, Name},
};

/// The reader's flags in each chat. They are the reader's own, so access plays no part.
pub(super) fn flags(store: &dyn Store, chats: &ReaderChats) -> Result<Page, Abort> {
    if chats.channels.len() > READER_CHATS_MAX {
        return Err(ChangeError::Invalid.into());
    }
    let key = keys::chat_flags(&chats.reader);
    let read = |channel: &ChannelId| {
        let value = store.extra(channel, &key)?;
        value.map_or(Ok(ChatFlags::default()), |value| ChatFlags::decode(&value))
    };
    Ok(Page::Flags(chats.channels.iter().map(read).collect::<StoreResult<_>>()?))
}

pub(super) fn muted(store: &dyn Store, query: &MutedQuery) -> StoreResult<Page> {
    let (from, to) = (keys::chat_flags(&query.first), keys::chat_flags(&query.last).bytes(&[0]));
    let mut uids = Vec::new();
    let rows = (from < to).then(|| store.extras(&query.channel, &from, &to));
    for (count, row) in rows.into_iter().flatten().enumerate() {
        let (key, value) = row?;
        let uid = keys::uid_of_extra(&key).and_then(|uid| str::from_utf8(uid).ok());
        let uid = Name::from(uid.ok_or_else(corrupt)?);
        if count == WORK_MAX {
            return Ok(Page::Muted { uids, next: Some(uid) });
        }
        if ChatFlags::decode(&value)?.is_muted {
            uids.push(uid);
        }
    }
    Ok(Page::Muted { uids, next: None })
}

impl View<'_> {
    pub(super) fn settings(&self, uid: &str) -> StoreResult<ChatSettings> {
        // Only a patch writes them.
        if self.state.counter == 0 {
            return Ok(ChatSettings::default());
        }
        Ok(ChatSettings {
            flags: self.get(&keys::chat_flags(uid))?.unwrap_or_default(),
            data: self.get(&keys::chat_data(uid))?.unwrap_or_default(),
        })
    }
}

impl Draft<'_> {
    pub(super) fn configure(
        &mut self,
        change: &Change,
        update: &SettingsUpdate,
    ) -> StoreResult<()> {
        let old = self.view.settings(&change.actor)?;
        let flags = ChatFlags {
            is_muted: update.is_muted.unwrap_or(old.flags.is_muted),
            is_pinned: update.is_pinned.unwrap_or(old.flags.is_pinned),
        };
        let new = ChatSettings { flags, data: update.data.as_ref().unwrap_or(&old.data).clone() };
        if new != old {
            self.reserve(1);
            self.replace_settings(&change.actor, &old, &new);
            self.report_settings(change);
        }
        Ok(())
    }

    pub(super) fn erase_settings(&mut self, uid: &str) -> StoreResult<()> {
        let old = self.view.settings(uid)?;
        self.replace_settings(uid, &old, &ChatSettings::default());
        Ok(())
    }

    fn replace_settings(&mut self, uid: &str, old: &ChatSettings, new: &ChatSettings) {
        if new.flags != old.flags {
            self.set(keys::chat_flags(uid), &new.flags);
        }
        if new.data != old.data {
            self.set(keys::chat_data(uid), &new.data);
        }
    }

    /// Deletes the settings of all users. Returns whether some remain, because the patch is full.
    pub(super) fn erase_all_settings(&mut self) -> StoreResult<bool> {
        for first in [keys::chat_flags(""), keys::chat_data("")] {
            // No uid has this byte.
            let rows = self.view.scan(first.clone(), first.bytes(&[0xff]));
            for (key, _) in rows.take(WORK_MAX).collect::<StoreResult<Vec<_>>>()? {
                if self.is_full() {
                    return Ok(true);
                }
                self.delete(Key::stored(key));
            }
        }
        Ok(false)
    }
}
