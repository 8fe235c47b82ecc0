//! The `webhook.focusEvents` filter.

use jindou_integrations::webhook::{CHANGED, NOTIFY, OFFLINE, STATUS};

use crate::config::{keys, parsing::reader::Reader, warning::ConfigWarning};

/// Returns the selected events; empty means all but `msg.changed`. Warns about unknown names.
pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Vec<String> {
    let all = [NOTIFY, OFFLINE, STATUS, CHANGED];
    let items = reader.list(&keys::WEBHOOK_FOCUS);
    let names = items.iter().flat_map(|item| item.split(',')).filter(|name| !name.is_empty());
    let (known, unknown): (Vec<String>, Vec<String>) =
        names.map(str::to_owned).partition(|name| all.contains(&name.as_str()));
    let reason = format!("expected any of {}", all.join(" "));
    let skipped = |item| ConfigWarning::Skipped {
        key: keys::WEBHOOK_FOCUS.name,
        item,
        reason: reason.clone(),
    };
    reader.warnings.extend(unknown.into_iter().map(skipped));
    known
}
