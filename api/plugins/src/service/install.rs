//! Plugin uploads from the manager (docs/develop/plugins.md#installing). A thread streams the request body
//! to disk, so shards never block on I/O and only a few chunks are in memory.

use std::{thread, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use flume::Receiver;
use jindou_api::{InstallStep, PLUGIN_CHUNK_SIZE, PLUGIN_SIZE_MAX, Upload};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_net::HttpBody;
use sha2::{Digest as _, Sha256};

use super::{PluginService, run_blocking};
use crate::{
    PluginError,
    host::upload::{UploadError, Uploads},
};

/// Maximum chunks queued for the writer.
const QUEUE_LEN_MAX: usize = 4;
/// Timeout for receiving a whole file.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(900);

impl PluginService {
    /// Streams an uploaded file to disk.
    pub async fn receive_upload(
        &self,
        id: u64,
        name: String,
        body: &mut HttpBody,
    ) -> Result<Upload, PluginError> {
        if body.content_length() > PLUGIN_SIZE_MAX {
            return Err(UploadError::TooLarge.into());
        }
        let (chunks, chunk_rx) = flume::bounded(QUEUE_LEN_MAX);
        let (reply, response_rx) = flume::bounded(1);
        let uploads = self.uploads.clone();
        let writing = thread::Builder::new().name("plugin-upload".into()).spawn(move || {
            let written = write(&uploads, id, &name, &chunk_rx);
            let is_complete = written.is_ok();
            if reply.send(written).is_err() || !is_complete {
                uploads.finish(id);
            }
        });
        writing.map_err(PluginError::Spawn)?;
        let received = Runtime::timeout(UPLOAD_TIMEOUT, async {
            while let Some(chunk) =
                body.next_chunk().await.map_err(|error| PluginError::UploadBody(error.into()))?
            {
                // The writer failed; its error is read below.
                if chunks.send_async(Some(chunk)).await.is_err() {
                    return Ok(());
                }
            }
            let _ = chunks.send_async(None).await;
            Ok::<_, PluginError>(())
        });
        let received = received.await.map_err(|_| PluginError::UploadTimeout);
        drop(chunks);
        let written = response_rx.into_recv_async().await;
        received??;
        Ok(written.map_err(|_| PluginError::WorkerExited)??)
    }

    /// Performs an installation step on a separate thread, since disk I/O may block.
    pub async fn install(self, step: InstallStep) -> Result<(), PluginError> {
        let hooks = self.hooks.clone();
        self.with_uploads(move |uploads| match step {
            InstallStep::Put { id, file, offset, content } => {
                let chunk = BASE64_STANDARD.decode(content).map_err(|_| UploadError::Incomplete)?;
                uploads.put(id, &file, offset, &chunk)
            }
            InstallStep::Place { id, size } => {
                uploads.commit(id, size).inspect(|()| hooks.plugins_changed())
            }
            InstallStep::End { id } => {
                uploads.finish(id);
                Ok(())
            }
        })
        .await
    }

    /// Reads a chunk of an upload for another node.
    pub async fn read_upload_chunk(self, id: u64, offset: u64) -> Result<String, PluginError> {
        self.with_uploads(move |uploads| Ok(BASE64_STANDARD.encode(uploads.read(id, offset)?)))
            .await
    }

    async fn with_uploads<T: Send + 'static>(
        self,
        work: impl FnOnce(&Uploads) -> Result<T, UploadError> + Send + 'static,
    ) -> Result<T, PluginError> {
        Ok(run_blocking("plugin-install", move || work(&self.uploads)).await??)
    }
}

/// Writes chunks until `None` marks the end.
fn write(
    uploads: &Uploads,
    id: u64,
    name: &str,
    chunk_rx: &Receiver<Option<Bytes>>,
) -> Result<Upload, UploadError> {
    let (mut digest, mut size) = (Sha256::new(), 0);
    let mut buffer: Vec<u8> = Vec::with_capacity(2 * PLUGIN_CHUNK_SIZE);
    loop {
        let Ok(chunk) = chunk_rx.recv() else {
            return Err(UploadError::Incomplete);
        };
        let is_last = chunk.is_none();
        buffer.extend_from_slice(&chunk.unwrap_or_default());
        if is_last || buffer.len() >= PLUGIN_CHUNK_SIZE {
            uploads.put(id, name, size, &buffer)?;
            digest.update(&buffer);
            size += buffer.len() as u64;
            buffer.clear();
        }
        if is_last {
            let sha256 = digest.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
            return Ok(Upload { id, size, sha256 });
        }
    }
}
