//! The entry point of the fuzz target.

use crate::{
    cut::{Cut, Dependencies},
    entries,
    loss::Loss,
    manifest::{self, Document, Manifest, Run},
    pending::{Heartbeat, Pending},
    records,
    segment::Block,
};

/// Runs all decoders on `data`, and checks that what they accept encodes to the same bytes.
pub fn decode(data: &[u8]) {
    drop(crate::parse_time(&String::from_utf8_lossy(data)));
    let mut encoded = Vec::new();
    for record in records(data).flatten() {
        record.encode(&mut encoded);
        drop(Block::decode(record, 3));
    }
    assert!(data.starts_with(&encoded));

    encoded.clear();
    let mut dependencies = Dependencies::default();
    for (group, entry) in (0..3).cycle().zip(entries(data).flatten()) {
        entry.encode(&mut encoded);
        dependencies.add(group, &entry);
    }
    assert!(data.starts_with(&encoded));
    let cut = Cut(vec![2; 3]);
    assert!(dependencies.round_up(cut.clone()).contains(&cut));
    assert!(cut.contains(&dependencies.round_down(cut.clone())));

    decode_document::<Manifest>(data);
    decode_document::<Run>(data);
    decode_document::<Pending>(data);
    decode_document::<Loss>(data);
    drop(manifest::decode::<Heartbeat>("", data));
}

fn decode_document<T: Document>(data: &[u8]) {
    drop(manifest::decode::<T>("", data).map(|document| document.is_valid()));
}
