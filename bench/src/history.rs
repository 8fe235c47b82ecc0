//! Verifies a sample of acknowledged messages against channel history. The check runs over HTTP
//! after the load, so it does not affect the measurement.

use base64_simd::STANDARD;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::args::Common;
use crate::setup::api;
use crate::speaker::Speech;

/// Sample size per thread.
const SAMPLES_MAX: usize = 256;

/// An acknowledged message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Sample {
    pub(crate) from_uid: String,
    pub(crate) channel_id: String,
    pub(crate) channel_type: u8,
    /// Index into the run's payloads.
    pub(crate) payload: usize,
    pub(crate) message_seq: u32,
    pub(crate) client_msg_no: String,
}

/// A uniform reservoir sample of the acknowledged messages.
#[derive(Clone, Debug, Default)]
pub(crate) struct Samples {
    seen: u64,
    dice: u64,
    kept: Vec<Sample>,
}

/// The result of the history check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Proof {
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
    pub(crate) fn draw(&mut self) -> Option<usize> {
        self.seen += 1;
        if self.kept.len() < SAMPLES_MAX {
            return Some(self.kept.len());
        }
        self.dice = self
            .dice
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1_442_695_040_888_963_407);
        let place = usize::try_from((self.dice >> 16) % self.seen).unwrap_or(usize::MAX);
        (place < SAMPLES_MAX).then_some(place)
    }

    pub(crate) fn put(&mut self, place: usize, sample: Sample) {
        match self.kept.get_mut(place) {
            Some(kept) => *kept = sample,
            None => self.kept.push(sample),
        }
    }

    /// Merges the samples of another thread.
    pub(crate) fn merge(&mut self, other: &Samples) {
        self.seen += other.seen;
        self.kept.extend_from_slice(&other.kept);
    }

    /// Up to `limit` samples, spread evenly over the threads.
    fn pick(&self, most: usize) -> impl Iterator<Item = &Sample> {
        self.kept.iter().step_by(self.kept.len().div_ceil(most.max(1)).max(1))
    }
}

impl Proof {
    /// Merges the result of another generator.
    pub(crate) fn merge(&mut self, other: Proof) {
        match (&mut *self, other) {
            (Proof::Done { checked, missing }, Proof::Done { checked: more, missing: also }) => {
                *checked += more;
                missing.extend(also);
            }
            (Proof::Done { .. }, other) => *self = other,
            (Proof::Skipped(_) | Proof::Failed(_), _) => {}
        }
    }

    pub(crate) fn line(&self) -> String {
        match self {
            Proof::Skipped(why) => format!("history    not checked: {why}"),
            Proof::Failed(why) => format!("history    check failed: {why}"),
            Proof::Done { checked, missing } => format!(
                "history    {checked} acknowledged messages checked, {} missing or altered",
                missing.len()
            ),
        }
    }

    pub(crate) fn json(&self) -> Value {
        match self {
            Proof::Skipped(why) => json!({ "checked": 0, "why": why }),
            Proof::Failed(why) => json!({ "checked": 0, "why": why }),
            Proof::Done { checked, missing } => json!({ "checked": checked, "missing": missing }),
        }
    }

    /// The failure to report, if any. Unreadable history fails the run only if the check was
    /// explicitly requested.
    pub(crate) fn failure(&self, was_asked_for: bool) -> Option<String> {
        match self {
            Proof::Failed(why) if was_asked_for => Some(format!("failed to read history: {why}")),
            Proof::Done { checked, missing } => missing.first().map(|first| {
                let count = missing.len();
                format!("{count} of {checked} acknowledged messages are not in the history (the first: {first})")
            }),
            Proof::Skipped(_) | Proof::Failed(_) => None,
        }
    }
}

/// Looks up the samples and compares them with `payloads`.
pub(crate) fn prove(common: &Common, samples: &Samples, payloads: &[Vec<u8>]) -> Proof {
    if common.prove == Some(0) {
        return Proof::Skipped("--prove 0".to_owned());
    }
    if common.target.speech != Speech::Im {
        return Proof::Skipped("supported only for Jindou and WuKongIM".to_owned());
    }
    if !common.knows_http() {
        return Proof::Skipped("requires --http, the API of the server under load".to_owned());
    }
    let api = api(common);
    let payloads: Vec<_> =
        payloads.iter().map(|payload| STANDARD.encode_to_string(payload)).collect();
    let (mut checked, mut missing) = (0, Vec::new());
    for sample in samples.pick(common.prove.unwrap_or(64)) {
        let question = json!({
            "login_uid": sample.from_uid,
            "channel_id": sample.channel_id,
            "channel_type": sample.channel_type,
            "start_message_seq": sample.message_seq,
            "end_message_seq": 0,
            "limit": 1,
            "pull_mode": 1,
        });
        let answer = match api.ask("POST", "/channel/messagesync", &question.to_string()) {
            Ok((200, answer)) => answer,
            Ok((status, answer)) => {
                return Proof::Failed(format!(
                    "/channel/messagesync returned {status}: {}",
                    answer.trim()
                ));
            }
            Err(error) => return Proof::Failed(format!("{error:#}")),
        };
        let answer: Value = serde_json::from_str(&answer).unwrap_or_default();
        checked += 1;
        let payload = payloads.get(sample.payload).map_or("", String::as_str);
        if let Some(found) = differs(sample, payload, &answer) {
            missing.push(format!(
                "{} of {} in {}: {found}",
                sample.message_seq, sample.from_uid, sample.channel_id
            ));
        }
    }
    Proof::Done { checked, missing }
}

/// Describes what the response contains instead of the expected message, if it differs.
fn differs(sample: &Sample, payload: &str, answer: &Value) -> Option<&'static str> {
    let Some(message) = answer.pointer("/messages/0") else {
        return Some("nothing");
    };
    let is = |name: &str, wanted: &str| message.get(name).and_then(Value::as_str) == Some(wanted);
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
    fn samples_come_from_all_of_a_run() {
        let mut samples = Samples::default();
        for seq in 0..100_000 {
            if let Some(place) = samples.draw() {
                samples.put(place, sample(seq));
            }
        }
        assert_eq!(samples.kept.len(), SAMPLES_MAX);
        let late = samples.kept.iter().filter(|sample| sample.message_seq >= 50_000).count();
        assert!(late.abs_diff(SAMPLES_MAX / 2) < 50, "{late}");
        let other = samples.clone();
        samples.merge(&other);
        for (most, picked) in [(64, 64), (1, 1), (1_000, 512), (300, 256)] {
            assert_eq!(samples.pick(most).count(), picked);
        }
        assert_eq!(Samples::default().pick(9).count(), 0);
    }

    #[test]
    fn a_message_stands_in_the_history_as_it_was_sent_or_not_at_all() {
        let message = |seq, no, payload| {
            json!({ "messages": [
                { "message_seq": seq, "client_msg_no": no, "from_uid": "a", "payload": payload },
            ] })
        };
        for (answer, found) in [
            (message(7, "m7", "eA=="), None),
            (message(8, "m8", "eA=="), Some("only later ones")),
            (message(7, "m6", "eA=="), Some("another message")),
            (message(7, "m7", ""), Some("another payload")),
            (json!({ "messages": [] }), Some("nothing")),
            (Value::Null, Some("nothing")),
        ] {
            assert_eq!(differs(&sample(7), "eA==", &answer), found, "{answer}");
        }
    }
}
