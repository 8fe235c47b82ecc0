//! Finds JSON object boundaries in a byte stream in a single pass.

use super::RpcError;
use crate::protocol::go_json::SyntaxError;

/// The result of [`Scanner::scan`]. Offsets are relative to the given slice.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Scan {
    /// The whole slice can be discarded.
    Blank,
    /// An object or array continues past the slice.
    Partial {
        /// Bytes to drop in front of it.
        skip: usize,
    },
    /// An object or array, which may have started in an earlier slice, ends at `end`.
    Complete {
        /// Bytes to drop in front of it.
        skip: usize,
        /// Its end.
        end: usize,
    },
    /// Not a JSON object. Input up to the next `{` or `[` is discarded without further errors.
    Garbage {
        /// Bytes to drop.
        skip: usize,
        /// Reported to the client once.
        error: RpcError,
    },
}

/// The state between two slices.
///
/// Only the kind of bracket that opened the value is counted: in valid JSON that is enough, and
/// in invalid JSON such as `{"a":]}` it drops the broken object as a whole.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Scanner {
    /// The nesting depth, counting only the outermost bracket type.
    depth: u32,
    array: bool,
    string: bool,
    escape: bool,
    /// Garbage was reported; more of it is dropped silently.
    skipping: bool,
}

impl Scanner {
    /// Scans the next bytes of the stream.
    pub fn scan(&mut self, bytes: &[u8]) -> Scan {
        let mut skip = 0;
        if self.depth == 0 {
            loop {
                match bytes.get(skip) {
                    None => return Scan::Blank,
                    Some(b' ' | b'\t' | b'\r' | b'\n') => {}
                    Some(&first @ (b'{' | b'[')) => {
                        *self = Self { array: first == b'[', ..Self::default() };
                        break;
                    }
                    Some(_) if self.skipping => {}
                    Some(&other) => {
                        self.skipping = true;
                        let place = "looking for beginning of value";
                        let error =
                            RpcError::invalid_json(SyntaxError::Character { byte: other, place });
                        return Scan::Garbage { skip: skip + 1, error };
                    }
                }
                skip += 1;
            }
        }
        let (open, close) = if self.array { (b'[', b']') } else { (b'{', b'}') };
        for (place, &byte) in bytes.iter().enumerate().skip(skip) {
            if self.string {
                match byte {
                    _ if self.escape => self.escape = false,
                    b'\\' => self.escape = true,
                    b'"' => self.string = false,
                    _ => {}
                }
            } else if byte == b'"' {
                self.string = true;
            } else if byte == open {
                self.depth += 1;
            } else if byte == close {
                self.depth -= 1;
                if self.depth == 0 {
                    *self = Self::default();
                    return Scan::Complete { skip, end: place + 1 };
                }
            }
        }
        Scan::Partial { skip }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scan_complete(text: &str) -> (usize, usize) {
        let scan = Scanner::default().scan(text.as_bytes());
        let Scan::Complete { skip, end } = scan else {
            panic!("{scan:?}");
        };
        (skip, end)
    }

    #[test]
    fn object_ends_at_matching_brace() {
        assert_eq!(scan_complete(" \r\n{\"a\":{\"}\\\"}\":[{}]}}{"), (3, 22));
        assert_eq!(scan_complete("{\"a\":]}x"), (0, 7));
        assert_eq!(scan_complete("[{\"a\":\"]\"}]}"), (0, 11));
    }

    #[test]
    fn garbage_is_reported_once() {
        let mut scanner = Scanner::default();
        assert!(matches!(scanner.scan(b" hello"), Scan::Garbage { skip: 2, .. }));
        assert_eq!(scanner.scan(b"ello \x10\xff"), Scan::Blank);
        assert_eq!(scanner.scan(b"\"} {"), Scan::Partial { skip: 3 });
        assert_eq!(scanner.scan(b"}"), Scan::Complete { skip: 0, end: 1 });
        assert!(matches!(scanner.scan(b"}"), Scan::Garbage { skip: 1, .. }));
    }
}
