//! Decodes an operator's text file: UTF-8, or UTF-16 with a byte order mark, which is what
//! PowerShell writes. Legacy encodings cannot be told apart reliably, so they are rejected.

use std::borrow::Cow;

/// A file that is not text in a supported encoding. The caller adds the file's name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "line {line} is not valid {encoding}; save the file as UTF-8 (from GBK: iconv -f GB18030 -t UTF-8)"
)]
pub struct EncodingError {
    line: usize,
    encoding: &'static str,
}

/// Returns the text without its byte order mark.
///
/// # Errors
/// The file is malformed or contains NUL.
pub fn decode(file: &[u8]) -> Result<Cow<'_, str>, EncodingError> {
    let (text, encoding, is_malformed) = encoding_rs::UTF_8.decode(file);
    // UTF-32, and UTF-16 without a byte order mark, may be well-formed but are full of NUL.
    let invalid = if is_malformed { char::REPLACEMENT_CHARACTER } else { '\0' };
    match text.split_once(invalid) {
        None => Ok(text),
        Some((valid, _)) => {
            Err(EncodingError { line: valid.split('\n').count(), encoding: encoding.name() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_utf8_and_utf16() {
        let text = "a\r\n笨\u{fffd}😀\n";
        let marked = format!("\u{feff}{text}");
        let little_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
        let big_endian: Vec<u8> = marked.encode_utf16().flat_map(u16::to_be_bytes).collect();
        for file in [text.as_bytes(), marked.as_bytes(), &little_endian, &big_endian] {
            assert_eq!(decode(file).as_deref(), Ok(text));
        }
    }

    #[test]
    fn rejects_other_encodings() {
        for (what, file, line, encoding) in [
            ("GBK", &b"a\r\n\xb1\xbf\xb5\xb0"[..], 2, "UTF-8"),
            ("UTF-16 without a byte order mark", b"a\0b\0", 1, "UTF-8"),
            ("UTF-32", b"\xff\xfe\0\0a\0\0\0", 1, "UTF-16LE"),
            ("truncated UTF-16", b"\xff\xfea", 1, "UTF-16LE"),
        ] {
            assert_eq!(decode(file), Err(EncodingError { line, encoding }), "{what}");
        }
    }
}
