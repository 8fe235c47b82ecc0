//! The steps of a channel's erasure after it has been disbanded.

use rkyv::{Archive, Deserialize, Serialize};

use super::Request;
use crate::{
    entry::AsStrList,
    model::{
        change::{Change, Operation},
        channel_info::{List, ListChange},
        id::{ChannelId, Name},
        room::{RoomChange, RoomCommand, RoomRequest},
    },
};

/// A removal that must not reach the next owner of the channel's ID.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ChannelErasureStep {
    pub channel: ChannelId,
    pub removal: Removal,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Removal {
    List {
        list: List,
        change: ListChange,
        #[rkyv(with = AsStrList)]
        uids: Vec<Name>,
    },
    History(Operation),
    Room,
}

impl ChannelErasureStep {
    /// The request that performs the step, without checking the channel.
    pub fn into_request(self) -> Request {
        let Self { channel, removal } = self;
        match removal {
            Removal::List { list, change, uids } => {
                Request::ChangeList { channel, list, change, uids }
            }
            Removal::History(operation) => {
                let change = Change { channel, actor: "".into(), notify: false, operation };
                Request::Change(Box::new(change))
            }
            Removal::Room => {
                let delete = RoomCommand { channel, change: RoomChange::Delete };
                Request::Room(Box::new(RoomRequest::Change(delete)))
            }
        }
    }
}
