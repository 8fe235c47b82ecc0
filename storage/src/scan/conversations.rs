//! Scans all users' conversations in key order, with offset pagination as in v2.

use jindou_core::model::{
    row::Row,
    scan::{ConversationSummary, ScanPage, ScanRows},
};

use super::{KeyRange, PageBudget, PageRequest, Result, cursor};
use crate::keyspace::{Table, conversation};

pub(super) fn page(
    page: &PageRequest<'_>,
    skip: usize,
    mut budget: PageBudget,
) -> Result<ScanPage> {
    let prefix = page.raft_group.0.to_be_bytes();
    let from = page.cursor(&prefix)?;
    let mut list = Vec::new();
    let mut skipped = 0;
    let mut last = None;
    let mut next = None;
    if let Some(range) = KeyRange::after(&prefix, from) {
        for row in page.source.rows(Table::Conversation, range) {
            let (key, value) = row?;
            if !budget.can_examine() {
                next = last;
                break;
            }
            budget.examine(1);
            if !conversation::is_conversation(&value) {
                last = Some(key);
                continue;
            }
            if skipped < skip {
                skipped += 1;
            } else {
                let (_, row) = conversation::parse(&key, &value)?;
                let Row::Conversation { uid, channel, conversation: Some(conversation) } = row
                else {
                    continue;
                };
                if !budget.take(uid.len() + channel.id.len() + 96) {
                    next = last;
                    break;
                }
                list.push(ConversationSummary { uid, channel, conversation });
            }
            last = Some(key);
        }
    }
    let rows = ScanRows::Conversations { skipped, list };
    Ok(ScanPage { rows, next: next.and_then(|key| cursor(&key)) })
}
