//! The framing of records and entries, both on the wire and in objects
//! (docs/internals/backup-format.md#encodings).

/// The largest page that a source may return. With the records before it, it fits in one object.
pub const MAX_PAGE_BYTES: usize = 56 << 20;

/// A page that cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("malformed backup record")]
pub struct Malformed;

/// A logical row, or an operation on rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Record<'a> {
    pub key: &'a [u8],
    /// `None` is a deletion.
    pub value: Option<&'a [u8]>,
}

impl<'a> Record<'a> {
    /// Appends the record to a page.
    pub fn encode(&self, page: &mut Vec<u8>) {
        put_number(page, self.key.len() as u64);
        put_number(page, self.value.map_or(0, |value| value.len() as u64 + 1));
        page.extend_from_slice(self.key);
        page.extend_from_slice(self.value.unwrap_or_default());
    }

    pub(crate) fn decode(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (key_len, value_len) = (take_number(input)?, take_number(input)?.checked_sub(1));
        let key = take(input, key_len)?;
        Ok(Self { key, value: value_len.map(|len| take(input, len)).transpose()? })
    }
}

/// What an entry requires of another group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Dependency {
    /// The entry applies the outbox row that entry `index` of `source` created.
    Received { source: u16, index: u64 },
    /// The entry deletes its group's outbox row `index`, which `target` has applied.
    Confirmed { target: u16, index: u64 },
}

/// The effects of one applied Raft entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub index: u64,
    /// When it was proposed, in Unix ms; 0 if unknown.
    pub time_ms: u64,
    pub dependencies: Vec<Dependency>,
    /// Encoded records, in the order in which they apply.
    pub records: &'a [u8],
}

impl<'a> Entry<'a> {
    /// Appends the entry to a page.
    pub fn encode(&self, page: &mut Vec<u8>) {
        put_number(page, self.index);
        put_number(page, self.time_ms);
        put_number(page, self.dependencies.len() as u64);
        for dependency in &self.dependencies {
            let (kind, group, index) = match *dependency {
                Dependency::Received { source, index } => (0, source, index),
                Dependency::Confirmed { target, index } => (1, target, index),
            };
            put_number(page, kind);
            put_number(page, group.into());
            put_number(page, index);
        }
        put_number(page, self.records.len() as u64);
        page.extend_from_slice(self.records);
    }

    fn decode(input: &mut &'a [u8]) -> Result<Self, Malformed> {
        let (index, time_ms) = (take_number(input)?, take_number(input)?);
        let mut dependencies = Vec::new();
        for _ in 0..take_number(input)? {
            let kind = take_number(input)?;
            let group = u16::try_from(take_number(input)?).map_err(|_| Malformed)?;
            dependencies.push(match (kind, take_number(input)?) {
                (0, index) => Dependency::Received { source: group, index },
                (1, index) => Dependency::Confirmed { target: group, index },
                _ => return Err(Malformed),
            });
        }
        let len = take_number(input)?;
        let encoded = take(input, len)?;
        records(encoded).try_for_each(|record| record.map(|_| ()))?;
        Ok(Self { index, time_ms, dependencies, records: encoded })
    }
}

/// Decodes concatenated records. Ends after the first error.
pub fn records(page: &[u8]) -> impl Iterator<Item = Result<Record<'_>, Malformed>> {
    decode_all(page, Record::decode)
}

/// Decodes concatenated entries. Ends after the first error.
pub fn entries(page: &[u8]) -> impl Iterator<Item = Result<Entry<'_>, Malformed>> {
    decode_all(page, Entry::decode)
}

fn decode_all<'a, T>(
    mut input: &'a [u8],
    decode: impl Fn(&mut &'a [u8]) -> Result<T, Malformed>,
) -> impl Iterator<Item = Result<T, Malformed>> {
    std::iter::from_fn(move || {
        (!input.is_empty()).then(|| decode(&mut input).inspect_err(|_| input = &[]))
    })
}

fn take<'a>(input: &mut &'a [u8], len: u64) -> Result<&'a [u8], Malformed> {
    input.split_off(..usize::try_from(len).map_err(|_| Malformed)?).ok_or(Malformed)
}

/// Appends an unsigned LEB128 number.
fn put_number(page: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        page.push((number & 0x7f) as u8 | 0x80);
        number >>= 7;
    }
    page.push((number & 0x7f) as u8);
}

/// Accepts only the shortest encoding.
fn take_number(input: &mut &[u8]) -> Result<u64, Malformed> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *input.split_off_first().ok_or(Malformed)?;
        if (shift > 0 && byte == 0) || (shift == 63 && byte > 1) {
            break;
        }
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(number);
        }
    }
    Err(Malformed)
}
