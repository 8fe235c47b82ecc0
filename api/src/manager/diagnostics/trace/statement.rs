//! A sentence of the trace, in a form that the manager can translate and show in the reader's time zone.

use schemars::JsonSchema;
use serde::Serialize;

use crate::protocol::time::{Zone, rfc3339};

/// Formats Unix ms as RFC 3339, without the fraction.
pub(super) fn format_second(unix_ms: i64, zone: Zone) -> String {
    rfc3339(unix_ms.saturating_sub(unix_ms.rem_euclid(1000)), zone)
}

/// What a template's `{0}`, `{1}` and so on stand for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "TraceValue")]
pub(super) enum Value {
    /// Shown as it is.
    Text(String),
    /// Unix ms.
    Time(i64),
    /// English phrases, which the manager translates.
    Terms(Vec<String>),
}

impl Value {
    pub(super) fn text(text: impl ToString) -> Self {
        Self::Text(text.to_string())
    }

    pub(super) fn term(term: impl ToString) -> Self {
        Self::Terms(vec![term.to_string()])
    }

    fn render(&self, zone: Zone) -> String {
        match self {
            Self::Text(text) => text.clone(),
            Self::Time(ms) => format_second(*ms, zone),
            Self::Terms(terms) => terms.join(", "),
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[schemars(rename = "TraceTemplate")]
pub(super) struct Statement {
    /// English, with a placeholder for each value.
    pub(super) template: &'static str,
    values: Vec<Value>,
}

pub(super) fn say<const N: usize>(template: &'static str, values: [Value; N]) -> Statement {
    Statement { template, values: values.into() }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TraceStatement")]
struct StatementJson {
    /// The English sentence, with times in the node's zone.
    text: String,
    #[serde(flatten)]
    statement: Statement,
}

impl StatementJson {
    fn new(statement: Statement, zone: Zone) -> Self {
        // One pass, so that a value that looks like a placeholder stays text.
        let mut parts = statement.template.split('{');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for (index, rest) in parts.filter_map(|part| part.split_once('}')) {
            let value = index.parse().ok().and_then(|index: usize| statement.values.get(index));
            text.extend(value.map(|value| value.render(zone)));
            text.push_str(rest);
        }
        Self { text, statement }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "TraceOutcome")]
pub(super) enum Outcome {
    /// A search has results.
    Found,
    Rejected,
    Recalled,
    Deleted,
    Expired,
    Trimmed,
    /// The user has sent the message.
    Sender,
    NotMember,
    /// The user has cleared the history, or deleted the message or the chat.
    Hidden,
    Read,
    Muted,
    Offline,
    Connected,
    /// The evidence does not decide.
    Unknown,
}

/// One sentence, and what it rests on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Answer {
    pub(super) outcome: Outcome,
    pub(super) sentence: Statement,
    pub(super) evidence: Vec<Statement>,
}

impl Answer {
    pub(super) fn new(outcome: Outcome, sentence: Statement) -> Self {
        Self { outcome, sentence, evidence: Vec::new() }
    }

    pub(super) fn with(mut self, evidence: impl IntoIterator<Item = Statement>) -> Self {
        self.evidence.extend(evidence);
        self
    }

    pub(super) fn into_json(self, zone: Zone) -> AnswerJson {
        let evidence = self.evidence.into_iter().map(|it| StatementJson::new(it, zone)).collect();
        AnswerJson {
            outcome: self.outcome,
            sentence: StatementJson::new(self.sentence, zone),
            evidence,
        }
    }
}

#[derive(Serialize, JsonSchema)]
#[schemars(rename = "TraceAnswer")]
pub(super) struct AnswerJson {
    outcome: Outcome,
    sentence: StatementJson,
    evidence: Vec<StatementJson>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_not_templates() {
        let statement = say("{0} left at {1}.", [Value::text("{1}"), Value::Time(1_500)]);
        assert_eq!(
            StatementJson::new(statement, |_| 3_600).text,
            "{1} left at 1970-01-01T01:00:01+01:00."
        );
    }
}
