//! Formats log lines as JSON objects, like v2.2.5 (docs/operate/configuration.md#logging).

use std::{
    fmt,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use jiff::ZonedDateTime;
use serde_json::{Map, Value};
use tracing::{
    Event, Subscriber,
    field::{Field, Visit},
};
use tracing_subscriber::{
    fmt::{FmtContext, FormatEvent, FormatFields, format::Writer},
    registry::LookupSpan,
};

use crate::time_zone;

/// One JSON object per line: level, time, linenum if enabled, msg, then the event's fields.
pub(super) struct Json {
    pub(super) line_numbers: bool,
}

impl<S, N> FormatEvent<S, N> for Json
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let metadata = event.metadata();
        let mut fields = Fields::default();
        event.record(&mut fields);
        let level = match *metadata.level() {
            tracing::Level::ERROR => "error",
            tracing::Level::WARN => "warn",
            tracing::Level::INFO => "info",
            tracing::Level::DEBUG | tracing::Level::TRACE => "debug",
        };
        write!(
            writer,
            "{{\"level\":\"{level}\",\"time\":\"{}\"",
            rfc3339(&time_zone::local(now()))
        )?;
        if let (true, Some(file), Some(line)) =
            (self.line_numbers, metadata.file(), metadata.line())
        {
            write!(writer, ",\"linenum\":{}", Value::from(format!("{file}:{line}")))?;
        }
        let msg = format!("【{}】{}", component(metadata.target()), fields.message);
        write!(writer, ",\"msg\":{}", Value::from(msg))?;
        for (name, value) in &fields.others {
            write!(writer, ",{}:{value}", Value::from(name.as_str()))?;
        }
        writeln!(writer, "}}")
    }
}

/// Formats a panic as a newline-terminated log line.
pub(super) fn panic_line(message: &str, location: &str, stack: &str) -> Vec<u8> {
    let mut line = format!(
        "{{\"level\":\"panic\",\"time\":\"{}\",\"linenum\":{},\"msg\":{},\"stacktrace\":{}}}",
        rfc3339(&time_zone::local(now())),
        Value::from(location),
        Value::from(format!("【panic】{message}")),
        Value::from(stack),
    );
    line.push('\n');
    line.into_bytes()
}

/// The time since the Unix epoch.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// `jindou_net::runtime::driver` is `net::driver`.
fn component(target: &str) -> &str {
    target.strip_prefix("jindou_").unwrap_or(target)
}

/// The message and fields of an event.
#[derive(Default)]
pub(super) struct Fields {
    message: String,
    others: Map<String, Value>,
}

impl Fields {
    pub(super) fn remove(&mut self, name: &str) {
        self.others.retain(|key, _| key != name);
    }

    /// The message followed by each field as `name=value`.
    pub(super) fn into_text(self) -> String {
        let mut text = self.message;
        text.extend(self.others.iter().map(|(name, value)| format!(" {name}={value}")));
        text
    }

    fn add(&mut self, field: &Field, value: Value) {
        match (field.name(), value) {
            ("message", Value::String(text)) => self.message = text,
            // These keys are reserved.
            (name @ ("level" | "time" | "msg" | "linenum"), value) => {
                self.others.insert(format!("{name}_"), value);
            }
            (name, value) => {
                self.others.insert(name.to_owned(), value);
            }
        }
    }
}

impl Visit for Fields {
    fn record_debug(&mut self, field: &Field, value: &dyn fmt::Debug) {
        self.add(field, Value::from(format!("{value:?}")));
    }

    fn record_str(&mut self, field: &Field, value: &str) {
        self.add(field, Value::from(value));
    }

    fn record_u64(&mut self, field: &Field, value: u64) {
        self.add(field, Value::from(value));
    }

    fn record_i64(&mut self, field: &Field, value: i64) {
        self.add(field, Value::from(value));
    }

    fn record_bool(&mut self, field: &Field, value: bool) {
        self.add(field, Value::from(value));
    }

    fn record_f64(&mut self, field: &Field, value: f64) {
        self.add(field, Value::from(value));
    }
}

/// Formats a time as `2026-04-22T15:05:01.000123+08:00`, with microseconds and a numeric offset.
pub(super) fn rfc3339(time: &ZonedDateTime) -> String {
    time.strftime("%Y-%m-%dT%H:%M:%S%.6f%:z").to_string()
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

    use std::{
        io::Write,
        sync::{Arc, Mutex},
    };

    use tracing_subscriber::EnvFilter;

    use super::*;
    use crate::{config::Level, logging::directives};

    #[derive(Clone, Default)]
    struct Sink(Arc<Mutex<Vec<u8>>>);

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> std::io::Result<usize> {
            self.0.lock().unwrap().extend_from_slice(bytes);
            Ok(bytes.len())
        }

        fn flush(&mut self) -> std::io::Result<()> {
            Ok(())
        }
    }

    fn logged(line_numbers: bool, level: Level, action: impl FnOnce()) -> Vec<Value> {
        let sink = Sink::default();
        let writer = sink.clone();
        let subscriber = tracing_subscriber::fmt()
            .with_env_filter(EnvFilter::new(directives(level)))
            .event_format(Json { line_numbers })
            .with_writer(move || writer.clone())
            .finish();
        tracing::subscriber::with_default(subscriber, action);
        let bytes = sink.0.lock().unwrap().clone();
        String::from_utf8(bytes)
            .unwrap()
            .lines()
            .map(|l| serde_json::from_str(l).unwrap())
            .collect()
    }

    #[test]
    fn line_format_matches_v2() {
        let lines = logged(true, Level::Info, || {
            tracing::warn!(uid = "u\"1", count = 3, level = true, "bad \u{4f60} {}", 7);
            tracing::debug!("filtered out");
        });
        assert_eq!(lines.len(), 1);
        let line = &lines[0];
        assert_eq!(line["level"], "warn");
        assert_eq!(line["msg"], "【jindou::logging::json::tests】bad \u{4f60} 7");
        assert_eq!(
            (&line["uid"], &line["count"], &line["level_"]),
            (&Value::from("u\"1"), &Value::from(3), &Value::from(true))
        );
        assert!(line["linenum"].as_str().unwrap().contains("json.rs:"));
    }

    #[test]
    fn dependencies_log_at_higher_threshold() {
        let lines = logged(false, Level::Debug, || {
            tracing::debug!(target: "jindou_net::driver", "ours");
            tracing::debug!(target: "openraft::core", "theirs");
            tracing::warn!(target: "openraft::core", "theirs");
            tracing::error!(target: "openraft::core", "theirs");
        });
        let messages: Vec<&str> = lines.iter().map(|l| l["msg"].as_str().unwrap()).collect();
        assert_eq!(messages, ["【net::driver】ours", "【openraft::core】theirs"]);
        assert!(lines[0].get("linenum").is_none());
    }

    #[test]
    fn timestamps_include_offset() {
        let time = time_zone::utc(Duration::from_micros(1_776_841_501_000_123));
        assert_eq!(rfc3339(&time), "2026-04-22T07:05:01.000123+00:00");
        let time = time.in_tz("Asia/Shanghai").unwrap();
        assert_eq!(rfc3339(&time), "2026-04-22T15:05:01.000123+08:00");
    }
}
