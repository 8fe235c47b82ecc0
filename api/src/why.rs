//! GET /manager/why: diagnoses why a user cannot send to a channel
//! (docs/http-api.md#why-somebody-cannot-send). It runs the real send authorization on a message
//! that is never delivered.

use futures::future::join3;
use jindou_core::{
    channel_info::kind,
    code::Code,
    id::{ChannelId, Name},
    request::{Failure, Reply, Request, Target},
};
use serde::Serialize;
use serde_json::{Value, json};

use crate::{
    api::{Api, Call},
    flag,
    ids::{is_blank, send_channel},
    response::{ApiResult, Refusal, value},
    routes::{CHANNELS, USERS},
};

/// One rule; `ok` is null if it was not evaluated.
#[derive(Serialize)]
struct CheckJson {
    rule: &'static str,
    ok: Option<bool>,
    /// The SENDACK or CONNACK reason code.
    reason: Option<u8>,
    fix: Option<Fix>,
}

/// A manager request that fixes a failed check.
#[derive(Serialize)]
struct Fix {
    method: &'static str,
    path: &'static str,
    body: Value,
    right: &'static str,
}

#[derive(Serialize)]
struct WhyJson {
    allowed: bool,
    checks: Vec<CheckJson>,
}

/// Channel rules in evaluation order.
const RULES: &[(&str, Code)] = &[
    ("channel_banned", Code::Ban),
    ("disbanded", Code::Disband),
    ("denylist", Code::InBlacklist),
    ("member", Code::SubscriberNotExist),
    ("allowlist", Code::NotInWhitelist),
];

/// The sender, and the channel as the client names it.
struct Wish<'a> {
    uid: &'a str,
    channel_id: &'a str,
    channel_type: u8,
}

fn fix(path: &'static str, right: &'static str, body: Value) -> Option<Fix> {
    Some(Fix { method: "POST", path, body, right })
}

/// Builds a check result, with the code and fix if it failed.
fn check(rule: &'static str, refuses: bool, code: Code, fix: Option<Fix>) -> CheckJson {
    let (reason, fix) = if refuses { (Some(code.into()), fix) } else { (None, None) };
    CheckJson { rule, ok: Some(!refuses), reason, fix }
}

impl Wish<'_> {
    /// Evaluates the channel's rules.
    async fn judged(&self, api: &Api) -> Result<Code, Refusal> {
        let channel = send_channel(self.uid, self.channel_id, self.channel_type, false);
        let (target, from) = (Target::Id(channel.id.clone()), Name::from(self.uid));
        let reply = api.node.ask(target, Request::TrySend { channel, from }).await;
        let Reply::Sent { code, .. } = reply else { return Err(Refusal::by(&reply, "")) };
        if code == Code::SystemError { Err(Refusal::Failed(Failure::Busy)) } else { Ok(code) }
    }

    /// The fix for a rejection code.
    fn fix(&self, code: Code) -> Option<Fix> {
        let (id, channel_type) = (self.channel_id, self.channel_type);
        let list = json!({"channel_id": id, "channel_type": channel_type, "uids": [self.uid]});
        let members = json!({
            "channel_id": id, "channel_type": channel_type, "subscribers": [self.uid],
        });
        let channel = json!({"channel_id": id, "channel_type": channel_type});
        let (path, body) = if code == Code::InBlacklist {
            ("/manager/channel/blacklist_remove", list)
        } else if code == Code::NotInWhitelist {
            ("/manager/channel/whitelist_add", list)
        } else if code == Code::SubscriberNotExist {
            ("/manager/channel/subscriber_add", members)
        } else if channel_type == kind::PERSON {
            // No route changes the flags of a person channel.
            return None;
        } else if code == Code::Ban {
            ("/manager/channel/unban", channel)
        } else {
            ("/manager/channel/restore", channel)
        };
        fix(path, CHANNELS, body)
    }

    /// Rules before the failing one passed; later ones were not evaluated.
    fn of_channel(&self, code: Code) -> Vec<CheckJson> {
        let refuses = |(_, refusal): &(&str, Code)| *refusal == code;
        let at = RULES.iter().position(refuses);
        let is_other = at.is_none() && code != Code::Success;
        let rules = RULES.iter().enumerate().map(|(place, &(rule, code))| match at {
            Some(at) if place == at => check(rule, true, code, self.fix(code)),
            Some(at) if place > at => CheckJson { rule, ok: None, reason: None, fix: None },
            _ if is_other => CheckJson { rule, ok: None, reason: None, fix: None },
            Some(_) | None => check(rule, false, code, None),
        });
        rules.chain(is_other.then(|| check("other", true, code, None))).collect()
    }
}

/// GET /manager/why.
pub(crate) async fn why(api: &Api, call: &Call) -> ApiResult {
    let (uid, channel_id) = (call.query.text("uid"), call.query.text("channel_id"));
    if is_blank(uid) || is_blank(channel_id) {
        return Err(Refusal::Rule("uid and channel_id are required"));
    }
    let channel_type = call.query.kind("channel_type");
    api.settings.check_uid("uid", uid)?;
    api.settings.check_channel(channel_id, channel_type)?;
    let wish = Wish { uid, channel_id, channel_type };
    let online = Request::Online { uids: vec![uid.into()] };
    let (online, own, judged) = join3(
        api.node.ask(Target::Id(uid.into()), online),
        flag::read(api, ChannelId::new(uid, kind::PERSON)),
        wish.judged(api),
    )
    .await;
    let (own, judged) = (own?, judged?);
    let is_online = matches!(&online, Reply::Online(items) if !items.is_empty());
    // Being offline is not a failure. The other checks show whether a login would be rejected.
    let connected =
        CheckJson { rule: "connected", ok: is_online.then_some(true), reason: None, fix: None };
    let may_login = fix("/manager/user/unban", USERS, json!({"uid": uid}));
    let may_send = fix("/manager/user/unmute", USERS, json!({"uid": uid}));
    let mut checks = vec![
        connected,
        check("login_ban", own.ban, Code::Ban, may_login),
        check("send_ban", own.send_ban, Code::SendBan, may_send),
    ];
    checks.extend(wish.of_channel(judged));
    let allowed = checks.iter().all(|check| check.ok != Some(false));
    Ok(value(&WhyJson { allowed, checks }))
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm,
        reason = "tests"
    )]

    use jindou_core::channel_info::ChannelInfo;

    use super::*;
    use crate::testing::Fixture;

    /// The diagnosis for `uid=a`, given the channel's reason code and the user's flags.
    fn asked(code: Code, own: ChannelInfo, target: &str) -> Value {
        let fixture = Fixture::answers(move |_, request| match request {
            Request::Online { .. } => Reply::Online(Vec::new()),
            Request::ReadInfo { channel } => {
                assert_eq!((&*channel.id, channel.kind), ("a", kind::PERSON));
                Reply::Info(Some(own))
            }
            Request::TrySend { channel, from } => {
                assert_eq!((&**from, channel.id.contains('g') || channel.kind == 1), ("a", true));
                Reply::Sent { message_id: 1, seq: 0, code }
            }
            _ => Reply::Done,
        });
        let (status, body) = fixture.get_manager(&format!("/manager/why?uid=a&{target}"));
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    fn refusals(answer: &Value) -> Vec<&Value> {
        let checks = answer["checks"].as_array().unwrap().iter();
        checks.filter(|check| check["ok"] == false).collect()
    }

    #[test]
    fn the_rule_that_refuses_is_named_with_what_mends_it() {
        let group = "channel_id=g&channel_type=2";
        let answer = asked(Code::InBlacklist, ChannelInfo::default(), group);
        assert_eq!(answer["allowed"], false);
        assert_eq!(
            refusals(&answer),
            [&json!({"rule": "denylist", "ok": false, "reason": 4, "fix": {
                "method": "POST", "path": "/manager/channel/blacklist_remove", "right": CHANNELS,
                "body": {"channel_id": "g", "channel_type": 2, "uids": ["a"]},
            }})]
        );
        assert_eq!(
            answer["checks"][0],
            json!({"rule": "connected", "ok": null, "reason": null, "fix": null})
        );
        assert_eq!(answer["checks"][4]["ok"], true, "the rule before it was met");
        assert_eq!(answer["checks"][6]["ok"], Value::Null, "the later rule was not evaluated");
        let banned = asked(Code::Ban, ChannelInfo::default(), group);
        assert_eq!(refusals(&banned)[0]["fix"]["path"], "/manager/channel/unban");
        let person = asked(Code::Ban, ChannelInfo::default(), "channel_id=b&channel_type=1");
        assert_eq!(refusals(&person)[0]["fix"], Value::Null);
        let other = asked(Code::RateLimit, ChannelInfo::default(), group);
        assert_eq!(refusals(&other)[0]["rule"], "other");
    }

    #[test]
    fn a_users_own_bans_are_named_first() {
        let group = "channel_id=g&channel_type=2";
        assert_eq!(asked(Code::Success, ChannelInfo::default(), group)["allowed"], true);
        let own = ChannelInfo { send_ban: true, ..ChannelInfo::default() };
        let answer = asked(Code::SubscriberNotExist, own, group);
        let rules: Vec<_> = refusals(&answer).into_iter().map(|check| &check["rule"]).collect();
        assert_eq!(rules, ["send_ban", "member"]);
        assert_eq!(
            refusals(&answer)[0]["fix"],
            json!({"method": "POST", "path": "/manager/user/unmute", "right": USERS, "body": {"uid": "a"}})
        );
    }
}
