//! Plugin uploads from the manager (docs/plugins.md#installing). A thread streams the request body
//! to disk, so shards never block on I/O and only a few chunks are in memory.

use std::{thread, time::Duration};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use flume::Receiver;
use jindou_api::{InstallStep, PLUGIN_PIECE_SIZE, PLUGIN_SIZE_MAX, PLUGIN_TOO_LARGE, Upload};
use jindou_cluster::{AsyncRuntime as _, Runtime};
use jindou_net::HttpBody;
use sha2::{Digest as _, Sha256};

use super::Host;
use crate::plugins::upload::{UploadError, Uploads};

/// Maximum chunks queued for the writer.
const WAITING_MAX: usize = 4;
/// Timeout for receiving a whole file.
const UPLOAD_MAX: Duration = Duration::from_secs(900);

impl Host {
    /// Streams an uploaded file to disk.
    pub(in crate::node) async fn take_in(
        &self,
        id: u64,
        name: String,
        body: &mut HttpBody,
    ) -> Result<Upload, String> {
        if body.announced_size() > PLUGIN_SIZE_MAX {
            return Err(PLUGIN_TOO_LARGE.to_owned());
        }
        let (pieces, coming) = flume::bounded(WAITING_MAX);
        let (answer, answered) = flume::bounded(1);
        let uploads = self.uploads.clone();
        let writing = thread::Builder::new().name("plugin-upload".into()).spawn(move || {
            let written = write(&uploads, id, &name, &coming);
            let is_whole = written.is_ok();
            if answer.send(written).is_err() || !is_whole {
                uploads.end(id);
            }
        });
        writing.map_err(|error| error.to_string())?;
        let taken = Runtime::timeout(UPLOAD_MAX, async {
            while let Some(piece) = body.next_piece().await.map_err(|error| error.to_string())? {
                // The writer failed; its error is read below.
                if pieces.send_async(Some(piece)).await.is_err() {
                    return Ok(());
                }
            }
            let _ = pieces.send_async(None).await;
            Ok::<_, String>(())
        });
        let taken = taken.await.map_err(|_| "upload timed out".to_owned());
        drop(pieces);
        let written = answered.into_recv_async().await;
        taken??;
        written.map_err(|error| error.to_string())?.map_err(|error| error.to_string())
    }

    /// Performs an installation step on a separate thread, since disk I/O may block.
    pub(in crate::node) async fn install(self, step: InstallStep) -> Result<(), String> {
        self.beside(move |uploads| match step {
            InstallStep::Put { id, file, offset, content } => {
                let piece = BASE64_STANDARD.decode(content).map_err(|_| UploadError::Broken)?;
                uploads.put(id, &file, offset, &piece)
            }
            InstallStep::Place { id, size } => uploads.place(id, size),
            InstallStep::End { id } => {
                uploads.end(id);
                Ok(())
            }
        })
        .await
    }

    /// Reads a chunk of an upload for another node.
    pub(in crate::node) async fn uploaded(self, id: u64, offset: u64) -> Result<String, String> {
        self.beside(move |uploads| Ok(BASE64_STANDARD.encode(uploads.read(id, offset)?))).await
    }

    async fn beside<T: Send + 'static>(
        self,
        work: impl FnOnce(&Uploads) -> Result<T, UploadError> + Send + 'static,
    ) -> Result<T, String> {
        let (answer, answered) = flume::bounded(1);
        let working = thread::Builder::new().name("plugin-install".into()).spawn(move || {
            // The request may have been cancelled.
            let _ = answer.send(work(&self.uploads).map_err(|error| error.to_string()));
        });
        working.map_err(|error| error.to_string())?;
        answered.into_recv_async().await.unwrap_or_else(|_| Err("the install worker exited unexpectedly".to_owned()))
    }
}

/// Writes chunks until `None` marks the end.
fn write(
    uploads: &Uploads,
    id: u64,
    name: &str,
    coming: &Receiver<Option<Bytes>>,
) -> Result<Upload, UploadError> {
    let (mut digest, mut size) = (Sha256::new(), 0);
    let mut gathered: Vec<u8> = Vec::with_capacity(2 * PLUGIN_PIECE_SIZE);
    loop {
        let Ok(piece) = coming.recv() else {
            return Err(UploadError::Broken);
        };
        let is_last = piece.is_none();
        gathered.extend_from_slice(&piece.unwrap_or_default());
        if is_last || gathered.len() >= PLUGIN_PIECE_SIZE {
            uploads.put(id, name, size, &gathered)?;
            digest.update(&gathered);
            size += gathered.len() as u64;
            gathered.clear();
        }
        if is_last {
            let sha256 = digest.finalize().iter().map(|byte| format!("{byte:02x}")).collect();
            return Ok(Upload { id, size, sha256 });
        }
    }
}
