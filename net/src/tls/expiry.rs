//! Warns about certificates that expire soon or are not valid now.

use std::collections::BTreeMap;

use super::validity::Validity;

const DAY_S: u64 = 86_400;
/// How long before expiry the warnings start.
const NOTICE_MAX_S: u64 = 14 * DAY_S;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    NotYetValid,
    Valid,
    Expiring,
    Expired,
}

impl State {
    fn at(now: u64, Validity { not_before, not_after }: Validity) -> Self {
        // Short-lived certificates are normally renewed with a third of their lifetime left.
        let notice = NOTICE_MAX_S.min(not_after.saturating_sub(not_before) / 4);
        match not_after.checked_sub(now) {
            None => Self::Expired,
            Some(_) if now < not_before => Self::NotYetValid,
            Some(left) if left <= notice => Self::Expiring,
            Some(_) => Self::Valid,
        }
    }
}

/// Each setting's last state, and the day on which it was checked.
#[derive(Default)]
pub struct ExpiryLog(BTreeMap<&'static str, (State, u64)>);

impl ExpiryLog {
    /// Logs a problem when it appears, then daily.
    pub fn check(&mut self, setting: &'static str, valid: Validity, now: u64) {
        let (state, day) = (State::at(now, valid), now / DAY_S);
        if self.0.insert(setting, (state, day)) == Some((state, day)) {
            return;
        }
        match state {
            State::NotYetValid => tracing::error!(setting, %valid, "certificate is not yet valid"),
            State::Valid => {}
            State::Expiring => tracing::warn!(setting, %valid, "certificate expires soon"),
            State::Expired => tracing::error!(setting, %valid, "certificate has expired"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{State::*, *};

    #[test]
    fn notice_depends_on_lifetime() {
        let state = |day, end| {
            State::at(day * DAY_S, Validity { not_before: DAY_S, not_after: end * DAY_S })
        };
        assert_eq!(
            [0, 1, 75, 76, 90, 91].map(|day| state(day, 90)),
            [NotYetValid, Valid, Valid, Expiring, Expiring, Expired]
        );
        assert_eq!([5, 6].map(|day| state(day, 7)), [Valid, Expiring]);
    }
}
