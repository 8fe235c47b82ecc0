//! The send permits cached with a person channel (decision 0023).

/// Whether each of a person channel's two users may send without a remote lookup.
#[derive(Debug, Default)]
pub(crate) struct Permits {
    first: bool,
    second: bool,
}

impl Permits {
    pub(crate) fn has(&self, channel_id: &str, sender: &str) -> bool {
        (self.first && is_first(channel_id, sender))
            || (self.second && is_second(channel_id, sender))
    }

    pub(crate) fn grant(&mut self, channel_id: &str, sender: &str) {
        // With a second separator, more than two uids would match.
        if channel_id.matches('@').count() == 1 {
            self.first |= is_first(channel_id, sender);
            self.second |= is_second(channel_id, sender);
        }
    }
}

fn is_first(channel_id: &str, uid: &str) -> bool {
    channel_id.strip_prefix(uid).is_some_and(|rest| rest.starts_with('@'))
}

fn is_second(channel_id: &str, uid: &str) -> bool {
    channel_id.strip_suffix(uid).is_some_and(|rest| rest.ends_with('@'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn permit_covers_only_its_sender() {
        let uids = ["a", "ab", "b", "a@b", "b@ab", ""];
        for id in ["ab@a", "b@ab", "a@b@ab"] {
            for sender in uids {
                let mut permits = Permits::default();
                permits.grant(id, sender);
                let is_party = id != "a@b@ab" && id.split('@').any(|uid| uid == sender);
                for uid in uids {
                    assert_eq!(permits.has(id, uid), is_party && uid == sender, "{id}: {uid}");
                }
            }
        }
    }
}
