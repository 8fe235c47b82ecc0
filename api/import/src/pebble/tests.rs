#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests")]

use proptest::{collection::vec, prelude::*};

use super::*;
use crate::directory::tests::{Fixture, flip};

type Entries = BTreeMap<Vec<u8>, Vec<u8>>;

fn entries(db: &Db, span: Span) -> Entries {
    let (mut scan, mut found) = (Scan::new(db, span), Entries::new());
    while let Some((key, value)) = scan.entry() {
        assert!(found.last_key_value().is_none_or(|(last, _)| **last < *key));
        found.insert(key.into(), value.into());
        scan.advance();
    }
    found
}

#[test]
fn corrupt_block_of_a_two_level_table_loses_only_its_keys() {
    let fixture = Fixture::new("single");
    let dir = fixture.path("1/db/wukongimdb/shard001");
    let db = Db::open(&dir).unwrap();
    let table = db.tables.iter().find(|table| table.index_levels == 2).unwrap();
    let all = entries(&db, Span::all());
    assert_eq!(all.values().filter(|value| value.len() == 30_000).count(), 901);
    for (key, value) in all.iter().step_by(211) {
        assert_eq!(entries(&db, Span::prefixes(key, key)).get(key), Some(value));
    }
    assert!(db.is_intact(&Span::all()));

    flip(&table.path, 500_000);
    let rest = entries(&db, Span::all());
    let is_suspect = |key: &Vec<u8>| !db.is_intact(&Span::prefixes(key, key));
    assert!(rest.len() < all.len());
    assert!(all.keys().all(|key| rest.get(key) == all.get(key) || is_suspect(key)));
    assert!(all.keys().filter(|key| is_suspect(key)).count() < 50);
}

#[test]
fn torn_log_is_a_crash_but_a_gap_is_corruption() {
    let log =
        fs::read(Fixture::new("cluster").path("3-old/db/wukongimdb/shard000/000002.log")).unwrap();
    let read = |file: &[u8], number| {
        let mut count = 0;
        let visit = |_: &[u8]| {
            count += 1;
            Some(())
        };
        (records::read(file, Some(number), visit), count)
    };
    let (is_intact, count) = read(&log, 2);
    assert!(is_intact);
    assert_eq!(read(&log[..log.len() - 20], 2), (true, count - 1));
    // A recycled file.
    assert_eq!(read(&log, 9), (true, 0));
    for at in [0, 4, 6, 8, 32_700, 32_768, 40_000] {
        let mut corrupt = log.clone();
        corrupt[at] ^= 0x40;
        assert_eq!(read(&corrupt, 2), (false, count - 1), "{at}");
    }
}

proptest! {
    #[test]
    fn newest_write_or_deletion_wins(writes in vec((0..3_usize, 0..12_u8, 0..12_u8), 0..40), from in 0..12_u8) {
        let (mut memtable, mut model) = (Memtable::default(), Entries::new());
        for (sequence, (kind, key, other)) in (1_u64..).zip(writes) {
            let write = [[0, 1, 15][kind], 1, key, 1, other];
            memtable.apply(&[&sequence.to_le_bytes()[..], &[1, 0, 0, 0], &write].concat()).unwrap();
            match kind {
                0 => _ = model.remove(&[key][..]),
                1 => _ = model.insert(vec![key], vec![other]),
                _ => model.retain(|it, _| !(key..other).contains(&it[0])),
            }
        }
        let db = Db { memtable: memtable.blocks(), tombstones: Tombstones::new(memtable.tombstones), ..Db::default() };
        prop_assert_eq!(entries(&db, Span::prefixes(&[from], &[])), model.split_off(&[from][..]));
    }

    #[test]
    fn parsers_return_no_more_than_their_input(bytes in vec(prop_oneof![0..4_u8, any::<u8>()], 0..80)) {
        let (mut manifest, mut block) = (Manifest::default(), block::Block::new(bytes.clone().into()));
        manifest.apply(&bytes);
        prop_assert!(manifest.tables.len() <= bytes.len() / 24);
        while block.advance() == Some(true) {
            prop_assert!(block.stored_key.len() + block.value().len() < bytes.len());
        }
        let mut memtable = Memtable::default();
        memtable.apply(&bytes);
        prop_assert!(memtable.tombstones.len() <= bytes.len() / 3);
    }
}
