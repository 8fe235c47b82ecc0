//! Settings for scheduled backups and archiving (docs/operate/backup-and-recovery.md).

use std::time::Duration;

use jindou_backup::repository::{self, S3Config};

use crate::config::{ConfigError, keys, parsing::reader::Reader};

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
    /// Uncompressed bytes read per second.
    pub rate_max: u64,
}

impl Backup {
    pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Result<Backup, ConfigError> {
        let mut path = |key| reader.path(key).unwrap_or_default().display().to_string();
        let (destination, ca_file) = (path(&*keys::BACKUP_DESTINATION), path(&*keys::S3_CA_FILE));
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
                    ca_file,
                },
            },
            interval: reader.duration(&keys::BACKUP_INTERVAL),
            archive_on: reader.flag(&keys::BACKUP_ARCHIVE),
            retention: reader.duration(&keys::BACKUP_RETENTION),
            rate_max: reader.number(&keys::BACKUP_RATE),
        };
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
}
