//! Searches a node's files for text, also inside compressed data. It shares no code with the node,
//! and ignores manifests and checksums.

use std::{
    collections::BTreeSet,
    fs::{self, File},
    io::Read,
    path::Path,
};

/// The markers in each file below a path, as pairs of marker and file.
pub fn search(path: &Path, markers: &[String]) -> BTreeSet<(String, String)> {
    if let Ok(entries) = fs::read_dir(path) {
        return entries.flatten().flat_map(|entry| search(&entry.path(), markers)).collect();
    }
    // The node may have deleted it.
    let mut queue: Vec<_> = File::open(path).into_iter().map(without_filler).collect();
    let mut found = BTreeSet::new();
    while let Some(bytes) = queue.pop() {
        let text = String::from_utf8_lossy(&bytes);
        let present = markers.iter().filter(|marker| text.contains(*marker));
        found.extend(present.map(|marker| (marker.clone(), path.display().to_string())));
        let nested = (0..bytes.len()).filter_map(|at| decompress_at(&bytes[at..]));
        queue.extend(nested.filter(|bytes| !bytes.is_empty()).map(|bytes| without_filler(&*bytes)));
    }
    found
}

/// Omits long runs of one byte, which make up most of a journal or WAL.
fn without_filler(mut reader: impl Read) -> Vec<u8> {
    let is_used = |part: &&[u8]| part.len() < 512 || part[1..] != part[..part.len() - 1];
    let (mut buffer, mut used) = (vec![0; 64 << 10], Vec::new());
    while let size @ 1.. = reader.read(&mut buffer).unwrap() {
        if is_used(&&buffer[..size]) {
            buffer[..size].chunks(512).filter(is_used).for_each(|part| used.extend(part));
        }
    }
    used
}

/// The contents of the table block, blob or message run that starts here, if any.
fn decompress_at(bytes: &[u8]) -> Option<Vec<u8>> {
    let number = |at: usize, size: usize| {
        let digits = bytes.get(at..at + size)?.iter();
        Some(digits.rfold(0, |number, byte| number << 8 | usize::from(*byte)))
    };
    let (start, size) = match bytes {
        [b'L', b'S', b'M', 3, ..] => (33, number(25, 4)?),
        [b'B', b'L', b'O', b'B', ..] => (38 + number(28, 2)?, number(30, 4)?),
        [3, high, low, ..] => (3, u16::from_be_bytes([*high, *low]).into()),
        _ => return None,
    };
    lz4(bytes.get(start..)?, size)
}

/// Decodes an LZ4 block whose compressed size is unknown.
fn lz4(mut input: &[u8], size: usize) -> Option<Vec<u8>> {
    let length = |input: &mut &[u8], nibble: u8| {
        let (mut length, mut has_more) = (usize::from(nibble), nibble == 15);
        while has_more {
            let byte = *input.split_off_first()?;
            (length, has_more) = (length + usize::from(byte), byte == 255);
        }
        Some(length)
    };
    let mut output = Vec::new();
    loop {
        let token = *input.split_off_first()?;
        let literal_count = length(&mut input, token >> 4)?;
        output.extend(input.split_off(..literal_count)?);
        if output.len() >= size {
            return (output.len() == size).then_some(output);
        }
        let distance = u16::from_le_bytes(input.split_off(..2)?.try_into().ok()?);
        let from = output.len().checked_sub(distance.into())?;
        for at in from..from + 4 + length(&mut input, token & 15)? {
            output.push(*output.get(at)?);
        }
    }
}
