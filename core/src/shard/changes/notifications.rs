//! Notifies online recipients of changes (docs/reference/client-protocol.md#change-notifications).
//!
//! A notification is an unstored message of its channel, so it is ordered with the channel's
//! messages and counts against its window. It raises no webhook event. A new leader repeats only
//! change events.

use std::sync::Arc;

use crate::{
    model::{
        change::{Change, ChangeEvent, ChangeKind, Operation},
        channel_info::kind,
        id::{ChannelId, Name, ONLINE_COMMAND_CHANNEL, SYSTEM_UID, pair_of, person_peer},
        message::{Message, flag},
    },
    peer::envelope::{Except, Part},
    protocol::notification::{Notification, SyncFeed},
    release::format,
    shard::{
        cache::{Channel, StateCache},
        context::Context,
        delivery::Delivery,
        replica::ApplyContext,
        task::{Completion, NotificationTask, PendingDelivery, Task},
    },
    util::map::Map,
};

/// The recipients of a notification.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Audience {
    pub(super) channel: ChannelId,
    /// `None`: all recipients of the channel.
    pub(super) user: Option<Name>,
}

impl NotificationTask {
    /// Tells a group's members that they have changed.
    pub(in crate::shard) fn members_of(channel: &ChannelId) -> Self {
        let audience = Audience { channel: channel.clone(), user: None };
        Self::Sync(SyncCommand(audience, Subject::Members))
    }

    fn read_feed(audience: Audience, feed: SyncFeed) -> Self {
        Self::Sync(SyncCommand(audience, Subject::Feed(feed)))
    }
}

/// A notification that stands for any number of changes.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) struct SyncCommand(Audience, Subject);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Subject {
    /// Clients read it.
    Feed(SyncFeed),
    /// Clients get the summary at the time of sending.
    Members,
}

/// Merges identical sync commands. The first is sent immediately, and further ones at most once per
/// housekeeping pass. The value is whether one is due.
#[derive(Debug, Default)]
pub(crate) struct SyncCommands(Map<SyncCommand, bool>);

/// The most unmerged notifications that a change sends to all recipients.
pub(super) fn count_of(change: &Change) -> usize {
    let commands = usize::from(change.notify);
    match &change.operation {
        Operation::Edit { .. } | Operation::RewrittenEdit(_) => 1,
        Operation::Revoke { ids } => ids.len() * (1 + commands),
        Operation::Delete { ids, for_all: true } => ids.len(),
        Operation::Trim { .. } => commands,
        Operation::Delete { for_all: false, .. }
        | Operation::React { .. }
        | Operation::Pin { .. }
        | Operation::MarkRead { .. }
        | Operation::Clear { .. }
        | Operation::SetPolicy(_)
        | Operation::Maintain { .. }
        | Operation::Erase { .. }
        | Operation::EraseStreams { .. }
        | Operation::Configure(_)
        | Operation::Import(_) => 0,
    }
}

/// Queues the notifications of a patch that has moved a channel's counter from `old_counter`.
pub(in crate::shard) fn notify(
    state: &mut ApplyContext<'_>,
    channel: &ChannelId,
    old_counter: u64,
    events: &[ChangeEvent],
) {
    let ApplyContext { ctx, cache, position, output, .. } = state;
    let Some(channel) = cache.loaded_channel(channel) else { return };
    if ctx.leads(position.raft_group) {
        for event in events {
            notify_feed_readers(ctx, channel, event, &mut output.deliveries);
        }
    }
    if ctx.format >= format::RELEASE_0_6 {
        for task in change_events(channel, old_counter, events) {
            state.notify(task);
        }
    }
}

/// For the sessions that have opted in to change events.
fn change_events(
    channel: &Channel,
    old_counter: u64,
    events: &[ChangeEvent],
) -> Vec<NotificationTask> {
    let (mut tasks, mut needs_push) = (Vec::new(), false);
    for event in events {
        let mut ask_to_sync = |user: Option<&Name>| {
            if user.is_none_or(|uid| channel.is_reader(uid)) {
                let audience = Audience { channel: channel.id.clone(), user: user.cloned() };
                tasks.push(NotificationTask::read_feed(audience, SyncFeed::Chat));
            }
        };
        match event.kind {
            ChangeKind::Edit | ChangeKind::Revoke | ChangeKind::Delete => needs_push = true,
            _ if !event.notify => {}
            ChangeKind::Pin | ChangeKind::Receipt => needs_push = true,
            ChangeKind::Reaction => {
                needs_push = true;
                // The event is the same for all, so it cannot say which reaction is the user's.
                ask_to_sync(Some(&event.actor));
            }
            ChangeKind::DeleteForUser | ChangeKind::ClearForUser | ChangeKind::Settings => {
                ask_to_sync(Some(&event.actor));
            }
            ChangeKind::Trim => ask_to_sync(None),
        }
    }
    if needs_push {
        let (channel, through) = (channel.id.clone(), channel.history().counter);
        tasks.push(NotificationTask::Changes { channel, after: old_counter, through });
    }
    tasks
}

/// For all other sessions.
fn notify_feed_readers(
    ctx: &mut Context,
    channel: &mut Channel,
    event: &ChangeEvent,
    deliveries: &mut Vec<PendingDelivery>,
) {
    let ChangeEvent { kind, message_id, seq, version, .. } = *event;
    let is_private =
        matches!(kind, ChangeKind::DeleteForUser | ChangeKind::ClearForUser | ChangeKind::Settings);
    let audience =
        Audience { channel: channel.id.clone(), user: is_private.then(|| event.actor.clone()) };
    let update = matches!(kind, ChangeKind::Edit | ChangeKind::Revoke | ChangeKind::Delete)
        .then_some(Notification::Updated { message_id, seq, version });
    let command = match kind {
        ChangeKind::Revoke => Some(Notification::Revoke { message_id }),
        ChangeKind::Edit | ChangeKind::Delete | ChangeKind::DeleteForUser | ChangeKind::Receipt => {
            Some(Notification::Sync(SyncFeed::Extras))
        }
        ChangeKind::Reaction => Some(Notification::Sync(SyncFeed::Reactions)),
        ChangeKind::Pin => Some(Notification::Sync(SyncFeed::Pins)),
        ChangeKind::Settings => Some(Notification::Sync(SyncFeed::Settings)),
        ChangeKind::ClearForUser if seq < channel.last_seq => {
            Some(Notification::Sync(SyncFeed::Extras))
        }
        // Clients erase everything, including a message stored since the change was planned.
        ChangeKind::ClearForUser | ChangeKind::Trim => {
            (seq >= channel.last_seq).then_some(Notification::Erase { floor: seq })
        }
    };
    for notification in update.into_iter().chain(command.filter(|_| event.notify)) {
        if let Notification::Sync(feed) = notification {
            ctx.tasks.push_back(Task::Notify(NotificationTask::read_feed(audience.clone(), feed)));
            continue;
        }
        for mut delivery in audience.deliveries(ctx, notification) {
            delivery.recipients.get_or_insert_with(|| channel.plan(&ctx.settings));
            deliveries.push(delivery);
        }
    }
}

/// Makes a user's devices sync a channel that they have joined or left. The user's leader sends
/// this, so that the sync finds the changed conversation.
pub(in crate::shard) fn notify_member(
    ctx: &mut Context,
    cache: &mut StateCache,
    delivery: &mut Delivery,
    uid: Name,
    channel: &ChannelId,
) {
    let message = Message {
        // Only a channel's own leader delivers in it.
        channel: ChannelId::new(ONLINE_COMMAND_CHANNEL, kind::TEMP),
        ..message_of(ctx, channel, Some(&uid), Notification::Sync(SyncFeed::Chat))
    };
    let plan = Part::plan(vec![uid], ctx.settings.raft_group_count);
    let pending = PendingDelivery {
        message: Arc::new(message),
        recipients: Some(plan),
        except: Except::None,
    };
    delivery.deliver(ctx, cache, pending, Completion::None);
}

/// Tells a chat's other recipients that a user is typing, unless that would delay messages.
pub(in crate::shard) fn notify_typing(
    ctx: &mut Context,
    cache: &mut StateCache,
    delivery: &mut Delivery,
    channel: &ChannelId,
    uid: &Name,
) {
    if !ctx.is_overloaded && ctx.flow.notification_room(channel, ctx.now.mono_ms) > 0 {
        let user = (channel.kind == kind::PERSON).then(|| person_peer(&channel.id, uid).into());
        let audience = Audience { channel: channel.clone(), user };
        audience.deliver(ctx, cache, delivery, Notification::Typing(uid));
    }
}

impl Audience {
    /// Delivers to the current recipients.
    pub(super) fn deliver(
        &self,
        ctx: &mut Context,
        cache: &mut StateCache,
        delivery: &mut Delivery,
        notification: Notification<'_>,
    ) {
        for pending in self.deliveries(ctx, notification) {
            delivery.deliver(ctx, cache, pending, Completion::None);
        }
    }

    /// One delivery for each view of the channel. Also notifies the viewers of a room, who get no
    /// change events.
    fn deliveries(
        &self,
        ctx: &mut Context,
        notification: Notification<'_>,
    ) -> Vec<PendingDelivery> {
        let users = match &self.user {
            None if self.channel.kind == kind::PERSON => {
                pair_of(&self.channel.id).into_iter().map(Some).collect()
            }
            user => vec![user.clone()],
        };
        let delivery = |user: Option<Name>| PendingDelivery {
            message: Arc::new(message_of(ctx, &self.channel, user.as_ref(), notification)),
            recipients: user.map(|uid| Part::plan(vec![uid], ctx.settings.raft_group_count)),
            except: Except::None,
        };
        let deliveries: Vec<PendingDelivery> = users.into_iter().map(delivery).collect();
        let is_for_viewers =
            |it: &&PendingDelivery| it.recipients.is_none() && !notification.is_change_event();
        for delivery in deliveries.iter().filter(is_for_viewers) {
            ctx.publish_to_viewers(&delivery.message, None);
        }
        deliveries
    }
}

/// Wraps a notification in a message. A non-zero seq is the last one that it may follow.
fn message_of(
    ctx: &mut Context,
    channel: &ChannelId,
    user: Option<&Name>,
    notification: Notification<'_>,
) -> Message {
    let person = user.filter(|_| channel.kind == kind::PERSON);
    let peer: Option<Name> = person.map(|uid| person_peer(&channel.id, uid).into());
    // A RECV names a chat with oneself by its sender.
    let from = peer.clone().filter(|peer| Some(peer) == user).unwrap_or_else(|| SYSTEM_UID.into());
    let id = ctx.ids.next(ctx.now.unix_ms);
    let mut message = Message {
        id,
        seq: if let Notification::Erase { floor } = notification { floor } else { 0 },
        flags: flag::NO_PERSIST | flag::SYNC_ONCE | flag::NOTIFICATION,
        timestamp: ctx.now.unix_ms.div_euclid(1000),
        display_channel_id: peer,
        ..Message::new(channel.clone(), from, id.to_string())
    };
    // A change event names the chat as a sync does.
    let name = match &message.display_channel_id {
        None if notification.is_change_event() => &channel.id,
        _ => message.sender_channel_id(),
    };
    message.payload = notification.encode(name, channel.kind).into();
    if let Some(event_type) = notification.event_type() {
        message.flags |= flag::EVENT;
        message.timestamp = ctx.now.unix_ms;
        message.topic = event_type.into();
        message.stream_no = message.client_msg_no.clone().into();
    }
    message
}

impl SyncCommand {
    /// Delivers it to the current recipients, unless their channel's backlog is too long.
    fn try_send(&self, ctx: &mut Context, cache: &mut StateCache, delivery: &mut Delivery) -> bool {
        let Self(audience, subject) = self;
        if audience.user.is_none()
            && ctx.flow.notification_room(&audience.channel, ctx.now.mono_ms) == 0
        {
            return false;
        }
        let notification = match subject {
            Subject::Feed(feed) => Notification::Sync(*feed),
            Subject::Members => match cache.loaded_channel(&audience.channel) {
                Some(channel) => Notification::Members(channel.history().members),
                None => Notification::Sync(SyncFeed::Chat),
            },
        };
        audience.deliver(ctx, cache, delivery, notification);
        true
    }
}

impl SyncCommands {
    pub(crate) fn send(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        delivery: &mut Delivery,
        command: SyncCommand,
    ) {
        let is_due = self.0.contains_key(&command) || !command.try_send(ctx, cache, delivery);
        self.0.insert(command, is_due);
    }

    /// Sends the merged commands. A former leader drops them, because its members may be stale.
    pub(crate) fn flush(
        &mut self,
        ctx: &mut Context,
        cache: &mut StateCache,
        delivery: &mut Delivery,
    ) {
        self.0.retain(|command, is_due| {
            let is_active = *is_due && ctx.leads(ctx.raft_group_of(&command.0.channel.id));
            *is_due = is_active && !command.try_send(ctx, cache, delivery);
            is_active
        });
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}
