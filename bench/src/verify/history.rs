//! Verifies a sample of acknowledged messages against channel history. The check runs over HTTP
//! after the load, so it does not affect the measurement.

use base64_simd::STANDARD;
use jindou_core::model::{channel_info::kind, id::SYSTEM_UID};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::{args::CommonArgs, client::any::ServerKind, content::payload, workload::setup::api};

/// Sample size per thread.
const SAMPLES_MAX: usize = 256;

/// An acknowledged message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) from_uid: String,
    pub(crate) channel_id: String,
    pub(crate) channel_type: u8,
    /// Index into the run's payload sizes.
    pub(crate) payload: usize,
    pub(crate) message_seq: u32,
    pub(crate) client_msg_no: String,
}

/// A uniform reservoir sample of the acknowledged messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples {
    seen: u64,
    rng: u64,
    reservoir: Vec<Sample>,
}

/// The result of the history check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum HistoryCheck {
    /// Disabled or unsupported, with the reason.
    Skipped(String),
    /// The history request failed.
    Failed(String),
    Done {
        checked: usize,
        /// A description of each missing or altered message.
        missing: Vec<String>,
    },
}

impl Samples {
    /// Counts an acknowledged message and returns its reservoir index, if it is sampled.
    pub(crate) fn select(&mut self) -> Option<usize> {
        self.seen += 1;
        if self.reservoir.len() < SAMPLES_MAX {
            return Some(self.reservoir.len());
        }
        self.rng = self
            .rng
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let index = usize::try_from((self.rng >> 16) % self.seen).unwrap_or(usize::MAX);
        (index < SAMPLES_MAX).then_some(index)
    }

    pub(crate) fn put(&mut self, index: usize, sample: Sample) {
        match self.reservoir.get_mut(index) {
            Some(existing) => *existing = sample,
            None => self.reservoir.push(sample),
        }
    }

    /// Up to `limit` samples, spread evenly over the reservoir.
    fn pick(&self, limit: usize) -> impl Iterator<Item = &Sample> {
        self.reservoir.iter().step_by(self.reservoir.len().div_ceil(limit.max(1)).max(1))
    }
}

impl HistoryCheck {
    /// Merges the result of another generator.
    pub(crate) fn merge(&mut self, other: HistoryCheck) {
        match (&mut *self, other) {
            (
                HistoryCheck::Done { checked, missing },
                HistoryCheck::Done { checked: more, missing: also },
            ) => {
                *checked += more;
                missing.extend(also);
            }
            (own, other) if other.severity() > own.severity() => *own = other,
            _ => {}
        }
    }

    fn severity(&self) -> u8 {
        match self {
            HistoryCheck::Done { missing, .. } if missing.is_empty() => 0,
            HistoryCheck::Skipped(_) => 1,
            HistoryCheck::Failed(_) => 2,
            HistoryCheck::Done { .. } => 3,
        }
    }

    pub(crate) fn line(&self) -> String {
        match self {
            HistoryCheck::Skipped(reason) => format!("history    not checked: {reason}"),
            HistoryCheck::Failed(reason) => format!("history    check failed: {reason}"),
            HistoryCheck::Done { checked, missing } => format!(
                "history    {checked} acknowledged messages checked, {} missing or altered",
                missing.len()
            ),
        }
    }

    pub(crate) fn json(&self) -> Value {
        match self {
            HistoryCheck::Skipped(reason) => json!({ "checked": 0, "why": reason }),
            HistoryCheck::Failed(reason) => json!({ "checked": 0, "why": reason }),
            HistoryCheck::Done { checked, missing } => {
                json!({ "checked": checked, "missing": missing })
            }
        }
    }

    /// The failure to report, if any. Unreadable history fails the run only if the check was
    /// explicitly requested.
    pub(crate) fn failure(&self, was_requested: bool) -> Option<String> {
        match self {
            HistoryCheck::Failed(reason) if was_requested => Some(format!("failed to read history: {reason}")),
            HistoryCheck::Done { checked, missing } => missing.first().map(|first| {
                let count = missing.len();
                format!("{count} of {checked} acknowledged messages are not in the history (the first: {first})")
            }),
            HistoryCheck::Skipped(_) | HistoryCheck::Failed(_) => None,
        }
    }
}

/// Looks up the samples and compares them with what was sent.
pub(crate) fn check_history(
    common: &CommonArgs,
    samples: &Samples,
    sizes: &[usize],
) -> HistoryCheck {
    if common.prove == Some(0) {
        return HistoryCheck::Skipped("--prove 0".to_owned());
    }
    if common.target.server_kind != ServerKind::Im {
        return HistoryCheck::Skipped("supported only for Jindou and WuKongIM".to_owned());
    }
    if !common.knows_http() {
        return HistoryCheck::Skipped(
            "requires --http, the API of the server under load".to_owned(),
        );
    }
    let api = api(common);
    let (mut checked, mut missing) = (0, Vec::new());
    for sample in samples.pick(common.prove.unwrap_or(64).div_ceil(common.threads)) {
        // A room's viewers may send, but not read its history.
        let is_direct = sample.channel_type == kind::PERSON;
        let request = json!({
            "login_uid": if is_direct { sample.from_uid.as_str() } else { SYSTEM_UID },
            "channel_id": sample.channel_id,
            "channel_type": sample.channel_type,
            "start_message_seq": sample.message_seq,
            "end_message_seq": 0,
            "limit": 1,
            "pull_mode": 1,
        });
        let response = match api.request("POST", "/channel/messagesync", &request.to_string()) {
            Ok((200, response)) => response,
            // A failed request must not hide the losses that were found before it.
            _ if !missing.is_empty() => break,
            Ok((status, response)) => {
                return HistoryCheck::Failed(format!(
                    "/channel/messagesync returned {status}: {}",
                    response.trim()
                ));
            }
            Err(error) => return HistoryCheck::Failed(format!("{error:#}")),
        };
        let response: Value = serde_json::from_str(&response).unwrap_or_default();
        checked += 1;
        let size = sizes.get(sample.payload).copied().unwrap_or(0);
        let is_edited = response.pointer("/messages/0/version").is_some_and(|it| it == "1");
        let generate = if is_edited { payload::edited } else { payload::generate };
        let payload = STANDARD.encode_to_string(generate(&sample.client_msg_no, size));
        if let Some(found) = mismatch(sample, &payload, &response) {
            missing.push(format!(
                "{} of {} in {}: {found}",
                sample.message_seq, sample.from_uid, sample.channel_id
            ));
        }
    }
    HistoryCheck::Done { checked, missing }
}

/// Describes what the response contains instead of the expected message, if it differs.
fn mismatch(sample: &Sample, payload: &str, response: &Value) -> Option<&'static str> {
    let Some(message) = response.pointer("/messages/0") else {
        return Some("nothing");
    };
    let is =
        |name: &str, expected: &str| message.get(name).and_then(Value::as_str) == Some(expected);
    if message.get("message_seq") != Some(&sample.message_seq.into()) {
        return Some("only later ones");
    }
    if !is("client_msg_no", &sample.client_msg_no) || !is("from_uid", &sample.from_uid) {
        return Some("another message");
    }
    (!is("payload", payload)).then_some("another payload")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(message_seq: u32) -> Sample {
        Sample {
            from_uid: "a".to_owned(),
            channel_id: "b".to_owned(),
            channel_type: 1,
            payload: 0,
            message_seq,
            client_msg_no: format!("m{message_seq}"),
        }
    }

    #[test]
    fn sample_is_uniform() {
        let mut samples = Samples::default();
        for seq in 0..100_000 {
            if let Some(index) = samples.select() {
                samples.put(index, sample(seq));
            }
        }
        assert_eq!(samples.reservoir.len(), SAMPLES_MAX);
        let late = samples.reservoir.iter().filter(|sample| sample.message_seq >= 50_000).count();
        assert!(late.abs_diff(SAMPLES_MAX / 2) < 50, "{late}");
        for (limit, picked) in [(64, 64), (1, 1), (1_000, 256), (150, 128)] {
            assert_eq!(samples.pick(limit).count(), picked);
        }
        assert_eq!(Samples::default().pick(9).count(), 0);
    }

    #[test]
    fn merge_keeps_the_worse_result() {
        let done = |missing| HistoryCheck::Done { checked: 1, missing };
        let (clean, lossy) = (done(Vec::new()), done(vec!["lost".to_owned()]));
        let failed = HistoryCheck::Failed(String::new());
        let skipped = HistoryCheck::Skipped(String::new());
        for (better, worse) in
            [(&failed, &lossy), (&skipped, &lossy), (&skipped, &failed), (&clean, &failed)]
        {
            for (first, second) in [(better, worse), (worse, better)] {
                let mut merged = first.clone();
                merged.merge(second.clone());
                assert_eq!(&merged, worse);
            }
        }
    }

    #[test]
    fn detects_missing_or_altered_message() {
        let message = |seq, no, payload| {
            json!({ "messages": [
                { "message_seq": seq, "client_msg_no": no, "from_uid": "a", "payload": payload },
            ] })
        };
        for (response, found) in [
            (message(7, "m7", "eA=="), None),
            (message(8, "m8", "eA=="), Some("only later ones")),
            (message(7, "m6", "eA=="), Some("another message")),
            (message(7, "m7", ""), Some("another payload")),
            (json!({ "messages": [] }), Some("nothing")),
            (Value::Null, Some("nothing")),
        ] {
            assert_eq!(mismatch(&sample(7), "eA==", &response), found, "{response}");
        }
    }
}
