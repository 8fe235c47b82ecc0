//! JSON syntax checking with the behaviour and error messages of Go's `encoding/json`, which v2.2.5
//! clients and backends depend on.

mod base64;
mod scan;

pub use self::{
    base64::decode_base64,
    scan::{Scanner, first_value},
};

/// A JSON syntax error.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SyntaxError {
    /// The input is empty or only whitespace.
    #[error("EOF")]
    Empty,
    /// The input ends inside the value.
    #[error("unexpected EOF")]
    Truncated,
    /// An unexpected byte.
    #[error("invalid character {} {place}", quoted(*.byte))]
    Character { byte: u8, place: &'static str },
    /// An array or object exceeds the element limit.
    #[error("more than {max} elements in one list")]
    TooMany { max: usize },
}

/// Quotes a byte as Go's error messages do.
fn quoted(byte: u8) -> String {
    match byte {
        b'\'' => r"'\''".to_owned(),
        b'"' => "'\"'".to_owned(),
        b'\\' => r"'\\'".to_owned(),
        0x07 => r"'\a'".to_owned(),
        0x08 => r"'\b'".to_owned(),
        0x0b => r"'\v'".to_owned(),
        0x0c => r"'\f'".to_owned(),
        b'\n' => r"'\n'".to_owned(),
        b'\r' => r"'\r'".to_owned(),
        b'\t' => r"'\t'".to_owned(),
        0x00..=0x1f | 0x7f => format!(r"'\x{byte:02x}'"),
        0x80..=0xa0 | 0xad => format!(r"'\u00{byte:02x}'"),
        _ => format!("'{}'", char::from(byte)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn byte_quoting_matches_go() {
        let shown: Vec<String> = b"\x00\x07\x08\t\n\x0b\x0c\r\x1b'\"\\a\x7f\x80\xa0\xad\xe9"
            .iter()
            .map(|byte| quoted(*byte))
            .collect();
        let expected = r#"'\x00' '\a' '\b' '\t' '\n' '\v' '\f' '\r' '\x1b' '\'' '"' '\\' 'a' '\x7f' '\u0080' '\u00a0' '\u00ad' 'é'"#;
        assert_eq!(shown.join(" "), expected);
    }
}
