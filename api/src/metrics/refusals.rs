//! Rejection counters, by entry point and reason.

use jindou_core::{
    code::Code,
    request::{SendsLimited, Vars},
    token::TokenFault,
};
use prometheus::Opts;

use super::{Kind::Counter, Page};
use crate::manager::Attempts;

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
    Code::Disband,
    Code::SendBan,
    Code::DiskFull,
];

pub(super) fn put(page: &Page, shards: &[Vars], attempts: &Attempts) -> prometheus::Result<()> {
    let put = |door: &str, reason: &str, count: u64| {
        let opts = Opts::new("jindou_refusals_total", "Rejections by entry point and reason.");
        page.put(opts.const_label("door", door).const_label("reason", reason), Counter, count)
    };
    for code in CONNECTS {
        let count = shards.iter().map(|vars| vars.connects_refused_by.of(*code)).sum();
        put("connect", code.name(), count)?;
    }
    for code in SENDS {
        let count = shards.iter().map(|vars| vars.sends_refused_by.of(*code)).sum();
        put("send", code.name(), count)?;
    }
    let limited = |of: fn(&SendsLimited) -> u64| -> u64 {
        shards.iter().map(|vars| of(&vars.sends_limited)).sum()
    };
    for (by, count) in [
        ("connection", limited(|limited| limited.connection)),
        ("user", limited(|limited| limited.user)),
        ("address", limited(|limited| limited.address)),
        ("channel", limited(|limited| limited.channel)),
    ] {
        let opts =
            Opts::new("jindou_sends_limited_total", "Sends rejected by a rate limit.");
        page.put(opts.const_label("by", by), Counter, count)?;
    }
    for fault in TokenFault::ALL {
        let count = shards.iter().map(|vars| vars.jwts_refused.of(fault)).sum();
        put("jwt", fault.name(), count)?;
    }
    let (tokens, rights) = attempts.refused();
    put("http", "token", tokens)?;
    put("http", "right", rights)
}
