//! Recent warnings and errors for the manager's overview page. Events whose message and fields
//! differ only in digits are merged.

use std::{
    collections::VecDeque,
    sync::{Mutex, PoisonError},
};

use jindou_api::Warning;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::{Layer, layer::Context};

use super::json::{self, Fields};

/// Maximum number of distinct messages.
const KINDS_MAX: usize = 20;
/// Maximum characters per message.
const TEXT_MAX: usize = 500;
/// The field for text from a plugin. It may contain messages, which not every operator may read.
const PLUGIN_OUTPUT: &str = "plugin_output";

/// Ordered by last occurrence, oldest first.
static KINDS: Mutex<VecDeque<Warning>> = Mutex::new(VecDeque::new());

/// A layer that records warnings and errors.
pub(super) struct Recent;

impl<S: Subscriber> Layer<S> for Recent {
    fn on_event(&self, event: &Event<'_>, _: Context<'_, S>) {
        let level = match *event.metadata().level() {
            Level::ERROR => "error",
            Level::WARN => "warn",
            _ => return,
        };
        let mut fields = Fields::default();
        event.record(&mut fields);
        fields.remove(PLUGIN_OUTPUT);
        let text = fields.into_text().chars().take(TEXT_MAX).collect();
        let time_ms = i64::try_from(json::now().as_millis()).unwrap_or(i64::MAX);
        let mut warnings = KINDS.lock().unwrap_or_else(PoisonError::into_inner);
        record(&mut warnings, Warning { time_ms, level: level.to_owned(), text, count: 1 });
    }
}

fn record(warnings: &mut VecDeque<Warning>, mut warning: Warning) {
    fn kind(text: &str) -> impl Iterator<Item = char> {
        text.chars().filter(|c| !c.is_ascii_digit())
    }

    let same = warnings.iter().position(|known| kind(&known.text).eq(kind(&warning.text)));
    if let Some(known) = same.and_then(|index| warnings.remove(index)) {
        warning.count += known.count;
    }
    if warnings.len() == KINDS_MAX {
        warnings.pop_front();
    }
    warnings.push_back(warning);
}

/// Returns the recent warnings, newest first.
pub fn recent() -> Vec<Warning> {
    KINDS.lock().unwrap_or_else(PoisonError::into_inner).iter().rev().cloned().collect()
}

#[cfg(test)]
mod tests {
    use tracing_subscriber::layer::SubscriberExt;

    use super::*;

    #[test]
    fn distinguishes_events_by_their_fields_and_omits_plugin_output() {
        tracing::subscriber::with_default(tracing_subscriber::registry().with(Recent), || {
            for (attempt, plugin) in [(1, "a"), (1, "b"), (2, "a")] {
                tracing::warn!(attempt, plugin, plugin_output = "secret", "test failure");
            }
        });
        let warnings = recent();
        let seen: Vec<_> = warnings
            .iter()
            .filter_map(|w| Some((w.text.strip_prefix("test failure ")?, w.count)))
            .collect();
        assert_eq!(seen, [(r#"attempt=2 plugin="a""#, 2), (r#"attempt=1 plugin="b""#, 1)]);
    }

    #[test]
    fn merges_messages_differing_in_digits() {
        let mut warnings = VecDeque::new();
        let mut add = |time_ms, text: String| {
            record(&mut warnings, Warning { time_ms, level: "warn".to_owned(), text, count: 1 });
        };
        add(1, "node 7 is down".to_owned());
        add(2, "the disk is full".to_owned());
        add(3, "node 12 is down".to_owned());
        let seen: Vec<_> = warnings.iter().map(|f| (f.time_ms, &*f.text, f.count)).collect();
        assert_eq!(seen, [(2, "the disk is full", 1), (3, "node 12 is down", 2)]);
        for n in 0..u32::try_from(KINDS_MAX).unwrap_or(0) {
            let text = "x".repeat(usize::try_from(n).unwrap_or(0));
            record(
                &mut warnings,
                Warning { time_ms: 4, level: "error".to_owned(), text, count: 1 },
            );
        }
        assert_eq!((warnings.len(), warnings.front().map(|f| f.time_ms)), (KINDS_MAX, Some(4)));
    }
}
