//! Human-readable fields of search results.

use jindou_core::model::{channel_info::kind, id::ChannelId, row::Timestamps};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    json::RowId,
    protocol::time::{Zone, minutes},
};

/// `created_at` and `updated_at` in ns and as formatted strings, which are empty if unknown.
#[derive(Serialize, JsonSchema)]
pub(super) struct TimesJson {
    created_at: i64,
    updated_at: i64,
    created_at_format: String,
    updated_at_format: String,
}

impl TimesJson {
    pub(super) fn new(times: Timestamps, zone: Zone) -> Self {
        Self {
            created_at: times.created_ns,
            updated_at: times.updated_ms.saturating_mul(1_000_000),
            created_at_format: time(times.created_ns / 1_000_000, zone),
            updated_at_format: time(times.updated_ms, zone),
        }
    }
}

/// Formats Unix ms; empty if unset.
pub(super) fn time(unix_ms: i64, zone: Zone) -> String {
    if unix_ms <= 0 { String::new() } else { minutes(unix_ms, zone) }
}

pub(super) fn channel_row_id(channel: &ChannelId) -> RowId {
    RowId::of(&[&[channel.kind], channel.id.as_bytes()])
}

/// v2's label for a channel type.
pub(super) fn kind_name(channel_kind: u8) -> &'static str {
    match channel_kind {
        kind::PERSON => "单聊",
        kind::GROUP => "群组",
        kind::CUSTOMER_SERVICE => "客服",
        4 => "社区",
        5 => "社区话题",
        kind::INFO => "资讯",
        kind::DATA => "数据",
        kind::TEMP => "临时",
        kind::LIVE => "直播",
        kind::VISITORS => "访客",
        kind::AGENT => "智能体",
        12 => "智能体群组",
        _ => "其他",
    }
}
