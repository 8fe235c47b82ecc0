//! Per-device command cursors, for devices that the backend identifies by ID.
//!
//! A device shares its user's position unless a row overrides it, so new devices and channels need
//! no rows. A row is written when another device advances the user's position, and deleted when the
//! device catches up.

use super::User;
use crate::{
    entry::{DeviceAction, DeviceChange},
    model::{
        command_position::CommandPosition,
        id::{COMMAND_SUFFIX, ChannelId, Name},
        row::{Conversation, Row},
    },
    util::map::Map,
};

/// The maximum number of devices per user with their own cursors. The least recently synced is
/// evicted.
const DEVICES_MAX: usize = 16;

/// A device that has its own command cursors.
#[derive(Debug, Default)]
pub(super) struct CommandDevice {
    /// The time of its last sync in Unix ms, strictly later than that of any device that synced
    /// earlier.
    synced_ms: i64,
    /// The positions that differ from the user's.
    positions: Map<ChannelId, CommandPosition>,
}

impl CommandDevice {
    /// The approximate size in bytes.
    pub(super) fn size(&self) -> usize {
        128 + 160 * self.positions.len()
    }

    fn position(&self, channel: &ChannelId, user_position: &Conversation) -> CommandPosition {
        let own = self.positions.get(channel).copied();
        own.unwrap_or_else(|| CommandPosition::at(user_position.read_to))
    }
}

pub(super) fn from_rows(
    devices: Vec<(Name, i64)>,
    positions: Vec<(Name, ChannelId, CommandPosition)>,
) -> Map<Name, CommandDevice> {
    let device = |(id, synced_ms)| (id, CommandDevice { synced_ms, positions: Map::default() });
    let mut devices: Map<Name, CommandDevice> = devices.into_iter().map(device).collect();
    for (id, channel, position) in positions {
        if let Some(device) = devices.get_mut(&id) {
            device.positions.insert(channel, position);
        }
    }
    devices
}

impl User {
    /// Whether the device has its own command cursors.
    pub(crate) fn has_command_device(&self, device_id: &Name) -> bool {
        self.command_devices.contains_key(device_id)
    }

    /// Whether this device was the last to sync command messages.
    pub(crate) fn synced_last(&self, device_id: &Name) -> bool {
        let last = self.command_devices.iter().max_by_key(|(_, device)| device.synced_ms);
        last.is_some_and(|(id, _)| id == device_id)
    }

    /// The device's position in each of the user's command channels, sorted by channel.
    pub(crate) fn command_positions(&self, device_id: &Name) -> Vec<(ChannelId, CommandPosition)> {
        let Some(device) = self.command_devices.get(device_id) else {
            return Vec::new();
        };
        let own = self.own_command_conversations().into_iter();
        own.map(|(channel, row)| (channel.clone(), device.position(&channel, &row))).collect()
    }

    /// Whether the device has received this command message, or does not need it.
    pub(crate) fn device_has(&self, device_id: &Name, channel: &ChannelId, seq: u64) -> bool {
        let device = self.command_devices.get(device_id);
        let row = self.conversations.get(channel);
        device.zip(row).is_none_or(|(device, row)| device.position(channel, row).has(seq))
    }

    /// Applies a change to one device's cursors.
    pub(crate) fn change_device(
        &mut self,
        DeviceChange { device_id, action, .. }: &DeviceChange,
        time_ms: i64,
        rows: &mut Vec<Row>,
    ) {
        match action {
            DeviceAction::Register => self.touch_device(device_id, time_ms, rows),
            DeviceAction::MarkFetched { positions } => {
                let positions: Map<ChannelId, u64> = positions.iter().cloned().collect();
                self.move_device(device_id, rows, |channel, position| {
                    let fetched_to = positions.get(channel).copied().unwrap_or(0);
                    CommandPosition { fetched_to, ..position }
                });
            }
            DeviceAction::AckFetched => {
                self.move_device(device_id, rows, |_, position| position.ack_fetched());
            }
            DeviceAction::Skip { channel, seq } => {
                if let Some((device, row)) =
                    self.command_devices.get(device_id).zip(self.conversations.get(channel))
                {
                    let position = device.position(channel, row).read(*seq);
                    self.put_position(device_id, channel, position, rows);
                }
            }
            DeviceAction::Acknowledge { channel, seq } => {
                if !self.device_has(device_id, channel, *seq)
                    && let Some((device, row)) =
                        self.command_devices.get(device_id).zip(self.conversations.get(channel))
                {
                    let position = device.position(channel, row).acknowledge(*seq);
                    self.put_position(device_id, channel, position, rows);
                }
            }
        }
    }

    /// Records a device's sync. A new device starts at the most advanced device's position, so that
    /// old command messages are not replayed. At the limit, it evicts the least recently synced
    /// device.
    fn touch_device(&mut self, device_id: &Name, time_ms: i64, rows: &mut Vec<Row>) {
        let last_ms = self.command_devices.values().map(|device| device.synced_ms).max();
        let synced_ms = last_ms.map_or(time_ms, |last_ms| time_ms.max(last_ms.saturating_add(1)));
        let uid = self.uid.clone();
        let device_row = |device_id, requested_ms| Row::CommandDevice {
            uid: uid.clone(),
            device_id,
            requested_ms,
        };
        rows.push(device_row(device_id.clone(), Some(synced_ms)));
        if let Some(device) = self.command_devices.get_mut(device_id) {
            device.synced_ms = synced_ms;
            return;
        }
        let begins: Vec<(ChannelId, u64)> = self
            .command_conversations()
            .into_iter()
            .map(|(channel, row)| {
                let devices = self.command_devices.values();
                let read_to = devices.map(|device| device.position(&channel, &row).read_to).max();
                (channel, read_to.map_or(row.read_to, |read_to| read_to.max(row.read_to)))
            })
            .collect();
        while self.command_devices.len() >= DEVICES_MAX {
            let oldest = self.command_devices.iter().min_by_key(|(_, device)| device.synced_ms);
            let Some(oldest) = oldest.map(|(id, _)| id.clone()) else { break };
            let evicted = self.command_devices.swap_remove(&oldest).unwrap_or_default();
            for channel in evicted.positions.into_keys() {
                rows.push(self.position_row(&oldest, &channel, None));
            }
            rows.push(device_row(oldest, None));
        }
        let device = CommandDevice { synced_ms, positions: Map::default() };
        self.command_devices.insert(device_id.clone(), device);
        for (channel, read_to) in begins {
            self.put_position(device_id, &channel, CommandPosition::at(read_to), rows);
        }
    }

    /// Updates every position of a device. Advancing a read position also advances the user's.
    fn move_device(
        &mut self,
        device_id: &Name,
        rows: &mut Vec<Row>,
        change: impl Fn(&ChannelId, CommandPosition) -> CommandPosition,
    ) {
        for (channel, row) in self.command_conversations() {
            let Some(device) = self.command_devices.get(device_id) else { break };
            let old = device.position(&channel, &row);
            let new = change(&channel, old);
            if new == old {
                continue;
            }
            let read_to = new.read_to;
            if read_to > old.read_to.max(row.read_to) {
                self.write(channel.clone(), Conversation { read_to, ..row }, rows);
            }
            self.put_position(device_id, &channel, new, rows);
        }
    }

    /// Keeps devices at `read_to` when the user's position, which they shared, moves away from it.
    pub(super) fn hold_devices(&mut self, channel: &ChannelId, read_to: u64, rows: &mut Vec<Row>) {
        if self.command_devices.is_empty() || !channel.id.ends_with(COMMAND_SUFFIX) {
            return;
        }
        let staying = self.command_devices.iter();
        let staying = staying.filter(|(_, device)| !device.positions.contains_key(channel));
        let staying: Vec<Name> = staying.map(|(id, _)| id.clone()).collect();
        for device_id in staying {
            self.put_position(&device_id, channel, CommandPosition::at(read_to), rows);
        }
    }

    /// Deletes all device positions in a channel after the user's cursor is deleted.
    pub(super) fn release_devices(&mut self, channel: &ChannelId, rows: &mut Vec<Row>) {
        for (device_id, device) in &mut self.command_devices {
            if device.positions.swap_remove(channel).is_some() {
                rows.push(Row::CommandPosition {
                    uid: self.uid.clone(),
                    device_id: device_id.clone(),
                    channel: channel.clone(),
                    position: None,
                });
            }
        }
    }

    fn put_position(
        &mut self,
        device_id: &Name,
        channel: &ChannelId,
        position: CommandPosition,
        rows: &mut Vec<Row>,
    ) {
        let user_position =
            self.conversations.get(channel).map(|row| CommandPosition::at(row.read_to));
        let Some(device) = self.command_devices.get_mut(device_id) else {
            return;
        };
        let position = Some(position).filter(|position| user_position != Some(*position));
        let old = match position {
            Some(position) => device.positions.insert(channel.clone(), position),
            None => device.positions.swap_remove(channel),
        };
        if old != position {
            rows.push(self.position_row(device_id, channel, position));
        }
    }

    fn position_row(
        &self,
        device_id: &Name,
        channel: &ChannelId,
        position: Option<CommandPosition>,
    ) -> Row {
        let (uid, device_id, channel) = (self.uid.clone(), device_id.clone(), channel.clone());
        Row::CommandPosition { uid, device_id, channel, position }
    }
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm,
        reason = "tests"
    )]
    use std::collections::{BTreeMap, BTreeSet};

    use proptest::prelude::*;

    use super::*;
    use crate::{entry::ConversationAction, model::row::UserRows, shard::cache::user::User};

    #[derive(Clone, Copy, Debug)]
    enum Op {
        /// A command message is stored in one of the user's channels.
        Command(usize),
        /// A device fetches its missed messages, and optionally acknowledges them.
        Fetch(usize, bool),
        /// A device acknowledges a push of the latest command message.
        Push(usize, usize),
        /// An unidentified device acknowledges all but the given number of command messages.
        Read(usize, u64),
        /// The user leaves a channel and joins it again.
        Rejoin(usize),
    }

    fn op() -> impl Strategy<Value = Op> {
        let (channel, device) = (0..2usize, 0..DEVICES_MAX + 2);
        let few = prop_oneof![4 => 0..3usize, 1 => device];
        prop_oneof![
            4 => channel.clone().prop_map(Op::Command),
            4 => (few.clone(), any::<bool>()).prop_map(|(device, takes)| Op::Fetch(device, takes)),
            3 => (few, channel.clone()).prop_map(|(device, channel)| Op::Push(device, channel)),
            1 => (channel.clone(), 0..3u64).prop_map(|(channel, back)| Op::Read(channel, back)),
            1 => channel.prop_map(Op::Rejoin),
        ]
    }

    /// A user, its stored rows, and the messages that each device has received.
    struct Scenario {
        user: User,
        rows: BTreeMap<String, Row>,
        last: [u64; 2],
        received: BTreeMap<(Name, usize), BTreeSet<u64>>,
    }

    fn base(channel: usize) -> ChannelId {
        ChannelId::new(format!("g{channel}"), 2)
    }

    fn commands(channel: usize) -> ChannelId {
        ChannelId::new(format!("g{channel}____cmd"), 2)
    }

    impl Scenario {
        fn new() -> Self {
            let user = User::new("u".into(), UserRows::default());
            let mut this =
                Self { user, rows: BTreeMap::new(), last: [0; 2], received: BTreeMap::new() };
            (0..2).for_each(|channel| this.change(&base(channel), Self::join()));
            this
        }

        fn join() -> ConversationAction {
            ConversationAction::Join { read_to: 0 }
        }

        fn persist(&mut self, rows: Vec<Row>) {
            for row in rows {
                let (key, exists) = match &row {
                    Row::Conversation { channel, conversation, .. } => {
                        (channel.id.to_string(), conversation.is_some())
                    }
                    Row::CommandDevice { device_id, requested_ms, .. } => {
                        (format!("{device_id}/"), requested_ms.is_some())
                    }
                    Row::CommandPosition { device_id, channel, position, .. } => {
                        (format!("{device_id}/{}", channel.id), position.is_some())
                    }
                    other => unreachable!("{other:?}"),
                };
                self.rows.remove(&key);
                if exists {
                    self.rows.insert(key, row);
                }
            }
        }

        fn change(&mut self, channel: &ChannelId, action: ConversationAction) {
            let mut rows = Vec::new();
            self.user.change(channel, action, 1, &mut rows);
            self.persist(rows);
        }

        fn device(&mut self, device_id: &Name, action: DeviceAction) {
            let (uid, device_id) = ("u".into(), device_id.clone());
            let mut rows = Vec::new();
            self.user.change_device(&DeviceChange { uid, device_id, action }, 1, &mut rows);
            self.persist(rows);
        }

        /// Syncs a device. A new one counts as having all messages that any other device has.
        fn sync(&mut self, device_id: &Name) {
            if !self.user.has_command_device(device_id) {
                for channel in 0..2 {
                    let row = self.user.conversations.get(&commands(channel)).copied();
                    let before = Conversation { read_to: self.last[channel], ..Default::default() };
                    let row = row.unwrap_or(before);
                    let others = self.user.command_devices.values();
                    let others = others.map(|d| d.position(&commands(channel), &row).read_to);
                    let read_to = others.chain([row.read_to]).max().unwrap();
                    self.received.insert((device_id.clone(), channel), (1..=read_to).collect());
                }
            }
            self.device(device_id, DeviceAction::Register);
        }

        fn run(&mut self, op: Op) {
            match op {
                Op::Command(channel) => {
                    let read_to = self.last[channel];
                    self.change(&commands(channel), ConversationAction::CreateCursor { read_to });
                    self.last[channel] += 1;
                }
                Op::Fetch(device, takes) => {
                    let device_id = Name::from(format!("d{device}"));
                    self.sync(&device_id);
                    let all = self.user.command_positions(&device_id);
                    let last = |id: &ChannelId| self.last[usize::from(*id == commands(1))];
                    let positions = all.iter().map(|(id, _)| (id.clone(), last(id))).collect();
                    self.device(&device_id, DeviceAction::MarkFetched { positions });
                    if takes {
                        self.device(&device_id, DeviceAction::AckFetched);
                        for channel in all.iter().map(|(id, _)| usize::from(*id == commands(1))) {
                            let got =
                                self.received.entry((device_id.clone(), channel)).or_default();
                            got.extend(1..=self.last[channel]);
                            let positions = self.user.command_positions(&device_id);
                            assert!(positions.iter().all(|(id, position)| {
                                *id != commands(channel) || position.has(self.last[channel])
                            }));
                        }
                    }
                }
                Op::Push(device, channel) => {
                    let (device_id, seq) = (Name::from(format!("d{device}")), self.last[channel]);
                    let channel_id = commands(channel);
                    self.device(&device_id, DeviceAction::Acknowledge { channel: channel_id, seq });
                    self.received.entry((device_id, channel)).or_default().insert(seq);
                }
                Op::Read(channel, back) => {
                    let read_to = self.last[channel].saturating_sub(back);
                    self.change(&commands(channel), ConversationAction::AckTo { read_to });
                }
                Op::Rejoin(channel) => {
                    self.change(&base(channel), ConversationAction::Leave);
                    self.change(&base(channel), Self::join());
                    for (_, got) in self.received.iter_mut().filter(|((_, of), _)| *of == channel) {
                        got.extend(1..=self.last[channel]);
                    }
                }
            }
        }

        fn check(&self) {
            assert!(self.user.command_devices.len() <= DEVICES_MAX);
            for device_id in self.user.command_devices.keys() {
                for (id, position) in self.user.command_positions(device_id) {
                    let channel = usize::from(id == commands(1));
                    let got = &self.received[&(device_id.clone(), channel)];
                    let lost = (1..=self.last[channel])
                        .find(|seq| position.has(*seq) && !got.contains(seq));
                    assert_eq!(lost, None, "{device_id} missed a command message from {id:?}");
                }
            }
            let mut rows = UserRows::default();
            self.rows.values().for_each(|row| rows.add(row.clone()));
            let again = User::new("u".into(), rows);
            assert_eq!(again.command_devices.len(), self.user.command_devices.len());
            for device_id in self.user.command_devices.keys() {
                let [old, new] = [&self.user, &again].map(|user| user.command_positions(device_id));
                assert_eq!(old, new);
                assert_eq!(self.user.synced_last(device_id), again.synced_last(device_id));
            }
        }
    }

    proptest! {
        #[test]
        fn no_device_misses_a_command(ops in prop::collection::vec(op(), 1..80)) {
            let mut scenario = Scenario::new();
            for op in ops {
                scenario.run(op);
                scenario.check();
            }
        }
    }
}
