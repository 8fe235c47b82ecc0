//! Channel IDs and types.

/// The type of a direct chat.
pub(crate) const PERSON: u8 = 1;
pub(crate) const GROUP: u8 = 2;
/// The type of a room.
const LIVE: u8 = 9;

/// A channel from one user's perspective.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Channel {
    /// The channel's ID or the other user's uid.
    pub id: String,
    pub kind: u8,
}

impl Channel {
    pub fn person(uid: &str) -> Self {
        Self { id: uid.to_owned(), kind: PERSON }
    }

    pub fn group(id: &str) -> Self {
        Self { id: id.to_owned(), kind: GROUP }
    }

    pub(crate) fn room(id: &str) -> Self {
        Self { id: id.to_owned(), kind: LIVE }
    }

    pub fn is_room(&self) -> bool {
        self.kind == LIVE
    }

    /// Builds a channel from the fields of a response.
    pub fn from_response(id: &str, kind: u64) -> Self {
        Self { id: id.to_owned(), kind: u8::try_from(kind).expect("a channel type") }
    }

    /// The canonical name, which is the same for all members.
    pub(crate) fn name(&self, uid: &str) -> String {
        if self.kind != PERSON {
            return self.id.clone();
        }
        let mut pair = [uid, self.id.as_str()];
        pair.sort_unstable();
        pair.join("@")
    }
}
