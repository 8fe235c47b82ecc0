//! Go-compatible base64 decoding, including error offsets.

use base64_simd::STANDARD;

/// Decodes standard padded base64, ignoring line breaks and trailing bits.
///
/// # Errors
/// The offset that Go reports for invalid input.
pub fn decode_base64(text: &[u8]) -> Result<Vec<u8>, usize> {
    // Fast path: valid input without line breaks or trailing bits.
    if let Ok(bytes) = STANDARD.decode_to_vec(text) {
        return Ok(bytes);
    }
    let mut reader = Reader { text, offset: 0, bytes: Vec::with_capacity(text.len() / 4 * 3) };
    while reader.group()? {}
    Ok(reader.bytes)
}

struct Reader<'a> {
    text: &'a [u8],
    offset: usize,
    bytes: Vec<u8>,
}

impl Reader<'_> {
    /// The next byte, skipping line breaks.
    fn next(&mut self) -> Option<u8> {
        loop {
            let byte = *self.text.get(self.offset)?;
            self.offset += 1;
            if !matches!(byte, b'\n' | b'\r') {
                return Some(byte);
            }
        }
    }

    /// Decodes four characters. Returns false at the end of the input.
    fn group(&mut self) -> Result<bool, usize> {
        let mut bits = 0_u32;
        for count in 0..4 {
            let Some(byte) = self.next() else {
                // As in Go, this is the group's start unless the group contains a line break.
                return if count == 0 { Ok(false) } else { Err(self.offset - count) };
            };
            let Some(six) = six_bits(byte) else {
                if byte != b'=' || count < 2 {
                    return Err(self.offset - 1);
                }
                return self.padding(bits, count).map(|()| false);
            };
            bits = bits << 6 | u32::from(six);
        }
        self.push(bits, 3);
        Ok(true)
    }

    /// Finishes decoding after the first `=`, which follows two or three characters.
    fn padding(&mut self, bits: u32, count: usize) -> Result<(), usize> {
        if count == 2 {
            match self.next() {
                Some(b'=') => {}
                // Go reports the offset before the invalid character.
                Some(_) => return Err(self.offset - 2),
                None => return Err(self.text.len()),
            }
            self.push(bits << 12, 1);
        } else {
            self.push(bits << 6, 2);
        }
        match self.next() {
            Some(_) => Err(self.offset - 1),
            None => Ok(()),
        }
    }

    /// Appends the first `count` bytes of 24 bits.
    fn push(&mut self, bits: u32, count: usize) {
        let [_, bytes @ ..] = bits.to_be_bytes();
        self.bytes.extend(bytes.iter().take(count));
    }
}

fn six_bits(byte: u8) -> Option<u8> {
    match byte {
        b'A'..=b'Z' => Some(byte - b'A'),
        b'a'..=b'z' => Some(byte - b'a' + 26),
        b'0'..=b'9' => Some(byte - b'0' + 52),
        b'+' => Some(62),
        b'/' => Some(63),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_matches_go() {
        for (text, expected) in [
            ("", Ok("")),
            ("e30=", Ok("{}")),
            ("e30", Err(0)),
            ("e3*=", Err(2)),
            ("***", Err(0)),
            ("bTE=", Ok("m1")),
            ("bT\nE=\r\n", Ok("m1")),
            ("bTE=x", Err(4)),
            ("bTE==", Err(4)),
            ("bQ==", Ok("m")),
            ("bQ=\n=", Ok("m")),
            ("bR==", Ok("m")),
            ("aGl=", Ok("hi")),
            ("bQ=", Err(3)),
            ("bQ=x", Err(2)),
            ("aG=k", Err(2)),
            ("aG=\nk", Err(3)),
            ("b===", Err(1)),
            ("=", Err(0)),
            ("bTEyb", Err(4)),
            ("bTEyMQ", Err(4)),
            ("bTEy-_8=", Err(4)),
        ] {
            let expected = expected.map(|text| text.as_bytes().to_vec());
            assert_eq!(decode_base64(text.as_bytes()), expected, "{text:?}");
        }
    }
}
