//! Settings for scheduled backups and archiving (docs/operate/backups.md).

use std::{path::Path, time::Duration};

use jindou_backup::repository::{self, S3Config};

use crate::config::{
    ConfigError, keys,
    parsing::{reader::Reader, value::format_duration},
};

/// A shorter retention is probably a mistake, such as `6m` for six months, unless backups are as
/// frequent.
const RETENTION_MIN: Duration = Duration::from_hours(1);

/// Backup settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Its destination is empty unless backups are scheduled.
    pub repository: repository::Config,
    /// The time from the end of a backup to the start of the next.
    pub interval: Duration,
    /// Changes are archived between backups.
    pub archive_on: bool,
    /// The period that stays restorable.
    pub retention: Duration,
    /// The time from the end of a verification to the start of the next.
    pub verify_interval: Duration,
    /// Uncompressed bytes read per second.
    pub rate_max: u64,
}

impl Backup {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Result<Backup, ConfigError> {
        let mut path = |key| reader.path(key).unwrap_or_default().display().to_string();
        let (destination, ca_file) = (path(&*keys::BACKUP_DESTINATION), path(&*keys::S3_CA_FILE));
        let credentials_file = path(&*keys::S3_CREDENTIALS_FILE);
        let backup = Backup {
            repository: repository::Config {
                destination,
                encryption_key: reader.string(&keys::BACKUP_KEY),
                s3: S3Config {
                    endpoint: reader.string(&keys::S3_ENDPOINT),
                    region: reader.string(&keys::S3_REGION),
                    access_key_id: reader.string(&keys::S3_ACCESS_KEY_ID),
                    secret_access_key: reader.string(&keys::S3_SECRET_ACCESS_KEY),
                    session_token: reader.string(&keys::S3_SESSION_TOKEN),
                    credentials_file,
                    credential_process: reader.string(&keys::S3_CREDENTIAL_PROCESS),
                    ca_file,
                },
            },
            interval: reader.duration(&keys::BACKUP_INTERVAL),
            archive_on: reader.flag(&keys::BACKUP_ARCHIVE),
            retention: reader.duration(&keys::BACKUP_RETENTION),
            verify_interval: reader.duration(&keys::BACKUP_VERIFY_INTERVAL),
            rate_max: reader.number(&keys::BACKUP_RATE),
        };
        if backup.retention < backup.interval.min(RETENTION_MIN) {
            reader.fatal.get_or_insert(ConfigError::InvalidDeletionSetting {
                key: keys::BACKUP_RETENTION.name,
                input: format_duration(backup.retention),
                reason: "expected at least 1h, or backup.interval if that is shorter".to_owned(),
            });
        }
        if backup.is_scheduled() {
            let invalid = |error: repository::Error| ConfigError::Backup(error.to_string());
            backup.repository.validate().map_err(invalid)?;
        }
        Ok(backup)
    }

    /// Whether a destination is configured.
    pub fn is_scheduled(&self) -> bool {
        !self.repository.destination.is_empty()
    }

    /// The destination, if it is a directory.
    pub(crate) fn directory(&self) -> Option<&Path> {
        let destination = &self.repository.destination;
        (self.is_scheduled() && !destination.contains("://")).then(|| Path::new(destination))
    }
}

#[cfg(test)]
mod tests {
    use crate::config::tests::{config, config_error};

    #[test]
    fn mistakes_that_would_lose_or_expose_backups_are_fatal() {
        assert!(!config("", &[]).backup.is_scheduled());
        assert!(config("backup: {destination: /b}", &[]).backup.is_scheduled());
        for settings in [
            "destination: 's3://'",
            "destination: /b, encryptionKey: hush",
            "destination: /b, encrytionKey: hush",
            "destination: /b, retention: forever",
        ] {
            let error = config_error(&format!("backup: {{{settings}}}"), &[]);
            assert!(error.contains("backup") && !error.contains("hush"), "{error}");
        }
    }

    #[test]
    fn settings_that_delete_data_are_never_guessed() {
        for (section, key, values) in [
            ("backup", "retention", "2592000000 31536000000 604800 30 0 0s 6m"),
            ("webhook", "outboxTimeMax", "2592000000 86400 0 90d"),
            ("webhook", "outboxMax", "1024 0"),
        ] {
            for value in values.split(' ') {
                let error = config_error(&format!("{section}: {{{key}: {value}}}"), &[]);
                assert!(error.contains(&format!("{section}.{key} = ")), "{value}: {error}");
            }
        }
    }

    #[test]
    fn unambiguous_retention_is_accepted() {
        for (settings, seconds) in [
            ("retention: 1h", 3600),
            ("retention: 604800000000000", 604_800),
            ("retention: 30m, interval: 10m", 1800),
            ("retention: ''", 604_800),
        ] {
            let backup = config(&format!("backup: {{{settings}}}"), &[]).backup;
            assert_eq!(backup.retention.as_secs(), seconds, "{settings}");
        }
    }
}
