//! Secrets that the cluster generates once and stores in the metadata group: the signing key for
//! manager logins, so that a login is valid on every node (docs/operate/configuration.md#manager-users), and the
//! manager token of a `profile: closed` cluster that has none configured (docs/operate/security.md).

use std::{io::Write as _, thread, time::Duration};

use bytes::Bytes;
use jindou_api::Secret;
use jindou_cluster::{
    AsyncRuntime as _, Runtime,
    control::{
        Host as _,
        metadata::{LOGIN_KEY, MANAGER_TOKEN, SharedMetadata},
    },
};
use jindou_core::{
    request::{Reply, Request, Target},
    shard::METADATA_GROUP,
};

use super::{ClusterAdmin, error::AdminError};

/// Retry interval until a manager token exists.
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// Random bytes in a generated manager token.
const TOKEN_SIZE: usize = 24;

impl ClusterAdmin {
    /// Returns the login key from the local replica or the metadata leader, generating it if none
    /// exists. With concurrent writers, the first commit wins.
    ///
    /// # Errors
    /// The metadata group has no quorum. The message is meant for the operator.
    pub(in crate::node) async fn login_key(&self) -> Result<Secret, AdminError> {
        if let Some(key) = self.control.metadata().read(|metadata| metadata.login_key.clone()) {
            return Ok(Secret::new(key));
        }
        if let Some(key) = self.read_secret(LOGIN_KEY).await? {
            return Ok(Secret::new(key));
        }
        let generated = self.host.random_bytes()?;
        self.control.write(vec![(LOGIN_KEY.to_owned(), generated.to_vec())], true).await?;
        let key = self.read_secret(LOGIN_KEY).await?;
        key.map(Secret::new).ok_or(AdminError::LoginKeyNotStored)
    }

    pub(in crate::node) fn logouts(&self, prefix: &str) -> Vec<Bytes> {
        logouts(self.control.metadata(), prefix)
    }

    pub(in crate::node) fn manager_token(&self) -> Option<Secret> {
        manager_token(self.control.metadata())
    }

    /// Waits until the metadata group can tell whether a manager token was generated.
    pub(in crate::node) async fn has_manager_token(&self) -> bool {
        while self.manager_token().is_none() {
            match self.read_secret(MANAGER_TOKEN).await {
                Ok(token) => return token.is_some(),
                Err(_) => Runtime::sleep(RETRY_INTERVAL).await,
            }
        }
        true
    }

    /// Generates a manager token once the cluster can store one, unless it exists. Only the
    /// generating node prints it, once.
    pub(in crate::node) async fn ensure_manager_token(self) {
        let mut last_error = String::new();
        loop {
            match self.try_generate_token().await {
                Ok(generated) => return generated.into_iter().for_each(print_token),
                // Waiting for peers is reported elsewhere.
                Err(reason) if reason.to_string() != last_error => {
                    tracing::debug!(error = %reason, "manager token not available yet");
                    last_error = reason.to_string();
                }
                Err(_) => {}
            }
            Runtime::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Returns the token if this node generated it.
    async fn try_generate_token(&self) -> Result<Option<String>, AdminError> {
        if self.manager_token().is_some() || self.read_secret(MANAGER_TOKEN).await?.is_some() {
            return Ok(None);
        }
        let generated = token_from(self.host.random_bytes()?);
        let entry = (MANAGER_TOKEN.to_owned(), generated.clone().into_bytes());
        self.control.write(vec![entry], true).await?;
        let stored = self.read_secret(MANAGER_TOKEN).await?;
        let stored = stored.ok_or(AdminError::TokenNotStored)?;
        // Another node may have committed its token first.
        Ok(Some(generated).filter(|generated| *generated.as_bytes() == *stored))
    }

    async fn read_secret(&self, name: &str) -> Result<Option<Bytes>, AdminError> {
        let request = Request::ReadClusterKeys { prefix: name.to_owned() };
        let reply = self.control.request(Target::RaftGroup(METADATA_GROUP), request).await;
        if let Reply::Failed(failure) = reply {
            return Err(failure.into());
        }
        let Reply::ClusterKeys(keys) = reply else {
            return Err(AdminError::UnexpectedResponse("shard"));
        };
        Ok(keys.into_iter().find(|(key, _)| key == name).map(|(_, value)| value))
    }
}

/// A manager token made of random bytes.
pub(crate) fn token_from(seed: [u8; 32]) -> String {
    seed.iter().take(TOKEN_SIZE).map(|byte| format!("{byte:02x}")).collect()
}

/// Prints the token to stdout, bypassing the log. Uses a thread so that a blocked stdout cannot
/// stall the shard.
fn print_token(token: String) {
    let text = format!(
        "\nGenerated a manager token, which is shown only now. Backends and `jindou cluster` need it:\n\n  {token}\n\n"
    );
    let shown = thread::Builder::new().name("show".into()).spawn(move || {
        // The terminal may be gone.
        let _ = std::io::stdout().write_all(text.as_bytes());
    });
    if let Err(error) = shown {
        tracing::error!(%error, "failed to print manager token; set managerToken");
    }
}

/// The generated manager token, from the local metadata replica.
pub(in crate::node) fn manager_token(metadata: &SharedMetadata) -> Option<Secret> {
    metadata.read(|metadata| metadata.manager_token.clone()).map(Secret::new)
}

/// The manager logout records with this key prefix, from the local metadata replica.
pub(in crate::node) fn logouts(metadata: &SharedMetadata, prefix: &str) -> Vec<Bytes> {
    metadata.read(|metadata| {
        let from = metadata.logouts.range(prefix.to_owned()..);
        from.take_while(|(key, _)| key.starts_with(prefix)).map(|(_, v)| v.clone()).collect()
    })
}
