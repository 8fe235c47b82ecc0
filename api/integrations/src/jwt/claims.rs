//! Validates the claims of a JWT whose signature has been verified.

use jindou_core::model::jwt::{TokenError, TokenGrant};
use serde_json::{Map, Value};

use super::ClaimNames;

/// Allowed clock skew, in seconds.
pub(super) const LEEWAY_S: u64 = 60;
/// The level of a master device.
const MASTER: u8 = 1;

/// The client that presents the token.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client<'a> {
    pub(super) uid: &'a str,
    pub(super) device_flag: u8,
}

/// Checks the claims against the client and returns its device level and expiry.
pub(super) fn grant(
    claims: &Map<String, Value>,
    names: &ClaimNames,
    client: Client<'_>,
    now_ms: i64,
) -> Result<TokenGrant, TokenError> {
    let claim = |name: &str| claims.get(name).filter(|value| !value.is_null());
    let small = |name: &str| {
        let small = |value: &Value| value.as_u64().and_then(|value| u8::try_from(value).ok());
        claim(name).map(|value| small(value).ok_or(TokenError::Claims)).transpose()
    };
    let is_of_user = match claim(&names.uid) {
        Some(Value::String(uid)) => uid == client.uid,
        // Many backends use numeric user IDs.
        Some(Value::Number(uid)) => uid.to_string() == client.uid,
        _ => return Err(TokenError::Claims),
    };
    let is_of_device = small(&names.device_flag)?.is_none_or(|flag| flag == client.device_flag);
    if !is_of_user || !is_of_device {
        return Err(TokenError::User);
    }
    let level = small(&names.device_level)?.unwrap_or(0);
    let expiry_s = claim(&names.expiry).and_then(whole_seconds).ok_or(TokenError::Claims)?;
    if level > MASTER {
        return Err(TokenError::Claims);
    }
    let until_ms = expiry_s.saturating_add(LEEWAY_S).saturating_mul(1_000);
    let until_ms = i64::try_from(until_ms).unwrap_or(i64::MAX);
    if until_ms <= now_ms {
        return Err(TokenError::Time);
    }
    Ok(TokenGrant { level, until_ms })
}

/// Parses a time in seconds, truncating the fraction that RFC 7519 allows.
fn whole_seconds(value: &Value) -> Option<u64> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the range is checked"
    )]
    let of_float = |float: f64| (0.0..1e15).contains(&float).then_some(float as u64);
    value.as_u64().or_else(|| value.as_f64().and_then(of_float))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn default_names() -> ClaimNames {
        let [uid, device_flag, device_level, expiry] =
            ["sub", "device_flag", "device_level", "exp"].map(str::to_owned);
        ClaimNames { uid, device_flag, device_level, expiry }
    }

    const ANN: Client<'_> = Client { uid: "ann", device_flag: 1 };
    const NOW_MS: i64 = 1_000_000_000;

    fn validate(claims: &Value) -> Result<TokenGrant, TokenError> {
        let none = Map::new();
        grant(claims.as_object().unwrap_or(&none), &default_names(), ANN, NOW_MS)
    }

    #[test]
    fn grants_level_until_expiry() {
        let granted = |level, until_ms| Ok(TokenGrant { level, until_ms });
        let exp = 1_000_500;
        assert_eq!(validate(&json!({"sub": "ann", "exp": exp})), granted(0, 1_000_560_000));
        let all = json!({"sub": "ann", "exp": 1_000_500.7, "device_flag": 1, "device_level": 1});
        assert_eq!(validate(&all), granted(1, 1_000_560_000));
        let for_ever = json!({"sub": "ann", "exp": u64::MAX, "device_flag": null});
        assert_eq!(validate(&for_ever), granted(0, i64::MAX));
    }

    #[test]
    fn rejects_other_user_or_device() {
        for claims in [
            json!({"sub": "bob", "exp": 2_000_000}),
            json!({"sub": "Ann", "exp": 2_000_000}),
            json!({"sub": 7, "exp": 2_000_000}),
            json!({"sub": "ann", "exp": 2_000_000, "device_flag": 0}),
        ] {
            assert_eq!(validate(&claims), Err(TokenError::User), "{claims}");
        }
        let numbered = Client { uid: "7", device_flag: 0 };
        let claims =
            Map::from_iter([("id".to_owned(), json!(7)), ("end".to_owned(), json!(2_000_000))]);
        let names =
            ClaimNames { uid: "id".to_owned(), expiry: "end".to_owned(), ..default_names() };
        assert!(grant(&claims, &names, numbered, NOW_MS).is_ok());
    }

    #[test]
    fn rejects_missing_or_mistyped_claims() {
        for claims in [
            json!({"exp": 2_000_000}),
            json!({"sub": "ann"}),
            json!({"sub": ["ann"], "exp": 2_000_000}),
            json!({"sub": "ann", "exp": "2000000"}),
            json!({"sub": "ann", "exp": -1}),
            json!({"sub": "ann", "exp": 2_000_000, "device_flag": "1"}),
            json!({"sub": "ann", "exp": 2_000_000, "device_flag": 257}),
            json!({"sub": "ann", "exp": 2_000_000, "device_level": 2}),
        ] {
            assert_eq!(validate(&claims), Err(TokenError::Claims), "{claims}");
        }
    }

    #[test]
    fn expiry_allows_clock_skew() {
        let expired =
            |exp: i64| validate(&json!({"sub": "ann", "exp": exp})) == Err(TokenError::Time);
        assert_eq!([999_939, 999_940, 999_941].map(expired), [true, true, false]);
    }
}
