//! The evidence that a channel has on whether users could see a message, and have read it.

use super::{Abort, StoreResult, limits::MEMBER_PAGE_MAX, view::View};
use crate::model::{
    access::visitor,
    change::{ChangeError, Listing, Page, RecipientState, RecipientsQuery},
    channel_info::{List, kind},
    id::Name,
};

impl View<'_> {
    pub(super) fn recipients(&self, query: &RecipientsQuery) -> Result<Page, Abort> {
        if query.uids.len() > MEMBER_PAGE_MAX as usize {
            return Err(ChangeError::Invalid.into());
        }
        let state = |uid: &Name| {
            let user = self.user(uid)?;
            Ok(RecipientState {
                listing: self.listing(uid)?,
                floor: user.floor,
                is_hidden: self.is_hidden(uid, query.seq)?,
                receipt: user.receipt,
                last_sent: self.store.last_sent(self.channel, uid)?,
                is_muted: self.settings(uid)?.flags.is_muted,
            })
        };
        Ok(Page::Recipients(query.uids.iter().map(state).collect::<StoreResult<_>>()?))
    }

    fn listing(&self, uid: &str) -> StoreResult<Listing> {
        let channel = self.channel;
        if kind::is_pair(channel.kind) {
            let is_party = channel.id.split('@').any(|party| party == uid);
            return Ok(if is_party { Listing::Named } else { Listing::Absent });
        }
        if visitor(channel) == Some(uid) {
            return Ok(Listing::Named);
        }
        let mut since = self.store.listed_since(channel, List::Members, uid)?;
        if since.is_none() && channel.kind == kind::TEMP {
            since = self.store.listed_since(channel, List::Recipients, uid)?;
        }
        Ok(since.map_or(Listing::Absent, Listing::Since))
    }
}
