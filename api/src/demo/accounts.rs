//! Logins and presence.

use std::{collections::BTreeSet, num::NonZeroU32};

use base64::{Engine as _, prelude::BASE64_URL_SAFE_NO_PAD};
use jindou_core::{
    model::{channel_info::kind, id::ChannelId},
    protocol::cidr::client_prefix,
    request::{Principal, Reply, Request, Target},
    util::secret::constant_time_eq,
};
use ring::pbkdf2;
use serde_json::json;
use sha2::{Digest as _, Sha256};

use super::{
    channels,
    ids::{self, Account},
    limits::DEVICE_FLAG,
    registry::{self, Record, Subject, Verifier},
};
use crate::{
    backend::{
        change::{
            error::{from_reply, unavailable},
            input::parse,
        },
        conversation::ChannelBody,
        presence::online_among,
    },
    json::body,
    protocol::{
        error_code::ErrorCode,
        response::{ApiError, ApiResult, json_response},
    },
    request::ApiRequest,
    state::ApiState,
};

/// About a millisecond, which is as long as a handler may occupy its shard.
const ITERATIONS: NonZeroU32 = NonZeroU32::MIN.saturating_add(1_999);

body! {
    /// POST /demo/login.
    LoginBody { name: String, password: String, }
}

/// The token depends only on the password and the salt, so all of a user's devices get the same.
fn token_of(password: &str, salt: &str) -> String {
    let (algorithm, mut key) = (pbkdf2::PBKDF2_HMAC_SHA256, [0; 32]);
    pbkdf2::derive(algorithm, ITERATIONS, salt.as_bytes(), password.as_bytes(), &mut key);
    BASE64_URL_SAFE_NO_PAD.encode(key)
}

/// Returns the account's token. Without a verifier, the password claims the account.
fn check_password(
    verifier: &mut Option<Verifier>,
    password: &str,
    new_salt: &str,
) -> Result<String, ApiError> {
    let salt = verifier.as_ref().map_or(new_salt, |verifier| &verifier.salt).to_owned();
    let token = token_of(password, &salt);
    let digest = BASE64_URL_SAFE_NO_PAD.encode(Sha256::digest(&token));
    let expected = verifier.get_or_insert_with(|| Verifier { salt, digest: digest.clone() });
    if constant_time_eq(digest.as_bytes(), expected.digest.as_bytes()) {
        return Ok(token);
    }
    let text = "this name is taken; use its password or choose another name";
    Err(ApiError::Coded(ErrorCode::Unauthenticated, text.to_owned()))
}

/// POST /demo/login.
pub(super) async fn login(api: &ApiState, req: &ApiRequest) -> ApiResult {
    let LoginBody { name, password } = parse(req)?;
    let salt = format!("{:032x}", api.node.random());
    let check = |record: &mut Record| {
        let token = check_password(&mut record.verifier, &password, &salt)?;
        Ok((record.clone(), token))
    };
    let account = Subject::Account(registry::name(name)?);
    let turn = api.settings.demo.await_turn(&*api.node, client_prefix(req.client)).await?;
    let (record, token) = registry::register(api, &account, &[], check).await?;
    // The account's Raft group may have no leader, which must not hold up other logins.
    drop(turn);
    let uid = Account(record.number).uid();
    // Level 0 allows several sessions at once.
    let request = Request::SetToken {
        uid: uid.clone(),
        device_flag: DEVICE_FLAG,
        device_level: 0,
        token: token.clone(),
    };
    let reply = api.node.request(Target::Id(uid.clone()), request).await;
    if !registry::is_current(api, &record).await? {
        close(api, Account(record.number)).await?;
        return Err(registry::evicted());
    }
    if let Reply::Rejected(_) = reply {
        return Err(unavailable(
            "this account is being erased or is banned; try again later or choose another name",
        ));
    }
    if reply == Reply::Done {
        Ok(json_response(&json!({"uid": uid, "token": token})))
    } else {
        Err(from_reply(&reply))
    }
}

/// Revokes an evicted account's token, which closes its sessions.
pub(super) async fn close(api: &ApiState, account: Account) -> Result<(), ApiError> {
    let uid = account.uid();
    let quit = Request::QuitDevices { uid: uid.clone(), device_flags: vec![DEVICE_FLAG] };
    channels::write(api, &uid, quit).await?;
    channels::lift_bans(api, &ChannelId::new(uid, kind::PERSON)).await
}

/// POST /demo/session: postpones the eviction of the account and of its open channel, if the body
/// names one. Returns where to connect, and the names that the user may see.
pub(super) async fn session(api: &ApiState, user: &Principal, req: &ApiRequest) -> ApiResult {
    let (body, account): (ChannelBody, _) = (parse(req)?, Account::parse(&user.uid)?);
    let channel = (!body.channel_id.is_empty()).then(|| ids::channel(&user.uid, &body));
    let channel = channel.transpose()?;
    let names = registry::update(api, |slots| {
        slots.touch(account, channel.as_ref());
        slots.names_for(account)
    })
    .await?;
    let own = &api.settings.addresses;
    Ok(json_response(&json!({"ws_addr": own.ws, "wss_addr": own.wss, "names": names})))
}

/// Those of the accounts that have a session.
pub(super) async fn connected(
    api: &ApiState,
    accounts: impl IntoIterator<Item = Account>,
) -> Result<BTreeSet<Account>, ApiError> {
    let online = online_among(api, accounts.into_iter().map(Account::uid).collect()).await?;
    online.iter().map(|uid| Account::parse(uid)).collect()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    #[test]
    fn first_password_claims_the_account_and_is_not_stored() {
        let mut verifier = None;
        let token = check_password(&mut verifier, "hunter2", "salt").unwrap();
        let stored = serde_json::to_string(&verifier).unwrap();
        assert!(!stored.contains("hunter2") && !stored.contains(&token), "{stored}");
        assert_eq!(check_password(&mut verifier, "hunter2", "other").unwrap(), token);
        assert!(check_password(&mut verifier, "hunter3", "salt").is_err());
        assert_ne!(check_password(&mut None, "hunter2", "other").unwrap(), token);
    }
}
