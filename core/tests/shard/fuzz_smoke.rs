//! Short runs of two fuzz targets (fuzz/README.md) on random input: entry decoding, and a node
//! under arbitrary event orders.

use jindou_model::fuzz::{entry, node};
use proptest::{collection::vec, prelude::*};

proptest! {
    #[test]
    fn entry_round_trips_or_is_rejected(data in vec(any::<u8>(), 0..400)) {
        entry::run(&data);
    }

    #[test]
    fn node_invariants_hold_in_any_event_order(data in vec(any::<u8>(), 0..2_000)) {
        node::run(&data);
    }
}
