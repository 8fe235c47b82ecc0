//! Checks the webhook windows (see [`crate::shard::invariants`]).

use super::{Feed, TRANSIENT_BASE, WINDOW_COUNT_MAX, Webhook, offline::UNKNOWN_SIZE};

impl Webhook {
    pub(crate) fn check_invariants(&self) {
        self.0.values().for_each(Feed::check_invariants);
    }
}

impl Feed {
    fn check_invariants(&self) {
        let numbers = self.window.iter().map(|event| event.number).chain([self.next]);
        assert!(numbers.is_sorted_by(|a, b| a < b), "order of a webhook window");
        assert!(
            self.window.front().is_none_or(|front| front.left > 0),
            "a webhook window starts with a completed event"
        );
        assert!(
            self.without_row.values().all(|event| event.left > 0),
            "a completed event of an unstored message is retained"
        );

        let open = || self.window.iter().filter(|event| event.left > 0);
        assert_eq!(self.open_count, open().count(), "webhook events in flight");
        assert!(self.open_count <= WINDOW_COUNT_MAX, "limit of a webhook window");
        assert!(self.without_row.len() <= WINDOW_COUNT_MAX, "limit of events without a row");

        let mut size: usize = open().map(|event| event.size).sum();
        for listing in self.listings.values() {
            assert!(!listing.requested.is_empty(), "events await a list that was not requested");
            for number in listing.requested.iter().chain(&listing.next) {
                assert!(self.lookups.contains_key(number), "a listed event has no lookup");
                size += if *number < TRANSIENT_BASE { UNKNOWN_SIZE } else { 0 };
            }
        }
        assert_eq!(self.size, size, "bytes in a webhook window");

        for (number, lookup) in &self.lookups {
            let is_open = if *number < TRANSIENT_BASE {
                self.is_pending(*number)
            } else {
                self.without_row.contains_key(number)
            };
            assert!(is_open, "a lookup has outlived its event");
            assert!(lookup.left > 0 || lookup.has_failed, "a completed lookup is retained");
        }
    }
}
