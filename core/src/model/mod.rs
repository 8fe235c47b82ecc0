//! The data model: IDs, messages, channels, streams, stored rows, and the values exchanged with
//! integrations.

pub mod access;
pub mod change;
pub mod channel_info;
pub mod cluster_time;
pub mod command_position;
pub mod connection;
pub mod content_epoch;
pub mod demo;
pub mod erasure;
pub mod hook;
pub mod id;
pub mod import;
pub mod jwt;
pub mod member_set;
pub mod message;
pub mod rejection;
pub mod room;
pub mod row;
pub mod scan;
pub mod search;
pub mod seq_gaps;
pub(crate) mod session_log;
mod slot_layout;
pub mod stream;
pub mod token;
pub mod trace;
pub mod webhook_event;
