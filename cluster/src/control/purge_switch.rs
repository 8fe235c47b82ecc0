//! Enables purging on all nodes once one has removed content. The others may hold that content in a
//! replica that was moved away, or that caught up by snapshot.

use std::time::Duration;

use jindou_storage::Storage;
use openraft::AsyncRuntime as _;

use crate::{
    Runtime,
    control::{Client, metadata::PURGE_KEY},
};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs on the first shard until purging is enabled for the cluster.
pub(super) async fn run(client: &Client, storage: &Storage) {
    while !client.metadata().read(|all| all.has_removals) {
        if storage.is_purge_enabled()
            && let Err(reason) = client.write(vec![(PURGE_KEY.to_owned(), vec![1])], true).await
        {
            tracing::debug!(%reason, "failed to enable purging in the cluster; retrying");
        }
        Runtime::sleep(POLL_INTERVAL).await;
    }
    storage.enable_purge();
}
