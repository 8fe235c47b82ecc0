//! GET /manager/why: diagnoses why a user cannot send to a channel
//! (docs/reference/manager-api.md#send-check). It runs the real send authorization on a message
//! that is never delivered.

use futures::future::join3;
use jindou_core::{
    model::{
        channel_info::kind,
        id::{ChannelId, Name},
    },
    protocol::reason_code::Code,
    request::{Failure, Reply, Request, Target},
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::{
    auth::{CHANNELS, USERS},
    backend::{
        ids::{is_blank, send_channel},
        room::read_status,
    },
    manager::bans,
    protocol::response::{ApiError, ApiResult, json_response},
    request::ApiRequest,
    state::ApiState,
};

/// One rule; `ok` is null if it was not evaluated.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SendCheck")]
struct CheckJson {
    rule: &'static str,
    ok: Option<bool>,
    /// The SENDACK or CONNACK reason code.
    reason: Option<u8>,
    fix: Option<Fix>,
}

/// A manager request that fixes a failed check.
#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SendCheckFix")]
struct Fix {
    method: &'static str,
    path: &'static str,
    body: FixBody,
    right: &'static str,
}

#[derive(Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(rename = "SendCheckFixBody")]
enum FixBody {
    List { channel_id: Name, channel_type: u8, uids: [Name; 1] },
    Members { channel_id: Name, channel_type: u8, subscribers: [Name; 1] },
    Channel { channel_id: Name, channel_type: u8 },
    User { uid: Name },
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "SendDiagnosis")]
pub(crate) struct DiagnosisJson {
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
struct SendAttempt<'a> {
    uid: &'a str,
    channel_id: &'a str,
    channel_type: u8,
}

fn fix(path: &'static str, permission: &'static str, body: FixBody) -> Option<Fix> {
    Some(Fix { method: "POST", path, body, right: permission })
}

/// Builds a check result, with the code and fix if it failed.
fn check(rule: &'static str, rejects: bool, code: Code, fix: Option<Fix>) -> CheckJson {
    let (reason, fix) = if rejects { (Some(code.into()), fix) } else { (None, None) };
    CheckJson { rule, ok: Some(!rejects), reason, fix }
}

impl SendAttempt<'_> {
    /// Evaluates the channel's rules.
    async fn authorize(&self, api: &ApiState) -> Result<Code, ApiError> {
        let channel = send_channel(self.uid, self.channel_id, self.channel_type, false);
        let (target, from) = (Target::Id(channel.id.clone()), Name::from(self.uid));
        let reply = api.node.request(target, Request::TrySend { channel, from }).await;
        let Reply::Sent { code, .. } = reply else { return Err(ApiError::from_reply(&reply, "")) };
        if code == Code::SystemError { Err(ApiError::Failed(Failure::Busy)) } else { Ok(code) }
    }

    async fn channel_exists(&self, api: &ApiState) -> Result<bool, ApiError> {
        let channel = ChannelId::new(self.channel_id, self.channel_type);
        let target = Target::Id(channel.id.clone());
        let reply = api.node.request(target, Request::ReadInfo { channel }).await;
        let Reply::Info(info) = reply else { return Err(ApiError::from_reply(&reply, "")) };
        Ok(info.is_some())
    }

    /// The fix for a rejection code.
    fn fix(&self, code: Code) -> Option<Fix> {
        // An agent channel uses the deny list of the user whom the ID names.
        let (id, channel_type) = match (code, self.channel_type) {
            (Code::InBlacklist, kind::AGENT) => (self.channel_id, kind::PERSON),
            _ => (self.channel_id, self.channel_type),
        };
        let id = Name::from(id);
        let uids = [Name::from(self.uid)];
        let list = FixBody::List { channel_id: id.clone(), channel_type, uids: uids.clone() };
        let members = FixBody::Members { channel_id: id.clone(), channel_type, subscribers: uids };
        let channel_id = send_channel(self.uid, &id, channel_type, false).id;
        let channel = FixBody::Channel { channel_id, channel_type };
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
    fn channel_checks(&self, code: Code) -> Vec<CheckJson> {
        let rejects = |(_, rejection): &(&str, Code)| *rejection == code;
        let at = RULES.iter().position(rejects);
        let is_other = at.is_none() && code != Code::Success;
        let rules = RULES.iter().enumerate().map(|(index, &(rule, code))| match at {
            Some(at) if index == at => check(rule, true, code, self.fix(code)),
            Some(at) if index > at => CheckJson { rule, ok: None, reason: None, fix: None },
            _ if is_other => CheckJson { rule, ok: None, reason: None, fix: None },
            Some(_) | None => check(rule, false, code, None),
        });
        rules.chain(is_other.then(|| check("other", true, code, None))).collect()
    }
}

/// A viewer needs no membership, and granting one would exempt it from the room's limits.
fn adjust_for_viewer(checks: &mut Vec<CheckJson>, is_muted: bool) {
    if let Some(member) = checks.iter_mut().find(|check| check.rule == "member") {
        (member.ok, member.reason, member.fix) = (None, None, None);
    }
    checks.extend(is_muted.then(|| check("other", true, Code::NotAllowSend, None)));
}

/// Adding a member would create the channel, whose ID is probably mistyped.
fn adjust_for_missing_channel(checks: &mut Vec<CheckJson>) {
    let Some(at) = checks.iter().position(|check| check.rule == "member") else { return };
    if let Some(member) = checks.get_mut(at) {
        member.fix = None;
    }
    checks.insert(at, check("channel_exists", true, Code::SubscriberNotExist, None));
}

/// GET /manager/why.
pub(crate) async fn diagnose(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let (uid, channel_id) = (req.query.text("uid"), req.query.text("channel_id"));
    if is_blank(uid) || is_blank(channel_id) {
        return Err(ApiError::Static("uid and channel_id are required"));
    }
    let channel_type = req.query.kind("channel_type");
    api.settings.check_uid("uid", uid)?;
    api.settings.check_channel(channel_id, channel_type)?;
    let attempt = SendAttempt { uid, channel_id, channel_type };
    let online = Request::Online { uids: vec![uid.into()] };
    let (online, own, code) = join3(
        api.node.request(Target::Id(uid.into()), online),
        bans::read_flags(api, ChannelId::new(uid, kind::PERSON)),
        attempt.authorize(api),
    )
    .await;
    let (own, code) = (own?, code?);
    let is_online = matches!(&online, Reply::Online(items) if !items.is_empty());
    // Being offline is not a failure. The other checks show whether a login would be rejected.
    let connected =
        CheckJson { rule: "connected", ok: is_online.then_some(true), reason: None, fix: None };
    let may_login = fix("/manager/user/unban", USERS, FixBody::User { uid: uid.into() });
    let may_send = fix("/manager/user/unmute", USERS, FixBody::User { uid: uid.into() });
    let mut checks = vec![
        connected,
        check("login_ban", own.ban, Code::Ban, may_login),
        check("send_ban", own.send_ban, Code::SendBan, may_send),
    ];
    checks.extend(attempt.channel_checks(code));
    if code == Code::SubscriberNotExist {
        if channel_type == kind::LIVE
            && let Ok(room) = read_status(api, channel_id).await
        {
            adjust_for_viewer(&mut checks, room.settings.is_muted);
        } else if !attempt.channel_exists(api).await? {
            adjust_for_missing_channel(&mut checks);
        }
    }
    let allowed = checks.iter().all(|check| check.ok != Some(false));
    Ok(json_response(&DiagnosisJson { allowed, checks }))
}

#[cfg(test)]
mod tests {
    #![expect(
        clippy::unwrap_used,
        clippy::indexing_slicing,
        clippy::wildcard_enum_match_arm,
        reason = "tests"
    )]

    use jindou_core::model::{
        channel_info::ChannelInfo,
        room::{RoomReply, RoomRequest, RoomSettings, RoomStatus},
    };
    use serde_json::{Value, json};

    use super::*;
    use crate::testing::Fixture;

    /// The diagnosis for `uid=a`, given the channel's reason code and the user's flags.
    fn diagnosis(code: Code, own: ChannelInfo, target: &str) -> Value {
        let fixture = Fixture::with_responder(move |_, request| match request {
            Request::Online { .. } => Reply::Online(Vec::new()),
            Request::ReadInfo { channel } if channel.kind != kind::PERSON => {
                Reply::Info((&*channel.id != "gruop").then(ChannelInfo::default))
            }
            Request::ReadInfo { channel } => {
                assert_eq!((&*channel.id, channel.kind), ("a", kind::PERSON));
                Reply::Info(Some(own))
            }
            Request::TrySend { channel, from } => {
                assert_eq!((&**from, channel.id.contains('g') || channel.kind == 1), ("a", true));
                Reply::Sent { message_id: 1, seq: 0, code }
            }
            Request::Room(room) => Reply::Room(Box::new(match &**room {
                RoomRequest::Read(id) if id.ends_with("stage") => RoomReply::Status(RoomStatus {
                    settings: RoomSettings {
                        is_muted: id.starts_with("muted"),
                        ..RoomSettings::default()
                    },
                    has_secret: false,
                    is_closed: false,
                    viewers: 1,
                    bars: 0,
                }),
                _ => RoomReply::NotFound,
            })),
            _ => Reply::Done,
        });
        let (status, body) = fixture.get_manager(&format!("/manager/why?uid=a&{target}"));
        assert_eq!(status, 200, "{body}");
        serde_json::from_str(&body).unwrap()
    }

    fn failed_checks(response: &Value) -> Vec<&Value> {
        let checks = response["checks"].as_array().unwrap().iter();
        checks.filter(|check| check["ok"] == false).collect()
    }

    #[test]
    fn failing_rule_is_reported_with_fix() {
        let group = "channel_id=g&channel_type=2";
        let response = diagnosis(Code::InBlacklist, ChannelInfo::default(), group);
        assert_eq!(response["allowed"], false);
        assert_eq!(
            failed_checks(&response),
            [&json!({"rule": "denylist", "ok": false, "reason": 4, "fix": {
                "method": "POST", "path": "/manager/channel/blacklist_remove", "right": CHANNELS,
                "body": {"channel_id": "g", "channel_type": 2, "uids": ["a"]},
            }})]
        );
        assert_eq!(
            response["checks"][0],
            json!({"rule": "connected", "ok": null, "reason": null, "fix": null})
        );
        assert_eq!(response["checks"][4]["ok"], true, "the rule before it was met");
        assert_eq!(response["checks"][6]["ok"], Value::Null, "the later rule was not evaluated");
        let banned = diagnosis(Code::Ban, ChannelInfo::default(), group);
        assert_eq!(failed_checks(&banned)[0]["fix"]["path"], "/manager/channel/unban");
        let person = diagnosis(Code::Ban, ChannelInfo::default(), "channel_id=b&channel_type=1");
        assert_eq!(failed_checks(&person)[0]["fix"], Value::Null);
        for (kind, list_kind) in [(11, 1), (3, 3)] {
            let target = format!("channel_id=greg&channel_type={kind}");
            let blocked = diagnosis(Code::InBlacklist, ChannelInfo::default(), &target);
            let list = json!({"channel_id": "greg", "channel_type": list_kind, "uids": ["a"]});
            assert_eq!(failed_checks(&blocked)[0]["fix"]["body"], list);
        }
        let other = diagnosis(Code::RateLimit, ChannelInfo::default(), group);
        assert_eq!(failed_checks(&other)[0]["rule"], "other");
    }

    #[test]
    fn missing_channel_has_no_fix() {
        let [missing, existing] = ["gruop", "group"].map(|id| {
            let target = format!("channel_id={id}&channel_type=2");
            diagnosis(Code::SubscriberNotExist, ChannelInfo::default(), &target)
        });
        let failed = |rule: &str| json!({"rule": rule, "ok": false, "reason": 3, "fix": null});
        assert_eq!(failed_checks(&missing), [&failed("channel_exists"), &failed("member")]);
        assert_eq!(failed_checks(&existing)[0]["fix"]["path"], "/manager/channel/subscriber_add");
    }

    #[test]
    fn viewer_needs_no_membership() {
        let [room, muted, ordinary] = ["stage", "muted-stage", "g"].map(|id| {
            let target = format!("channel_id={id}&channel_type=9");
            diagnosis(Code::SubscriberNotExist, ChannelInfo::default(), &target)
        });
        assert_eq!(room["allowed"], true);
        let refusal = json!({"rule": "other", "ok": false, "reason": 11, "fix": null});
        assert_eq!(failed_checks(&muted), [&refusal]);
        assert_eq!(failed_checks(&ordinary)[0]["rule"], "member");
    }

    #[test]
    fn user_bans_are_reported_first() {
        let group = "channel_id=g&channel_type=2";
        assert_eq!(diagnosis(Code::Success, ChannelInfo::default(), group)["allowed"], true);
        let own = ChannelInfo { send_ban: true, ..ChannelInfo::default() };
        let response = diagnosis(Code::SubscriberNotExist, own, group);
        let rules: Vec<_> =
            failed_checks(&response).into_iter().map(|check| &check["rule"]).collect();
        assert_eq!(rules, ["send_ban", "member"]);
        assert_eq!(
            failed_checks(&response)[0]["fix"],
            json!({"method": "POST", "path": "/manager/user/unmute", "right": USERS, "body": {"uid": "a"}})
        );
    }
}
