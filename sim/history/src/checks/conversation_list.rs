//! Conversation lists are sorted by newest message before pagination (docs/concepts/conversations.md#list-order).

use std::{cmp::Reverse, collections::BTreeMap};

use serde::{Deserialize, Serialize};

use crate::{Facts, Findings};

/// A user's conversation list, as returned after the cluster settled.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Listing {
    pub uid: String,
    /// The size of the requested first page; `None` for the full list.
    pub page_size: Option<usize>,
    pub places: Vec<ListEntry>,
}

/// A conversation and its newest message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListEntry {
    pub channel: String,
    pub timestamp: i64,
    pub id: i64,
}

pub(crate) fn check(facts: &Facts<'_>, findings: &mut Findings) {
    let mut whole: BTreeMap<&str, &Listing> = BTreeMap::new();
    for listing in &facts.history.listings {
        check_order(facts, listing, findings);
        if listing.page_size.is_none() {
            whole.insert(&listing.uid, listing);
        }
    }
    for page in &facts.history.listings {
        let Some((size, whole)) = page.page_size.zip(whole.get(page.uid.as_str())) else {
            continue;
        };
        let newest = &whole.places[..size.min(whole.places.len())];
        if page.places != newest {
            let (uid, given) = (&page.uid, &page.places);
            findings.add("list", format!("{uid} got {given:?} where {newest:?} are the newest"));
        }
    }
}

fn check_order(facts: &Facts<'_>, listing: &Listing, findings: &mut Findings) {
    let uid = &listing.uid;
    if !listing.places.is_sorted_by_key(|place| Reverse((place.timestamp, place.id))) {
        findings
            .add("list", format!("conversations of {uid} are out of order: {:?}", listing.places));
    }
    for place in &listing.places {
        let last = facts.settled.get(place.channel.as_str()).and_then(|read| read.messages.last());
        if let Some(last) = last.filter(|last| last.id != place.id) {
            let (channel, id) = (&place.channel, last.id);
            findings.add(
                "list",
                format!("{channel} is listed with message {} for {uid}, expected {id}", place.id),
            );
        }
    }
}
