//! Send permits: repeated direct messages need no lookup, and a list change still applies to every
//! message sent after its reply.

use jindou_core::{
    model::{
        channel_info::{List, ListChange},
        id::{ChannelId, RaftGroupId, person_channel},
        import::{Import, ImportUpdate},
    },
    request::{Reply, Request, RequestToken, Target},
};

use crate::nodes::{Client, Nodes};

const ACCEPTED: u64 = 1;
const DENIED: u64 = 4;
const NOT_ALLOWED: u64 = 13;

/// Ann writes to Bob. Node 0 has her session and leads their chat; node 1 leads Bob's lists.
struct Chat {
    nodes: Nodes,
    ann: Client,
    chat_group: RaftGroupId,
    list_group: RaftGroupId,
    sent_count: usize,
}

fn change(list: List, change: ListChange, uids: &[&str]) -> Request {
    let uids = uids.iter().map(|uid| (*uid).into()).collect();
    Request::ChangeList { channel: ChannelId::new("bob", 1), list, change, uids }
}

fn block() -> Request {
    change(List::Deny, ListChange::Add, &["ann"])
}

impl Chat {
    /// After the first message, which enables permits but gets none.
    fn opened() -> Self {
        let mut nodes = Nodes::with(&[2, 1, 3], 3, 8, |s| s.person_allow_off = false);
        let chat_group = nodes.raft_group_of(&person_channel("ann", "bob"));
        let list_group = nodes.raft_group_of("bob");
        assert_ne!(chat_group, list_group);
        nodes.lead(chat_group, 0);
        nodes.lead(list_group, 1);
        nodes.run();
        nodes.request_wait(2, "bob", change(List::Allow, ListChange::Add, &["ann"]));
        let ann = nodes.connect(0, "ann");
        let mut chat = Self { nodes, ann, chat_group, list_group, sent_count: 0 };
        assert_eq!(chat.send(), Some(ACCEPTED));
        chat
    }

    fn with_permit() -> Self {
        let mut chat = Self::opened();
        assert_eq!(chat.send(), Some(ACCEPTED));
        chat
    }

    /// Returns the reason code, unless the send is still waiting.
    fn send(&mut self) -> Option<u64> {
        self.sent_count += 1;
        let number = self.sent_count.to_string();
        self.nodes.send(self.ann, "bob", 1, &number);
        self.nodes.run();
        let (acks, _) = self.nodes.receive(self.ann);
        acks.into_iter().find(|(id, ..)| *id == number).map(|(_, reason, _)| reason)
    }

    fn request(&mut self, request: Request) -> RequestToken {
        let token = self.nodes.request(2, Target::Id("bob".into()), request);
        self.nodes.run();
        token
    }
}

/// Every request that can exclude a sender, with the resulting reason code.
fn exclusions() -> Vec<(Request, u64)> {
    let (channel, uids) = (ChannelId::new("bob", 1), vec!["ann".into()]);
    let import = Import::List { channel: channel.clone(), list: List::Deny, uids: uids.clone() };
    let update = ImportUpdate::RemoveFromList { channel, list: List::Allow, uids };
    vec![
        (block(), DENIED),
        (change(List::Deny, ListChange::Set, &["ann"]), DENIED),
        (Request::Import(import.into()), DENIED),
        (change(List::Allow, ListChange::Remove, &["ann"]), NOT_ALLOWED),
        (change(List::Allow, ListChange::Set, &["cat"]), NOT_ALLOWED),
        (change(List::Allow, ListChange::Clear, &[]), NOT_ALLOWED),
        (Request::ImportUpdate(update.into()), NOT_ALLOWED),
    ]
}

#[test]
fn permit_replaces_the_lookup_in_one_direction() {
    let mut chat = Chat::with_permit();
    let bob = chat.nodes.connect(2, "bob");
    assert_eq!(chat.nodes.send_wait(bob, "ann", 1, "reply").0, NOT_ALLOWED);
    chat.nodes.stall(0, 1);
    assert_eq!(chat.send(), Some(ACCEPTED));
}

#[test]
fn agent_channel_uses_no_permit() {
    // In one direction, the agent channel has the same ID as the person channel.
    for (from, to) in [("ann", "bob"), ("bob", "ann")] {
        let mut nodes = Nodes::with(&[2, 1, 3], 3, 64, |_| ());
        let groups = [&*format!("{from}@{to}"), to].map(|id| nodes.raft_group_of(id));
        assert_ne!(groups[0], groups[1]);
        nodes.lead(groups[0], 0);
        nodes.lead(groups[1], 1);
        nodes.run();
        let sender = nodes.connect(0, from);
        for number in ["1", "2"] {
            assert_eq!(nodes.send_wait(sender, to, 11, number).0, ACCEPTED);
        }
        let (channel, uids) = (ChannelId::new(to, 1), vec![from.into()]);
        let block =
            Request::ChangeList { channel, list: List::Deny, change: ListChange::Add, uids };
        nodes.request_wait(2, to, block);
        assert_eq!(nodes.send_wait(sender, to, 11, "3").0, DENIED);
    }
}

#[test]
fn every_exclusion_and_its_repetition_wait_for_the_revocation() {
    for (request, reason) in exclusions() {
        let mut chat = Chat::with_permit();
        chat.nodes.stall(0, 1);
        let tokens = [chat.request(request.clone()), chat.request(request.clone())];
        assert_eq!(tokens.map(|token| chat.nodes.take_reply(token)), [None, None], "{request:?}");
        chat.nodes.heal_all();
        chat.nodes.advance(100);
        for token in tokens {
            assert_eq!(chat.nodes.take_reply(token), Some(Reply::Done), "{request:?}");
        }
        assert_eq!(chat.send(), Some(reason), "{request:?}");
        assert!(chat.nodes.replicas_agree());
    }
}

#[test]
fn leader_change_does_not_acknowledge_a_pending_revocation() {
    let mut chat = Chat::with_permit();
    chat.nodes.stall(0, 1);
    chat.nodes.stall(0, 2);
    let token = chat.request(block());
    for leader in [2, 1] {
        chat.nodes.lead(chat.list_group, leader);
        chat.nodes.advance(100);
        assert_eq!(chat.nodes.take_reply(token), None);
    }
    chat.nodes.heal_all();
    chat.nodes.advance(100);
    assert_eq!(chat.nodes.take_reply(token), Some(Reply::Done));
    assert_eq!(chat.send(), Some(DENIED));
}

#[test]
fn block_that_is_applied_after_a_leader_change_is_not_acknowledged_early() {
    let mut chat = Chat::with_permit();
    // The restart empties the cache, so the committed entry waits for Bob's lists.
    chat.nodes.restart_with(1, |_| {});
    chat.nodes.lead(chat.list_group, 1);
    chat.nodes.advance(1_000);
    chat.nodes.stall(0, 1);
    chat.nodes.stall(0, 2);
    chat.nodes.hold_commits = true;
    let token = chat.request(block());
    chat.nodes.release_commits();
    chat.nodes.lead(chat.list_group, 2);
    chat.nodes.advance(100);
    assert_eq!(chat.nodes.take_reply(token), None);
    chat.nodes.heal_all();
    chat.nodes.advance(100);
    assert_eq!(chat.nodes.take_reply(token), Some(Reply::Done));
}

#[test]
fn allow_list_replacement_does_not_wait_for_other_outbox_rows() {
    let mut chat = Chat::with_permit();
    let mut uids = (0..).map(|number| format!("u{number}"));
    let uid = uids.find(|uid| chat.nodes.raft_group_of(uid) == chat.chat_group).unwrap();
    chat.nodes.stall(0, 1);
    let tokens = [ListChange::Add, ListChange::Set]
        .map(|how| chat.request(change(List::Allow, how, &["ann", &uid])));
    assert_eq!(tokens.map(|token| chat.nodes.take_reply(token)), [None, Some(Reply::Done)]);
}

#[test]
fn permit_needs_a_lease() {
    let mut chat = Chat::with_permit();
    chat.nodes.lease(chat.chat_group, 0);
    chat.nodes.stall(0, 1);
    assert_eq!(chat.send(), None);
}

#[test]
fn permit_is_revoked_on_a_follower_that_leads_again() {
    let mut chat = Chat::with_permit();
    chat.nodes.lead(chat.chat_group, 2);
    assert_eq!(chat.nodes.request_wait(2, "bob", block()), Reply::Done);
    chat.nodes.lead(chat.chat_group, 0);
    chat.nodes.run();
    assert_eq!(chat.send(), Some(DENIED));
}

#[test]
fn permit_from_a_node_that_ignores_allow_lists_is_not_cached() {
    let mut chat = Chat::opened();
    chat.request(change(List::Allow, ListChange::Clear, &[]));
    chat.nodes.restart_with(1, |s| s.person_allow_off = true);
    for (leader, reason) in [(1, ACCEPTED), (2, NOT_ALLOWED)] {
        chat.nodes.lead(chat.list_group, leader);
        chat.nodes.advance(100);
        assert_eq!(chat.send(), Some(reason));
    }
}

#[test]
fn sends_do_not_wait_for_the_previous_entry() {
    let mut chat = Chat::with_permit();
    let before = chat.nodes.log_len(chat.chat_group);
    chat.nodes.hold_commits = true;
    assert_eq!([chat.send(), chat.send(), chat.send()], [None; 3]);
    chat.nodes.release_commits();
    assert_eq!(chat.nodes.log_len(chat.chat_group), before + 3);
    chat.nodes.run();
    let stored = chat.nodes.stored(&ChannelId::new(person_channel("ann", "bob"), 1));
    assert_eq!(stored, ["1", "2", "3", "4", "5"]);
}
