//! The requests that a sync makes. `tests/clusters/sync` checks its results.

use jindou_core::{
    model::{
        id::ChannelId,
        row::{Conversation, Summary},
    },
    request::{Failure, Reply, Request},
};

use crate::testing::Fixture;

/// Syncs one of a user's 5,000 chats, and returns the requests.
fn sync_one_chat(has_new_format: bool) -> Vec<String> {
    let row = |number| (ChannelId::new(format!("g{number}"), 2), Conversation::default());
    let fixture = Fixture::with_responder(move |_, request| {
        if let Request::NamedConversations { .. } = request {
            let unsupported = Reply::Failed(Failure::Unsupported);
            if has_new_format { Reply::Conversations(vec![row(7)]) } else { unsupported }
        } else if let Request::Conversations { .. } = request {
            Reply::Conversations((0..5_000).map(row).collect())
        } else {
            Reply::Summaries(vec![Summary { is_outsider: true, ..Summary::default() }])
        }
    });
    let body = r#"{"uid":"ann","named_only":true,"chats":[{"channel_id":"g7","channel_type":2}]}"#;
    let gone = r#"{"more":false,"chats":[{"channel_id":"g7","channel_type":2,"state":"gone"}]}"#;
    assert_eq!(fixture.post("/sync", body), (200, gone.into()));
    fixture.requests().into_iter().map(|(_, request)| request).collect()
}

#[test]
fn named_sync_asks_for_no_other_chat() {
    let requests = sync_one_chat(true);
    assert_eq!(requests.len(), 2, "{requests:?}");
    assert!(requests.iter().all(|it| it.matches("ChannelId").count() == 1), "{requests:?}");
}

#[test]
fn named_sync_works_in_the_previous_format() {
    let requests = sync_one_chat(false);
    assert_eq!(requests.len(), 3, "{requests:?}");
    assert_eq!(requests.concat().matches("ChannelId").count(), 2, "{requests:?}");
}
