//! Reads files around blocks that the disk cannot read.

use std::{
    fs::File,
    io::{self, ErrorKind},
    os::unix::fs::FileExt as _,
    path::Path,
};

use nix::errno::Errno;

const BLOCK_SIZE: usize = 4096;

/// Whether an error means that data is gone, as opposed to a missing permission or resource.
pub(crate) fn is_data_loss(error: &io::Error) -> bool {
    let code = error.raw_os_error().map(Errno::from_raw);
    matches!(code, Some(Errno::EIO | Errno::EBADMSG | Errno::EUCLEAN | Errno::ENODATA))
        || matches!(error.kind(), ErrorKind::NotFound | ErrorKind::UnexpectedEof)
}

/// A range of a file.
#[derive(Default)]
pub(crate) struct Contents {
    /// Unreadable blocks are zeros. Shorter than requested at the end of the file, and empty if it is missing.
    pub(crate) bytes: Vec<u8>,
    pub(crate) has_bad_blocks: bool,
}

/// Reads up to `size_max` bytes from `offset`.
pub(crate) fn read(path: &Path, offset: u64, size_max: u64) -> io::Result<Contents> {
    let file = match File::open(path) {
        Err(e) if is_data_loss(&e) => return Ok(Contents::default()),
        file => file?,
    };
    let size = file.metadata()?.len().saturating_sub(offset).min(size_max);
    let mut bytes = vec![0; usize::try_from(size).map_err(io::Error::other)?];
    let mut has_bad_blocks = false;
    if file.read_exact_at(&mut bytes, offset).is_err() {
        for (block, offset) in bytes.chunks_mut(BLOCK_SIZE).zip((offset..).step_by(BLOCK_SIZE)) {
            match file.read_exact_at(block, offset) {
                Err(e) if is_data_loss(&e) => {
                    block.fill(0);
                    has_bad_blocks = true;
                }
                result => result?,
            }
        }
    }
    Ok(Contents { bytes, has_bad_blocks })
}
