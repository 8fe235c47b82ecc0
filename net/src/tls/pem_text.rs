//! Repairs the layout of PEM text that editors, shells and export tools have changed.

const DASHES: &str = "-----";

/// A PEM block. `body` is the text between its BEGIN and END markers.
pub(super) struct Block {
    pub(super) label: String,
    body: String,
}

impl Block {
    pub(super) fn is_encrypted(&self) -> bool {
        self.label.contains("ENCRYPTED") || self.body.contains("4,ENCRYPTED")
    }

    /// The block in the strict format, under the given label.
    pub(super) fn to_pem(&self, label: &str) -> Vec<u8> {
        let body: String = self.body.split_whitespace().collect();
        format!("-----BEGIN {label}-----\n{body}\n-----END {label}-----\n").into_bytes()
    }
}

/// Finds the blocks, ignoring line breaks, indentation, `#` comments and surrounding text. Returns
/// `None` if a block is truncated.
pub(super) fn blocks(bytes: &[u8]) -> Option<Vec<Block>> {
    // PEM is ASCII, and a chain is often concatenated from files in different encodings, which no
    // decoder reads. Dropping all other bytes reads each of them.
    let ascii = bytes.iter().copied().filter(|byte| matches!(byte, 1..=127));
    let text: String = ascii.map(char::from).collect();
    let lines = text.split(['\r', '\n']).filter(|line| !line.trim_start().starts_with('#'));
    // JSON strings and environment files escape line breaks.
    let text = lines.collect::<Vec<_>>().join("\n").replace("\\n", "\n").replace("\\r", "\n");
    let block = |text: &str| {
        let (label, rest) = text.split_once(DASHES)?;
        let (body, end) = rest.split_once("-----END ")?;
        end.starts_with(label).then(|| Block { label: label.to_owned(), body: body.to_owned() })
    };
    text.split("-----BEGIN ").skip(1).map(block).collect()
}
