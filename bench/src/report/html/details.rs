//! The tables that describe a run: environment, delivery verification and settings.

use std::fmt::Write as _;

use serde_json::Value;

use super::{NamedReport, escape};
use crate::report::thousands;

/// Labels and values of one report.
type Rows = Vec<(String, String)>;

/// Counters of `check` in display order. Others follow under their own names.
const CHECKS: [(&str, &str); 21] = [
    ("sent", "sent"),
    ("acked", "acknowledged"),
    ("delivered", "deliveries"),
    ("undelivered", "acknowledged but not delivered"),
    ("out_of_order", "out of order"),
    ("misdelivered", "delivered to the wrong user"),
    ("duplicates", "duplicates, including retransmissions"),
    ("doubled", "unexpected duplicates"),
    ("stored_again", "stored more than once"),
    ("refused", "rejected"),
    ("phantoms", "rejected but delivered"),
    ("unknown", "outcome unknown"),
    ("unanswered", "unanswered"),
    ("foreign", "received from other runs"),
    ("keys_checked", "payloads checked"),
    ("keys_wrong", "wrong payloads or keys"),
    ("people", "users"),
    ("short", "users with an incomplete sync"),
    ("again", "duplicates"),
    ("looked_up", "streams checked in history"),
    ("wrong", "streams missing or altered"),
];

/// A table with one column per report. A row whose values are all equal has a single cell.
pub(super) fn section(title: &str, named: &[NamedReport<'_>], rows: fn(&Value) -> Rows) -> String {
    let columns: Vec<Rows> = named.iter().map(|one| rows(one.report)).collect();
    let mut table = format!("<h2>{title}</h2><table>");
    if named.len() > 1 {
        table.push_str("<tr><th>");
        table.extend(named.iter().map(|one| format!("<th>{}", escape(&one.name))));
    }
    let mut seen = Vec::new();
    for (label, first) in columns.iter().flatten() {
        if seen.contains(&label) {
            continue;
        }
        seen.push(label);
        let found = columns.iter().map(|rows| rows.iter().find(|row| row.0 == *label));
        let cells: Vec<&str> = found.map(|row| row.map_or("–", |row| row.1.as_str())).collect();
        let _ = write!(table, "<tr><th>{}", escape(label));
        if cells.len() > 1 && cells.iter().all(|cell| cell == first) {
            let _ = write!(table, "<td colspan=\"{}\">{}", cells.len(), escape(first));
        } else {
            table.extend(cells.iter().map(|cell| format!("<td>{}", escape(cell))));
        }
    }
    table + "</table>"
}

pub(super) fn capacity(report: &Value) -> Rows {
    let rows =
        [("limit", "/limit/side"), ("reason", "/limit/reason"), ("shards", "/shards/summary")];
    let row = |(label, path): (&str, _)| Some((label.to_owned(), plain(report.pointer(path)?)?));
    rows.into_iter().filter_map(row).collect()
}

pub(super) fn environment(report: &Value) -> Rows {
    let field = |name: &str| report.get("environment")?.get(name);
    let has_agents = report.pointer("/generators/0").is_some();
    let machine = match field("server_is_local").and_then(Value::as_bool) {
        _ if has_agents => "coordinator's machine",
        Some(true) => "machine",
        Some(false) | None => "generator's machine",
    };
    let labels = [
        ("date", "date"),
        ("server_version", "server version"),
        ("generator_version", "generator version"),
        ("machine", machine),
    ];
    let value = |name| field(name).and_then(plain).unwrap_or_else(|| "unknown".to_owned());
    labels.map(|(name, label)| (label.to_owned(), value(name))).to_vec()
}

/// Totals of all rounds, so that a failure in any of them shows.
pub(super) fn verification(report: &Value) -> Rows {
    let Some(check) = report.get("check").and_then(Value::as_object) else {
        return vec![("deliveries".to_owned(), "not checked by this workload".to_owned())];
    };
    let rounds = report.get("rounds").and_then(Value::as_array);
    let rounds = rounds.map_or(std::slice::from_ref(report), Vec::as_slice);
    let total = |section: &str, name: &str| {
        thousands(sum(rounds.iter().filter_map(|round| round.get(section)?.get(name))))
    };
    let known = CHECKS.into_iter().filter(|(name, _)| check.contains_key(*name));
    let others = check.keys().filter(|name| CHECKS.iter().all(|(known, _)| known != name));
    let mut rows: Rows =
        known.map(|(name, label)| (label.to_owned(), total("check", name))).collect();
    rows.extend(others.map(|name| (name.replace('_', " "), total("check", name))));
    if let Some(history) = report.get("history") {
        let (checked, missing) = (total("history", "checked"), total("history", "missing"));
        let text = match history.get("why").and_then(plain) {
            Some(reason) => format!("not checked: {reason}"),
            None => format!("{checked} messages checked, {missing} missing or altered"),
        };
        rows.push(("history".to_owned(), text));
    }
    rows
}

/// Adds up counts, maps of counts and the lengths of lists.
fn sum<'a>(values: impl Iterator<Item = &'a Value>) -> u64 {
    let count = |value: &Value| match (value.as_object(), value.as_array()) {
        (Some(counts), _) => sum(counts.values()),
        (_, Some(items)) => items.len() as u64,
        (None, None) => value.as_u64().unwrap_or(0),
    };
    values.map(count).fold(0, u64::saturating_add)
}

pub(super) fn settings(report: &Value) -> Rows {
    let all = report.get("settings").and_then(Value::as_object).into_iter().flatten();
    all.filter_map(|(name, value)| Some((name.clone(), plain(value)?))).collect()
}

/// Formats a value without JSON syntax. `None` if it is unset or empty.
pub(crate) fn plain(value: &Value) -> Option<String> {
    let member = |(name, value)| Some(format!("{name}: {}", plain(value)?));
    let text = match value {
        Value::Null => return None,
        Value::Bool(flag) => if *flag { "yes" } else { "no" }.to_owned(),
        Value::Number(number) => number.to_string().trim_end_matches(".0").to_owned(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().filter_map(plain).collect::<Vec<_>>().join(", "),
        Value::Object(members) => members.iter().filter_map(member).collect::<Vec<_>>().join(", "),
    };
    Some(text).filter(|text| !text.is_empty())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unset_values_are_omitted_at_any_depth() {
        let a = json!({ "settings": { "a": null, "b": [null], "c": { "x": null, "y": true } } });
        let b = json!({ "settings": { "a": 100.0, "c": { "y": true } } });
        let named = [&a, &b].map(|report| NamedReport { name: "n".to_owned(), report });
        let table = section("", &named, settings);
        let rows = "<th>n<tr><th>c<td colspan=\"2\">y: yes<tr><th>a<td>–<td>100</table>";
        assert!(table.ends_with(rows), "{table}");
    }
}
