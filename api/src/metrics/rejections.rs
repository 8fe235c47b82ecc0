//! Rejection counters, by entry point and reason.

use jindou_core::{
    model::jwt::TokenErrorKind,
    protocol::reason_code::Code,
    request::{RateLimitMetrics, ShardMetrics},
};
use prometheus::Opts;

use super::scrape::{Kind::Counter, Scrape};
use crate::auth::AuthAttempts;

/// Reason codes that reject a CONNECT.
const CONNECTS: &[Code] =
    &[Code::AuthFail, Code::Ban, Code::ClientKeyIsEmpty, Code::RateLimit, Code::SystemError];

/// Reason codes that reject a SEND.
const SENDS: &[Code] = &[
    Code::SubscriberNotExist,
    Code::InBlacklist,
    Code::NotInWhitelist,
    Code::PayloadDecodeError,
    Code::NotAllowSend,
    Code::SystemError,
    Code::ChannelIDError,
    Code::Ban,
    Code::RateLimit,
    Code::NotSupportChannelType,
    Code::Disband,
    Code::SendBan,
    Code::DiskFull,
    Code::WritesPaused,
];

pub(super) fn put(
    page: &Scrape,
    shards: &[ShardMetrics],
    attempts: &AuthAttempts,
) -> prometheus::Result<()> {
    let put = |listener: &str, reason: &str, count: u64| {
        let opts = Opts::new("jindou_refusals_total", "Rejections by entry point and reason.");
        page.put(opts.const_label("door", listener).const_label("reason", reason), Counter, count)
    };
    for code in CONNECTS {
        let count = shards.iter().map(|stats| stats.connects_rejected_by_code.get(*code)).sum();
        put("connect", code.name(), count)?;
    }
    for code in SENDS {
        let count = shards.iter().map(|stats| stats.sends_rejected_by_code.get(*code)).sum();
        put("send", code.name(), count)?;
    }
    let limited = |of: fn(&RateLimitMetrics) -> u64| -> u64 {
        shards.iter().map(|stats| of(&stats.sends_limited)).sum()
    };
    for (by, count) in [
        ("connection", limited(|limited| limited.connection)),
        ("user", limited(|limited| limited.user)),
        ("address", limited(|limited| limited.address)),
        ("channel", limited(|limited| limited.channel)),
        ("deduplication", limited(|limited| limited.deduplication)),
    ] {
        let opts = Opts::new("jindou_sends_limited_total", "Sends rejected by a rate limit.");
        page.put(opts.const_label("by", by), Counter, count)?;
    }
    for error in TokenErrorKind::ALL {
        let count = shards.iter().map(|stats| stats.jwts_rejected.get(error)).sum();
        put("jwt", error.name(), count)?;
    }
    let (tokens, denied) = attempts.rejections();
    put("http", "token", tokens)?;
    put("http", "right", denied)
}
