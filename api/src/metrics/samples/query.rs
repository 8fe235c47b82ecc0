//! A query for samples, and its result.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize, Serializer};

use super::ring::Window;

/// A float that serializes whole values as integers.
#[derive(Clone, Copy, Debug, PartialEq, Deserialize, JsonSchema)]
#[serde(transparent)]
#[schemars(inline, description = "")]
pub(crate) struct Number(pub(crate) f32);

impl Serialize for Number {
    #[expect(clippy::cast_possible_truncation, reason = "the range is checked")]
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            value if value.fract() == 0.0 && value.abs() < 1e18 => {
                serializer.serialize_i64(value as i64)
            }
            value => serializer.serialize_f32(value),
        }
    }
}

/// Selects samples from a node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SampleQuery {
    pub(super) window: Window,
    /// Series names; empty selects all.
    pub(super) names: Vec<String>,
}

impl SampleQuery {
    pub(super) fn has(&self, series: &str) -> bool {
        self.names.is_empty() || self.names.iter().any(|name| name == series)
    }
}

/// One series of a node.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ChartSeries")]
pub struct Series {
    pub(super) name: String,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) node_id: String,
    pub(super) values: Vec<Option<Number>>,
}
