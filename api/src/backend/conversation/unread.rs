//! Unread counts, per conversation and in total.

use jindou_core::{
    model::{
        id::{ChannelId, Name, SYSTEM_UID},
        message::Message,
        row::{Conversation, Summary, UnreadRange},
    },
    request::{Reply, Request, Target},
};

use super::{ConversationView, fetch_summaries, is_listed, settings::chats_with};
use crate::{backend::message::history::may_have_gaps, state::Messaging};

/// A conversation's last seq and effective read position. The last message itself may have been
/// truncated from the reply.
pub(super) fn last_and_read(uid: &str, row: Conversation, summary: &Summary) -> (u64, u64) {
    let newest = summary.recents.first();
    let last = newest.map_or(summary.last_seq, |message| message.seq);
    let is_own = newest.is_some_and(|message| &*message.from == uid && uid != SYSTEM_UID);
    // Sending a message marks it and all earlier ones as read.
    let own = if is_own { last } else { summary.own_seq.min(last) };
    (last, row.read_position().max(own).max(summary.floor))
}

impl Messaging {
    /// Implements [`crate::Api::unread_total`].
    pub(crate) async fn unread_total(&self, uid: &Name, new: Option<&Message>) -> Option<u64> {
        let is_counted = |id: &ChannelId| id.command_base().is_none() && is_listed(self, uid, id);
        let new = new.filter(|new| new.seq > 0 && is_counted(&new.channel));
        let new = new.map(|new| (new.channel.clone(), new.seq));
        let request = Request::Unread { uid: uid.clone(), new: new.clone() };
        let reply = self.node.request(Target::Id(uid.clone()), request).await;
        if let Reply::Unread(Some(total)) = reply {
            return Some(total);
        }
        self.count_unread(uid, new).await
    }

    /// Drops a user's cached total after their floor or a mute has changed. If that fails, the total still
    /// expires shortly.
    pub(crate) async fn invalidate_unread(&self, uid: &Name) {
        let request = Request::InvalidateUnread { uid: uid.clone() };
        self.node.request(Target::Id(uid.clone()), request).await;
    }

    /// Counts across all conversations and caches the result.
    async fn count_unread(&self, uid: &Name, new: Option<(ChannelId, u64)>) -> Option<u64> {
        let deadline_ms = self.deadline_ms();
        let request = Request::Conversations { uid: uid.clone() };
        let Reply::Conversations(rows) = self.node.request(Target::Id(uid.clone()), request).await
        else {
            return None;
        };
        let is_counted = |id: &ChannelId| id.command_base().is_none() && is_listed(self, uid, id);
        let new_conversation =
            new.filter(|(new, _)| !rows.iter().any(|(channel, _)| channel == new));
        let views: Vec<ConversationView> = rows
            .into_iter()
            .filter(|(channel, row)| is_counted(channel) && !row.is_hidden())
            .map(|(channel, row)| ConversationView::new(channel, row, row.deleted_to))
            .collect();
        let summaries = fetch_summaries(self, uid, &views, |view| view.query(1), deadline_ms);
        let summaries = summaries.await.ok()?;
        let end = |(view, summary): (ConversationView, &Summary)| {
            let (last_seq, read_to) = last_and_read(uid, view.row, summary);
            let read_to = read_to.max(last_seq - summary.gaps.count(read_to, last_seq));
            UnreadRange { channel: view.channel, last_seq, read_to }
        };
        let mut ends: Vec<UnreadRange> = views.into_iter().zip(&summaries).map(end).collect();
        let with_unread = ends.iter().filter(|end| end.last_seq > end.read_to);
        let muted = chats_with(self, uid, with_unread.map(|end| &end.channel), |it| it.is_muted);
        let muted = muted.await.ok()?;
        for end in ends.iter_mut().filter(|end| muted.contains(&end.channel)) {
            end.read_to = end.last_seq;
        }
        let unread = ends.iter().map(|end| end.last_seq.saturating_sub(end.read_to)).sum::<u64>()
            + u64::from(new_conversation.is_some());
        // The new conversation counts as soon as its row exists.
        ends.extend(new_conversation.map(|(channel, last_seq)| UnreadRange {
            channel,
            last_seq,
            read_to: if may_have_gaps(self) { last_seq - 1 } else { 0 },
        }));
        // If caching fails, the next request counts again.
        let request = Request::CacheUnread { uid: uid.clone(), ends };
        self.node.request(Target::Id(uid.clone()), request).await;
        Some(unread)
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]
    use futures::FutureExt as _;
    use jindou_core::request::{Reply, Request};

    use super::super::tests::{group, person, row, with_conversations};
    use crate::testing::{Fixture, message};

    #[test]
    fn total_includes_new_conversation() {
        let rows = vec![
            (group("g"), row(1, 0)),
            (person("b", "a"), row(0, 2)),
            (person("b", "____system"), row(0, 0)),
        ];
        let logs =
            vec![(group("g"), 5, 3), (person("b", "a"), 3, 0), (person("b", "____system"), 9, 0)];
        let mut fixture = with_conversations(rows, logs);
        fixture.api.state.settings.system_conversations_on = false;
        let total = |id: &str, seq| {
            let new = message(seq, id, 2);
            fixture.api.unread_total(&"b".into(), Some(&new)).now_or_never().unwrap()
        };
        // Two group messages after the reader's own, and one message after the deletion.
        assert_eq!(total("g", 5), Some(3));
        let keeps = |end: &str| {
            let (_, existing) = fixture.last_request();
            existing.starts_with("CacheUnread") && existing.contains(end)
        };
        assert!(keeps(r#"{ channel: ChannelId { id: "g", kind: 2 }, last_seq: 5, read_to: 3 }"#));
        let new_conversation =
            r#"{ channel: ChannelId { id: "new", kind: 2 }, last_seq: 1, read_to: 0 }"#;
        assert!(!keeps(new_conversation));
        assert_eq!(total("new", 1), Some(4), "its row is not written yet");
        assert!(keeps(new_conversation));
        assert_eq!(total("new", 0), Some(3), "it is not stored");
        assert!(!keeps(new_conversation));
    }

    #[test]
    fn cached_total_needs_one_request() {
        let fixture = Fixture::with_responder(|_, request| {
            let Request::Unread { new: Some((channel, 5)), .. } = request else {
                unreachable!("{request:?}")
            };
            assert_eq!(&*channel.id, "g");
            Reply::Unread(Some(7))
        });
        let total = fixture.api.unread_total(&"b".into(), Some(&message(5, "g", 2))).now_or_never();
        assert_eq!(total, Some(Some(7)));
    }
}
