//! Tickets: `EXPIRY.MAC`, where MAC is the lower-case hex HMAC-SHA256 of the room ID, uid and
//! expiry, joined by newlines.

use hmac::{Hmac, KeyInit as _, Mac as _};
use sha2::Sha256;

use crate::util::{secret::constant_time_eq, units::is_subsecond_time};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum TicketError {
    /// Malformed, expired or wrongly signed.
    Invalid,
    /// Correctly signed, with an expiry in ms, µs or ns. As seconds, it would never come.
    WrongUnit,
}

/// A room's secret, prepared for signing.
pub struct TicketKey(Hmac<Sha256>);

impl TicketKey {
    /// `None` if the secret is empty.
    pub fn new(secret: &str) -> Option<Self> {
        Hmac::new_from_slice(secret.as_bytes()).ok().filter(|_| !secret.is_empty()).map(Self)
    }

    /// Creates a ticket that is valid through `expiry`, in Unix seconds.
    pub fn sign(&self, room: &str, uid: &str, expiry: u64) -> String {
        format!("{expiry}.{}", self.mac(room, uid, &expiry.to_string()))
    }

    pub(crate) fn verify(
        &self,
        room: &str,
        uid: &str,
        ticket: &str,
        now_ms: i64,
    ) -> Result<(), TicketError> {
        let (digits, mac) = ticket.split_once('.').ok_or(TicketError::Invalid)?;
        let expiry: i64 = digits.parse().map_err(|_| TicketError::Invalid)?;
        let is_valid = digits.bytes().all(|byte| byte.is_ascii_digit())
            && expiry >= now_ms / 1_000
            && constant_time_eq(mac.as_bytes(), self.mac(room, uid, digits).as_bytes());
        match is_valid {
            false => Err(TicketError::Invalid),
            true if is_subsecond_time(expiry.unsigned_abs()) => Err(TicketError::WrongUnit),
            true => Ok(()),
        }
    }

    fn mac(&self, room: &str, uid: &str, expiry: &str) -> String {
        let mut mac = self.0.clone();
        [room, "\n", uid, "\n", expiry].iter().for_each(|part| mac.update(part.as_bytes()));
        base16ct::lower::encode_string(&mac.finalize().into_bytes())
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "tests")]

    use super::*;

    /// From Python's `hmac` module.
    const TICKET: &str =
        "1700000000.f17008d963fd56a13ce1deabd51e37f163d5fc3b44a028e52020fbd67db72af2";

    #[test]
    fn ticket_is_bound_to_room_user_and_time() {
        let key = TicketKey::new("0123456789abcdef").unwrap();
        assert_eq!(key.sign("show", "ann", 1_700_000_000), TICKET);
        let now_ms = 1_700_000_000_999;
        assert_eq!(key.verify("show", "ann", TICKET, now_ms), Ok(()));
        assert!(key.verify("show", "ann", TICKET, now_ms + 1).is_err());
        assert!(key.verify("shows", "ann", TICKET, now_ms).is_err());
        assert!(key.verify("show", "bob", TICKET, now_ms).is_err());
        let later = TICKET.replace("1700000000.", "1700000001.");
        for ticket in ["", ".", "1700000000", "1700000000.", &TICKET.to_uppercase(), &later] {
            assert!(key.verify("show", "ann", ticket, now_ms).is_err(), "{ticket}");
        }
        assert!(TicketKey::new("").is_none());
    }

    #[test]
    fn expiry_must_be_in_seconds() {
        let key = TicketKey::new("0123456789abcdef").unwrap();
        let verify = |uid, expiry| key.verify("show", uid, &key.sign("show", "ann", expiry), 0);
        for per_second in [1_000, 1_000_000, 1_000_000_000] {
            assert_eq!(verify("ann", 1_700_000_000 * per_second), Err(TicketError::WrongUnit));
            assert_eq!(verify("bob", 1_700_000_000 * per_second), Err(TicketError::Invalid));
        }
        // The end of the year 9999, and the largest number.
        for expiry in [253_402_300_799, i64::MAX.unsigned_abs()] {
            assert_eq!(verify("ann", expiry), Ok(()));
        }
    }
}
