//! Short runs of two fuzz targets (fuzz/README.md) on random input: entry decoding, and a node
//! under arbitrary event orders.
#![expect(clippy::indexing_slicing, clippy::expect_used, clippy::panic, reason = "tests")]

mod commands;
mod entry;
mod input;
mod node;
mod values;

use proptest::{collection::vec, prelude::*};

proptest! {
    #[test]
    fn an_entry_is_read_as_it_was_written_or_not_at_all(data in vec(any::<u8>(), 0..400)) {
        entry::play(&data);
    }

    #[test]
    fn a_node_holds_its_promises_in_any_order_of_events(data in vec(any::<u8>(), 0..2_000)) {
        node::play(&data);
    }
}
