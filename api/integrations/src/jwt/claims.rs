//! Validates the claims of a JWT whose signature has been verified.

use std::sync::Once;

use jindou_core::{
    model::{
        id::has_special_char,
        jwt::{TokenError, TokenGrant},
    },
    util::units::subsecond_time_to_seconds,
};
use serde_json::{Map, Value};

use super::JwtSettings;

/// Allowed clock skew, in seconds.
const LEEWAY_S: u64 = 60;
/// The level of a master device.
const MASTER: u8 = 1;

/// The client that presents the token.
#[derive(Clone, Copy, Debug)]
pub(super) struct Client<'a> {
    pub(super) uid: &'a str,
    pub(super) device_flag: u8,
    pub(super) requires_flag_claim: bool,
}

/// Checks the claims against the client and returns what they grant.
pub(super) fn grant(
    claims: &Map<String, Value>,
    settings: &JwtSettings,
    client: Client<'_>,
    now_ms: i64,
) -> Result<TokenGrant, TokenError> {
    let claim = |name: &str| claims.get(name).filter(|value| !value.is_null());
    let small = |name: &str| {
        let small = |value: &Value| value.as_u64().and_then(|value| u8::try_from(value).ok());
        claim(name).map(|value| small(value).ok_or(TokenError::DeviceClaim)).transpose()
    };
    let names = &settings.claims;
    check_issuer(claim("iss"), settings.issuer.as_slice())?;
    check_audience(claim("aud"), &settings.audiences)?;
    check_uid(claim(&names.uid), client.uid)?;
    match small(&names.device_flag)? {
        Some(flag) if flag != client.device_flag => return Err(TokenError::Device),
        None if client.requires_flag_claim => return Err(TokenError::NoDeviceClaim),
        Some(_) | None => {}
    }
    let level = small(&names.device_level)?.unwrap_or(0);
    if level > MASTER {
        return Err(TokenError::DeviceClaim);
    }
    let to_ms = |seconds: u64| i64::try_from(seconds.saturating_mul(1_000)).unwrap_or(i64::MAX);
    let start_s = claim("nbf").map_or(Some(0), whole_seconds).ok_or(TokenError::NotBeforeClaim)?;
    if to_ms(start_s.saturating_sub(LEEWAY_S)) > now_ms {
        return Err(TokenError::NotYetValid);
    }
    let expiry_s = claim(&names.expiry).and_then(whole_seconds).ok_or(TokenError::ExpiryClaim)?;
    let until_ms = to_ms(expiry_s.saturating_add(LEEWAY_S));
    if until_ms <= now_ms {
        return Err(TokenError::Expired);
    }
    let issued_s = claim("iat").and_then(whole_seconds);
    let issued_s = issued_s.filter(|issued_s| to_ms(issued_s.saturating_sub(LEEWAY_S)) <= now_ms);
    Ok(TokenGrant { level, until_ms, issued_ms: issued_s.map(to_ms) })
}

fn check_issuer(claim: Option<&Value>, accepted: &[String]) -> Result<(), TokenError> {
    let is_valid = accepted.is_empty() || claim.is_some_and(|claim| has_any(claim, accepted));
    if is_valid { Ok(()) } else { Err(TokenError::Issuer) }
}

fn check_audience(claim: Option<&Value>, accepted: &[String]) -> Result<(), TokenError> {
    // Some providers write an empty array for no audience.
    match (claim.filter(|claim| !claim.as_array().is_some_and(Vec::is_empty)), accepted) {
        (None, []) => Ok(()),
        (Some(_), []) => Err(TokenError::UnexpectedAudience),
        (Some(claim), _) if has_any(claim, accepted) => Ok(()),
        _ => Err(TokenError::Audience),
    }
}

/// Whether a string or an array of strings has an accepted value.
fn has_any(claim: &Value, accepted: &[String]) -> bool {
    let values = claim.as_array().map_or(std::slice::from_ref(claim), Vec::as_slice);
    values.iter().any(|value| accepted.iter().any(|accepted| value == accepted))
}

fn check_uid(claim: Option<&Value>, expected: &str) -> Result<(), TokenError> {
    match claim {
        Some(Value::String(uid)) if uid == expected => Ok(()),
        // Many backends use numeric user IDs.
        Some(Value::Number(uid)) if uid.to_string() == expected => Ok(()),
        Some(Value::String(uid)) if has_special_char(uid) => Err(TokenError::InvalidUid),
        Some(Value::String(_) | Value::Number(_)) => Err(TokenError::User),
        _ => Err(TokenError::UidClaim),
    }
}

/// Parses a Unix time, truncating the fraction that RFC 7519 allows. Milliseconds, microseconds and
/// nanoseconds are converted.
fn whole_seconds(value: &Value) -> Option<u64> {
    #[expect(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        reason = "the range is checked"
    )]
    let of_float = |float: f64| (0.0..1e19).contains(&float).then_some(float as u64);
    let time = value.as_u64().or_else(|| value.as_f64().and_then(of_float))?;
    let Some(seconds) = subsecond_time_to_seconds(time) else { return Some(time) };
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            value = time,
            "JWT time is in milliseconds or a smaller unit; the issuer should use seconds"
        );
    });
    Some(seconds)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::jwt::{ClaimNames, KeySource};

    fn settings() -> JwtSettings {
        let [uid, device_flag, device_level, expiry] =
            ["sub", "device_flag", "device_level", "exp"].map(str::to_owned);
        let claims = ClaimNames { uid, device_flag, device_level, expiry };
        JwtSettings {
            keys: KeySource::File("keys".into()),
            issuer: None,
            audiences: vec![],
            claims,
        }
    }

    const ANN: Client<'_> = Client { uid: "ann", device_flag: 1, requires_flag_claim: false };
    const NOW_MS: i64 = 1_000_000_000;

    fn validate(claims: &Value) -> Result<TokenGrant, TokenError> {
        let none = Map::new();
        grant(claims.as_object().unwrap_or(&none), &settings(), ANN, NOW_MS)
    }

    #[test]
    fn grants_level_until_expiry() {
        let granted = |level, until_ms| Ok(TokenGrant { level, until_ms, issued_ms: None });
        let exp = 1_000_500;
        assert_eq!(validate(&json!({"sub": "ann", "exp": exp})), granted(0, 1_000_560_000));
        let all = json!({"sub": "ann", "exp": 1_000_500.7, "device_flag": 1, "device_level": 1});
        assert_eq!(validate(&all), granted(1, 1_000_560_000));
        let latest = json!({"sub": "ann", "exp": u64::MAX, "device_flag": null});
        assert_eq!(validate(&latest), granted(0, i64::MAX));
    }

    #[test]
    fn claim_names_are_configurable() {
        let numbered = Client { uid: "7", device_flag: 0, ..ANN };
        let claims =
            Map::from_iter([("id".to_owned(), json!(7)), ("end".to_owned(), json!(2_000_000))]);
        let mut settings = settings();
        (settings.claims.uid, settings.claims.expiry) = ("id".to_owned(), "end".to_owned());
        assert!(grant(&claims, &settings, numbered, NOW_MS).is_ok());
    }

    #[test]
    fn device_flag_can_be_required() {
        let client = Client { requires_flag_claim: true, ..ANN };
        for (flag, error) in [
            (json!(1), None),
            (json!(0), Some(TokenError::Device)),
            (json!(null), Some(TokenError::NoDeviceClaim)),
        ] {
            let claims = [("sub", json!("ann")), ("exp", json!(2_000_000)), ("device_flag", flag)];
            let claims = Map::from_iter(claims.map(|(name, value)| (name.to_owned(), value)));
            assert_eq!(grant(&claims, &settings(), client, NOW_MS).err(), error);
        }
    }

    /// The error after setting one claim of a valid token.
    fn error_with(settings: &JwtSettings, name: &str, value: Value) -> Option<TokenError> {
        let claims = [("sub", json!("ann")), ("exp", json!(2_000_000)), (name, value)];
        let claims = Map::from_iter(claims.map(|(name, value)| (name.to_owned(), value)));
        grant(&claims, settings, ANN, NOW_MS).err()
    }

    #[test]
    fn each_invalid_claim_has_its_own_reason() {
        for (name, value, error) in [
            ("sub", json!("bob"), TokenError::User),
            ("sub", json!("Ann"), TokenError::User),
            ("sub", json!(7), TokenError::User),
            ("sub", json!("ann@example.com"), TokenError::InvalidUid),
            ("sub", json!(null), TokenError::UidClaim),
            ("sub", json!(["ann"]), TokenError::UidClaim),
            ("exp", json!(null), TokenError::ExpiryClaim),
            ("exp", json!("2000000"), TokenError::ExpiryClaim),
            ("exp", json!(-1), TokenError::ExpiryClaim),
            ("nbf", json!("1"), TokenError::NotBeforeClaim),
            ("nbf", json!(1_000_061), TokenError::NotYetValid),
            ("aud", json!("shop"), TokenError::UnexpectedAudience),
            ("device_flag", json!(0), TokenError::Device),
            ("device_flag", json!("1"), TokenError::DeviceClaim),
            ("device_flag", json!(257), TokenError::DeviceClaim),
            ("device_level", json!(2), TokenError::DeviceClaim),
        ] {
            assert_eq!(error_with(&settings(), name, value), Some(error), "{name}");
        }
        for (name, value) in [("nbf", json!(1_000_060)), ("iss", json!("a")), ("aud", json!([]))] {
            assert_eq!(error_with(&settings(), name, value), None, "{name}");
        }
    }

    #[test]
    fn checks_issuer_and_audiences() {
        let issuer = JwtSettings { issuer: Some("web".into()), ..settings() };
        let audiences = JwtSettings { audiences: vec!["ios".into(), "web".into()], ..settings() };
        assert_eq!(error_with(&issuer, "iss", json!("web")), None);
        for value in [json!("web"), json!(["shop", "ios"])] {
            assert_eq!(error_with(&audiences, "aud", value), None);
        }
        for value in [json!("shop"), json!(null), json!([]), json!(7), json!({"web": 1})] {
            assert_eq!(error_with(&issuer, "iss", value.clone()), Some(TokenError::Issuer));
            assert_eq!(error_with(&audiences, "aud", value), Some(TokenError::Audience));
        }
    }

    #[test]
    fn time_of_issue_is_unknown_unless_it_is_plausible() {
        let settings = settings();
        for (iat, issued_s) in [
            (json!(1_799_999_400), Some(1_799_999_400)),
            (json!(1_799_999_400.9), Some(1_799_999_400)),
            (json!(1_799_999_400_900_u64), Some(1_799_999_400)),
            (json!(1_799_999_400_900_000_u64), Some(1_799_999_400)),
            (json!(1_800_000_060), Some(1_800_000_060)),
            (json!(1_800_000_061), None),
            (json!(u64::MAX), None),
            (json!("1799999400"), None),
            (json!(null), None),
        ] {
            let claims = json!({"sub": "ann", "exp": 1_800_003_600, "iat": iat});
            let granted =
                claims.as_object().map(|claims| grant(claims, &settings, ANN, 1_800_000_000_000));
            let issued_ms = granted.map(|granted| granted.map(|grant| grant.issued_ms));
            assert_eq!(issued_ms, Some(Ok(issued_s.map(|s: i64| s * 1_000))), "{claims}");
        }
    }

    #[test]
    fn expiry_in_smaller_units_ends_the_session() {
        let until = |exp: u64| validate(&json!({"sub": "ann", "exp": exp})).map(|ok| ok.until_ms);
        for exp in [1_800_000_000_123, 1_800_000_000_123_456, 1_800_000_000_123_456_789] {
            assert_eq!(until(exp), Ok(1_800_000_060_000));
        }
        // The end of the year 9999, in seconds.
        assert_eq!(until(253_402_300_799), Ok(253_402_300_859_000));
    }

    #[test]
    fn expiry_allows_clock_skew() {
        let expired =
            |exp: i64| validate(&json!({"sub": "ann", "exp": exp})) == Err(TokenError::Expired);
        assert_eq!([999_939, 999_940, 999_941].map(expired), [true, true, false]);
    }
}
