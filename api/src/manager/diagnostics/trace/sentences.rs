//! Everything that the trace can say. The manager translates each text by `api/web/src/manager/chinese-trace.ts`.

macro_rules! sentences {
    ($($name:ident = $text:literal;)*) => {
        $(pub(super) const $name: &str = $text;)*

        #[cfg(test)]
        const ALL: &[&str] = &[$($name),*];
    };
}

sentences! {
    // The result of a search.
    FOUND = "Stored messages: {0}. Rejected sends: {1}.";
    NOT_FOUND = "No stored message or recorded rejection matches.";
    NOT_FOUND_OR_TRIMMED = "No stored message or recorded rejection matches. It may have been trimmed.";
    SEARCH_INCOMPLETE = "Not found, but the search was incomplete.";
    TRIMMED = "No message of that time remains. If it was stored, it has been trimmed.";
    ALL_TRIMMED = "All messages of this chat have been trimmed.";
    PERIOD = "Searched from {0} to {1}.";
    LIMITED = "There may be more. Enter a more exact time to see others.";
    FLOOR = "Retention or a trim request has deleted the messages of {0} up to seq {1}.";
    OLDEST = "Its oldest remaining message is from {0}.";
    MAY_BE_TRIMMED = "Trimmed messages leave no record. Name the chat to see whether it has been trimmed.";
    SENDER_NEEDED = "Name the sender to search the direct chat with this user.";
    NEVER_STORED = "The send may never have arrived, may have had no_persist, may have failed in the HTTP API, or may have been lost in a restore. Set logger.traceOn to log accepted sends.";
    REJECTIONS_SINCE = "Rejections before {0} may be missing, because nodes keep only the latest, in memory.";

    // A rejected send.
    REJECTED = "The send was rejected: {0}.";
    FAILED = "The send failed, and the server does not know whether it was stored.";
    REJECTED_AT = "At {0}, node {1} reported reason {2} to the sender.";
    DESTINATION_UNKNOWN = "The frame was too large to be decoded, so its channel is unknown.";

    // A removed message.
    RECALLED = "The message was recalled.";
    RECALLED_BY = "The message was recalled by {0}.";
    DELETED = "The message was deleted for everyone.";
    EXPIRED = "The message has expired.";
    REMOVED_AT = "Its tombstone is from {0}.";
    EXPIRED_AT = "It was sent with an expiry, which passed at {0}.";
    CHANGED_BEFORE_EXPIRY = "Before that, at {0}, it was edited or deleted.";

    // Membership.
    SENDER = "{0} is the sender.";
    NO_PARTY = "{0} is not a party of this direct chat.";
    NO_MEMBER = "{0} is not a member, and no departure is recorded.";
    JOINED_LATER = "{0} last joined after the message was sent.";
    LEFT_EARLIER = "{0} had left before the message was sent.";
    LEFT = "{0} is no longer a member, and cannot read the message.";
    MEMBERSHIP_UNKNOWN = "It is not known whether {0} was a member when the message was sent.";
    SENT_AT = "The message was stored at {0}, with seq {1}.";
    LISTED_AT = "{0} was added to the members, or imported, at {1}.";
    LEFT_AT = "The departure of {0} was recorded at {1}.";
    NOT_LISTED = "{0} is not on the member list.";
    UNRECORDED_DEPARTURES = "A departure before an import, or of an erased user, leaves no record.";
    NO_MEMBER_HISTORY = "Only the latest join is stored, or for 30 days the latest departure. Log membership changes in your backend to know more.";
    NO_VIEWER_HISTORY = "Channels of this type keep no record of viewers or former recipients.";

    // The recipient's view.
    HIDDEN = "{0} has deleted the message for themselves.";
    CLEARED = "The history of {0} has been cleared, including this message.";
    CHAT_DELETED = "{0} has deleted the chat, including this message.";
    USER_FLOOR = "The floor of {0} hides all messages up to seq {1}.";
    DELETED_TO = "The conversation of {0} is deleted up to seq {1}.";
    READ = "{0} has read the message.";
    REPLIED = "{0} has written in the chat since, which counts as reading the message.";
    REPLIED_AFTER_ABSENCE = "{0} was offline when the message was sent, and has written since without marking it as read.";
    RECEIPT = "{0} has sent a read receipt for seq {1}, which also covers earlier messages.";
    READ_POSITION = "The read position of {0} is seq {1}.";
    REPLY = "{0} wrote in the chat afterwards, last with seq {1}.";
    NOT_READ = "No receipt, read position or later message of {0} in this channel covers the message.";
    MUTED = "{0} has muted the chat, and has not marked the message as read.";
    MUTED_SINCE_UNKNOWN = "The time at which it was muted is not stored.";
    UNREADABLE = "The evidence on {0} could not be read: {1}.";

    // Connections.
    CONNECTED = "{0} was connected when the message was sent, on: {1}.";
    OFFLINE = "{0} was offline when the message was sent.";
    CONNECTION_UNKNOWN = "It is not known whether {0} was connected when the message was sent.";
    INTERVAL = "Connected on {0} from {1} to {2}.";
    OPEN_INTERVAL = "Connected on {0} since {1}.";
    LOST_INTERVAL = "Connected on {0} from {1}. A node failure has lost the end, which was before {2}.";
    NO_LATER_CONNECTION = "No connection has started since.";
    NO_EARLIER_CONNECTION = "No earlier connection is recorded: the user had never logged in, or not since the upgrade or import.";
    CONNECTIONS_DROPPED = "Only the last 16 connections per device flag are kept, and later ones have displaced those of that time.";
    SAME_SECOND = "A connection started or ended in the second in which the message was stored.";
    NO_ACKS = "Whether a device acknowledged the message is not stored, and a suspended app counts as connected until connIdleTime has passed.";
    NOT_PUSHED = "Nothing is pushed to an offline device, so the app has to sync.";
    RECORD_DELIVERY = "Set logger.traceOn to log acknowledgements, or store the msg.offline webhook.";

    // Terms: devices, and the causes of rejections.
    APP = "app";
    WEB = "web";
    DESKTOP = "desktop";
    BY_HOOK = "a moderation hook rejected it, or did not respond in time";
    NOT_A_MEMBER = "the sender is not a member, or the channel does not exist";
    ON_DENY_LIST = "the sender is on the deny list of the recipient or channel";
    NOT_ON_ALLOW_LIST = "the sender is not on the allow list of the recipient or channel";
    UNDECODABLE = "the message key is wrong, or the payload cannot be decrypted";
    NOT_ALLOWED = "the message is too large, or the sender may not send this kind of message here";
    INVALID_CHANNEL = "the channel ID or type is not accepted";
    CHANNEL_BANNED = "the channel is banned";
    DISBANDED = "the channel is disbanded";
    SEND_BAN = "sending is banned for the sender or the channel";
    OVERLOADED = "the server was overloaded, or the sender exceeded a rate limit";
    DISK_FULL = "the cluster was out of disk space";
    WRITES_PAUSED = "an import had paused writes";
    OTHER_REASON = "see the reason code";
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn placeholders(text: &str) -> BTreeSet<&str> {
        text.split('{').skip(1).filter_map(|part| Some(part.split_once('}')?.0)).collect()
    }

    #[test]
    fn every_sentence_is_translated() {
        let dictionary = include_str!("../../../../web/src/manager/chinese-trace.ts");
        let entries =
            dictionary.lines().filter_map(|line| line.strip_prefix("  '")?.split_once("': '"));
        let mut translated = BTreeSet::new();
        for (english, chinese) in entries {
            assert_eq!(placeholders(english), placeholders(chinese), "{english}");
            translated.insert(english);
        }
        assert_eq!(translated, BTreeSet::from_iter(ALL.iter().copied()));
    }
}
