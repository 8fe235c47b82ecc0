//! Decodes text files as editors save them: UTF-8, or UTF-16 with a byte order mark.

/// Legacy encodings cannot be told apart reliably, so they are rejected instead of guessed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum EncodingError {
    #[error("line {0} is not valid UTF-8; convert the file (from GBK: iconv -f GB18030 -t UTF-8)")]
    Utf8(usize),
    #[error("the file is not valid UTF-16; save it as UTF-8")]
    Utf16,
    #[error("the file contains NUL bytes; save it as plain text in UTF-8")]
    Nul,
}

/// Returns the text with LF line endings and without byte order marks, which concatenated files
/// also have in the middle.
pub(crate) fn decode(file: &[u8]) -> Result<String, EncodingError> {
    let text = match file {
        [0xff, 0xfe, rest @ ..] => utf16(rest, u16::from_le_bytes)?,
        [0xfe, 0xff, rest @ ..] => utf16(rest, u16::from_be_bytes)?,
        _ if file.contains(&0) => return Err(EncodingError::Nul),
        _ => String::from_utf8(file.to_vec()).map_err(|_| {
            let valid = file.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            EncodingError::Utf8(normalize(valid).split('\n').count())
        })?,
    };
    // UTF-32 starts with the same mark as UTF-16.
    if text.contains('\0') { Err(EncodingError::Nul) } else { Ok(normalize(&text)) }
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Result<String, EncodingError> {
    let (pairs, []) = bytes.as_chunks() else {
        return Err(EncodingError::Utf16);
    };
    let chars = char::decode_utf16(pairs.iter().copied().map(unit));
    chars.map(|c| c.map_err(|_| EncodingError::Utf16)).collect()
}

fn normalize(text: &str) -> String {
    text.replace("\r\n", "\n").replace('\r', "\n").replace('\u{feff}', "")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_unicode_with_any_line_ending() {
        let text = "\u{feff}a\r\n笨\r😀\n";
        let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
        for file in [text.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(decode(&file).as_deref(), Ok("a\n笨\n😀\n"));
        }
    }

    #[test]
    fn rejects_other_encodings() {
        assert_eq!(decode(b"a\r\n\xb1\xbf\xb5\xb0"), Err(EncodingError::Utf8(2)));
        assert_eq!(decode(b"a\0b\0"), Err(EncodingError::Nul));
        assert_eq!(decode(b"\xff\xfe\0\0a\0\0\0"), Err(EncodingError::Nul));
        assert_eq!(decode(b"\xff\xfea"), Err(EncodingError::Utf16));
    }
}
