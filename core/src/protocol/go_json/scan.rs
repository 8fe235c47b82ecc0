//! Validates a JSON value and finds its end.

use super::SyntaxError;

/// Go's nesting limit for arrays and objects.
const DEPTH_MAX: usize = 10_000;

/// The element limit for arrays of numbers, which may encode bytes and are cheap to scan.
const NUMBER_COUNT_MAX: usize = 1 << 20;

/// An enclosing object or array, with its element count so far.
#[derive(Clone, Copy, Debug)]
enum Container {
    Object(usize),
    Array(usize),
}

/// Returns the first JSON value without surrounding whitespace, ignoring trailing input. Stops at
/// an array or object with more than `count_max` elements.
///
/// # Errors
/// The first syntax error.
pub fn first_value(bytes: &[u8], count_max: usize) -> Result<&[u8], SyntaxError> {
    let mut scanner = Scanner::new(bytes, count_max)?;
    scanner.advance(usize::MAX)?;
    scanner.text()
}

/// Finds the end of the first value incrementally.
#[derive(Debug)]
pub struct Scanner<'a> {
    bytes: &'a [u8],
    /// Where the value begins.
    start: usize,
    offset: usize,
    count_max: usize,
    open: Vec<Container>,
}

impl<'a> Scanner<'a> {
    /// Creates a scanner positioned at the first value.
    ///
    /// # Errors
    /// The input contains no value.
    pub fn new(bytes: &'a [u8], count_max: usize) -> Result<Self, SyntaxError> {
        let mut scanner = Self { bytes, start: 0, offset: 0, count_max, open: Vec::new() };
        scanner.skip_whitespace();
        scanner.start = scanner.offset;
        if scanner.start == bytes.len() { Err(SyntaxError::Empty) } else { Ok(scanner) }
    }

    /// The value, once scanning is complete.
    ///
    /// # Errors
    /// The input is truncated.
    pub fn text(&self) -> Result<&'a [u8], SyntaxError> {
        self.bytes.get(self.start..self.offset).ok_or(SyntaxError::Truncated)
    }
}

impl Scanner<'_> {
    /// Scans about `size` more bytes and returns whether the value is complete.
    ///
    /// # Errors
    /// The first syntax error.
    pub fn advance(&mut self, size: usize) -> Result<bool, SyntaxError> {
        let until = self.offset.saturating_add(size);
        let mut open = std::mem::take(&mut self.open);
        let has_ended = self.value(&mut open, until)?;
        self.open = open;
        Ok(has_ended)
    }

    fn peek(&self) -> Result<u8, SyntaxError> {
        self.bytes.get(self.offset).copied().ok_or(SyntaxError::Truncated)
    }

    fn next(&mut self) -> Result<u8, SyntaxError> {
        let byte = self.peek()?;
        self.offset += 1;
        Ok(byte)
    }

    fn skip_whitespace(&mut self) {
        while matches!(self.peek(), Ok(b' ' | b'\t' | b'\r' | b'\n')) {
            self.offset += 1;
        }
    }

    fn next_non_whitespace(&mut self) -> Result<u8, SyntaxError> {
        self.skip_whitespace();
        self.next()
    }

    /// Scans the elements that start before `until`. Returns whether the outermost value is
    /// complete.
    fn value(&mut self, open: &mut Vec<Container>, until: usize) -> Result<bool, SyntaxError> {
        while self.offset < until {
            let first = self.next_non_whitespace()?;
            let ended = match first {
                b'{' => {
                    enter(open, Container::Object(0), b'{')?;
                    self.skip_whitespace();
                    if self.peek()? == b'}' {
                        self.offset += 1;
                        open.pop();
                        true
                    } else {
                        self.key()?;
                        false
                    }
                }
                b'[' => {
                    enter(open, Container::Array(0), b'[')?;
                    self.skip_whitespace();
                    if self.peek()? == b']' {
                        self.offset += 1;
                        open.pop();
                        true
                    } else {
                        false
                    }
                }
                b'"' => self.string().map(|()| true)?,
                b't' => self.literal(LITERAL_TRUE).map(|()| true)?,
                b'f' => self.literal(LITERAL_FALSE).map(|()| true)?,
                b'n' => self.literal(LITERAL_NULL).map(|()| true)?,
                byte @ (b'-' | b'0'..=b'9') => self.number(byte).map(|()| true)?,
                byte => return Err(character(byte, "looking for beginning of value")),
            };
            let is_number = matches!(first, b'-' | b'0'..=b'9');
            if ended && self.after_value(open, is_number)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Consumes the delimiters after a value. Returns whether the outermost value is complete.
    fn after_value(
        &mut self,
        open: &mut Vec<Container>,
        is_number: bool,
    ) -> Result<bool, SyntaxError> {
        let mut max = match open.last() {
            Some(Container::Array(_)) if is_number => self.count_max.max(NUMBER_COUNT_MAX),
            _ => self.count_max,
        };
        loop {
            if let Some(Container::Object(count) | Container::Array(count)) = open.last_mut() {
                *count += 1;
                if *count > max {
                    return Err(SyntaxError::TooMany { max });
                }
            }
            max = self.count_max;
            match open.last() {
                None => return Ok(true),
                Some(Container::Object(_)) => match self.next_non_whitespace()? {
                    b',' => {
                        self.key()?;
                        return Ok(false);
                    }
                    b'}' => {}
                    byte => return Err(character(byte, "after object key:value pair")),
                },
                Some(Container::Array(_)) => match self.next_non_whitespace()? {
                    b',' => return Ok(false),
                    b']' => {}
                    byte => return Err(character(byte, "after array element")),
                },
            }
            open.pop();
        }
    }

    /// A member's name and the colon.
    fn key(&mut self) -> Result<(), SyntaxError> {
        match self.next_non_whitespace()? {
            b'"' => self.string()?,
            byte => {
                return Err(character(byte, "looking for beginning of object key string"));
            }
        }
        match self.next_non_whitespace()? {
            b':' => Ok(()),
            byte => Err(character(byte, "after object key")),
        }
    }

    /// The rest of a string whose quote was read.
    fn string(&mut self) -> Result<(), SyntaxError> {
        loop {
            self.skip_plain_characters();
            match self.next()? {
                b'"' => return Ok(()),
                b'\\' => match self.next()? {
                    b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't' => {}
                    b'u' => {
                        for _ in 0..4 {
                            let byte = self.next()?;
                            if !byte.is_ascii_hexdigit() {
                                return Err(character(byte, r"in \u hexadecimal character escape"));
                            }
                        }
                    }
                    byte => return Err(character(byte, "in string escape code")),
                },
                byte @ 0..=0x1f => return Err(character(byte, "in string literal")),
                _ => {}
            }
        }
    }

    /// Skips unescaped string characters, sixteen bytes at a time.
    fn skip_plain_characters(&mut self) {
        let is_special = |byte: u8| (byte < b' ') | (byte == b'"') | (byte == b'\\');
        let rest = self.bytes.get(self.offset..).unwrap_or_default();
        // A fold, unlike `any`, is compiled to vector instructions.
        let is_plain = |part: &&[u8; 16]| !part.iter().fold(false, |any, b| any | is_special(*b));
        let skipped = 16 * rest.as_chunks().0.iter().take_while(is_plain).count();
        let last = rest.iter().skip(skipped).take_while(|byte| !is_special(**byte));
        self.offset += skipped + last.count();
    }

    /// The rest of `true`, `false` or `null` whose first letter was read.
    fn literal(&mut self, rest: &[(u8, &'static str)]) -> Result<(), SyntaxError> {
        for (expected, place) in rest {
            let byte = self.next()?;
            if byte != *expected {
                return Err(character(byte, place));
            }
        }
        Ok(())
    }

    /// The rest of a number whose first byte was read.
    fn number(&mut self, first: u8) -> Result<(), SyntaxError> {
        let mut first = first;
        if first == b'-' {
            first = self.next()?;
            if !first.is_ascii_digit() {
                return Err(character(first, "in numeric literal"));
            }
        }
        if first != b'0' {
            self.digits();
        }
        if self.peek() == Ok(b'.') {
            self.offset += 1;
            self.at_least_one_digit("after decimal point in numeric literal")?;
        }
        if matches!(self.peek(), Ok(b'e' | b'E')) {
            self.offset += 1;
            if matches!(self.peek(), Ok(b'+' | b'-')) {
                self.offset += 1;
            }
            self.at_least_one_digit("in exponent of numeric literal")?;
        }
        Ok(())
    }

    fn at_least_one_digit(&mut self, place: &'static str) -> Result<(), SyntaxError> {
        let byte = self.next()?;
        if !byte.is_ascii_digit() {
            return Err(character(byte, place));
        }
        self.digits();
        Ok(())
    }

    fn digits(&mut self) {
        while matches!(self.peek(), Ok(b'0'..=b'9')) {
            self.offset += 1;
        }
    }
}

const LITERAL_TRUE: &[(u8, &str)] = &[
    (b'r', "in literal true (expecting 'r')"),
    (b'u', "in literal true (expecting 'u')"),
    (b'e', "in literal true (expecting 'e')"),
];
const LITERAL_FALSE: &[(u8, &str)] = &[
    (b'a', "in literal false (expecting 'a')"),
    (b'l', "in literal false (expecting 'l')"),
    (b's', "in literal false (expecting 's')"),
    (b'e', "in literal false (expecting 'e')"),
];
const LITERAL_NULL: &[(u8, &str)] = &[
    (b'u', "in literal null (expecting 'u')"),
    (b'l', "in literal null (expecting 'l')"),
    (b'l', "in literal null (expecting 'l')"),
];

fn character(byte: u8, place: &'static str) -> SyntaxError {
    SyntaxError::Character { byte, place }
}

fn enter(open: &mut Vec<Container>, container: Container, byte: u8) -> Result<(), SyntaxError> {
    if open.len() >= DEPTH_MAX {
        return Err(character(byte, "exceeded max depth"));
    }
    open.push(container);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_messages_match_go() {
        for (text, error) in [
            ("", "EOF"),
            (" \n", "EOF"),
            ("{", "unexpected EOF"),
            ("{\"", "unexpected EOF"),
            ("{\"uid\"", "unexpected EOF"),
            ("{\"uid\":", "unexpected EOF"),
            ("{\"uid\":\"a\"", "unexpected EOF"),
            ("[1", "unexpected EOF"),
            ("tru", "unexpected EOF"),
            ("-", "unexpected EOF"),
            ("1.", "unexpected EOF"),
            ("1e", "unexpected EOF"),
            ("{bad}", "invalid character 'b' looking for beginning of object key string"),
            ("{\"a\":1,}", "invalid character '}' looking for beginning of object key string"),
            ("{\"a\" 1}", "invalid character '1' after object key"),
            ("{\"a\":1 2}", "invalid character '2' after object key:value pair"),
            ("[1 2]", "invalid character '2' after array element"),
            ("[1,]", "invalid character ']' looking for beginning of value"),
            ("nonsense", "invalid character 'o' in literal null (expecting 'u')"),
            ("x", "invalid character 'x' looking for beginning of value"),
            ("'", r"invalid character '\'' looking for beginning of value"),
            ("\0", r"invalid character '\x00' looking for beginning of value"),
            ("\"\n\"", r"invalid character '\n' in string literal"),
            (r#""\x""#, "invalid character 'x' in string escape code"),
            (r#""\u12g4""#, r"invalid character 'g' in \u hexadecimal character escape"),
            ("-x", "invalid character 'x' in numeric literal"),
            ("1.x", "invalid character 'x' after decimal point in numeric literal"),
            (r#"{"method":}"#, "invalid character '}' looking for beginning of value"),
            (r#"{"a":01}"#, "invalid character '1' after object key:value pair"),
            (r#"{"a":trux}"#, "invalid character 'x' in literal true (expecting 'e')"),
            ("1ex", "invalid character 'x' in exponent of numeric literal"),
        ] {
            let result =
                first_value(text.as_bytes(), usize::MAX).map_err(|result| result.to_string());
            assert_eq!(result, Err(error.to_owned()), "{text:?}");
        }
        let valid: &[u8] = br#"{"a":[1,-2.5e+3,true,null,"x\u00e9\n",{}],"b":{"c":[]}}"#;
        assert_eq!(first_value(valid, usize::MAX), Ok(valid));
    }
}
