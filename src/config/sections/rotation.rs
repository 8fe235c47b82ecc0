//! The previous values of secrets (docs/operate/secrets.md#rotation).

use jindou_api::{PreviousSecret, PreviousSecrets};

use crate::config::{
    Secret,
    keys::{self, Key},
    parsing::{
        reader::Reader,
        secret_file::{Fault, SecretError},
    },
};

pub(in crate::config) fn read(reader: &mut Reader<'_>) -> Result<PreviousSecrets, SecretError> {
    let mut read = |previous: &'static Key, current: &'static Key| {
        let Some(value) = reader.optional_string(previous) else {
            return Ok(PreviousSecret::default());
        };
        match reader.optional_string(current) {
            // A previous value alone would not enable authentication.
            None => Err(Fault::Requires(current.name).of(previous.name)),
            Some(current) => {
                Ok(PreviousSecret::new((value != current).then(|| Secret::new(value))))
            }
        }
    };
    Ok(PreviousSecrets {
        manager_token: read(&keys::PREVIOUS_MANAGER_TOKEN, &keys::MANAGER_TOKEN)?,
        metrics_token: read(&keys::PREVIOUS_METRICS_TOKEN, &keys::METRICS_TOKEN)?,
        login_key: read(&keys::PREVIOUS_JWT_SECRET, &keys::JWT_SECRET)?,
        cluster_secret: read(&keys::PREVIOUS_CLUSTER_SECRET, &keys::CLUSTER_SECRET)?,
    })
}
