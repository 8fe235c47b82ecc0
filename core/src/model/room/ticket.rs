//! Tickets: `EXPIRY.MAC`, where MAC is the lower-case hex HMAC-SHA256 of the room ID, uid and
//! expiry, joined by newlines.

use hmac::{Hmac, Mac as _};
use sha2::Sha256;

use crate::util::secret::constant_time_eq;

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

    pub(crate) fn verify(&self, room: &str, uid: &str, ticket: &str, now_ms: i64) -> bool {
        let Some((expiry, mac)) = ticket.split_once('.') else { return false };
        expiry.bytes().all(|byte| byte.is_ascii_digit())
            && expiry.parse::<i64>().is_ok_and(|expiry| expiry >= now_ms / 1_000)
            && constant_time_eq(mac.as_bytes(), self.mac(room, uid, expiry).as_bytes())
    }

    fn mac(&self, room: &str, uid: &str, expiry: &str) -> String {
        let mut mac = self.0.clone();
        [room, "\n", uid, "\n", expiry].iter().for_each(|part| mac.update(part.as_bytes()));
        format!("{:x}", mac.finalize().into_bytes())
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
        assert!(key.verify("show", "ann", TICKET, now_ms));
        assert!(!key.verify("show", "ann", TICKET, now_ms + 1));
        assert!(!key.verify("shows", "ann", TICKET, now_ms));
        assert!(!key.verify("show", "bob", TICKET, now_ms));
        let later = TICKET.replace("1700000000.", "1700000001.");
        for ticket in ["", ".", "1700000000", "1700000000.", &TICKET.to_uppercase(), &later] {
            assert!(!key.verify("show", "ann", ticket, now_ms), "{ticket}");
        }
        assert!(TicketKey::new("").is_none());
    }
}
