//! Retention, expiry and purge settings.

use std::time::Duration;

use crate::config::{
    ConfigWarning, keys,
    parsing::{reader::Reader, value::format_duration},
};

/// Retention settings. Policies are replicated state, not configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Retention {
    /// The time between retention passes. Rows are deleted within two intervals, which leaves at
    /// least half of `purge_time` to storage.
    pub interval: Duration,
    /// New messages expire according to their `expire` field.
    pub expire_on: bool,
    /// The time within which removed content leaves all files.
    pub purge_time: Duration,
}

impl Retention {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Retention {
        let purge_time = reader.duration(&keys::PURGE_TIME);
        let key = &keys::RETENTION_INTERVAL;
        let configured = reader.duration(key);
        let interval = configured.min(purge_time / 4);
        if interval < configured {
            let used = format_duration(interval);
            if reader.differs(key) {
                reader.warnings.push(ConfigWarning::Ignored(format!(
                    "{} exceeds a quarter of retention.purgeTime; using {used}",
                    key.name
                )));
            }
            reader.derive(key, used);
        }
        Retention { interval, expire_on: reader.flag(&keys::EXPIRE_ON), purge_time }
    }
}
