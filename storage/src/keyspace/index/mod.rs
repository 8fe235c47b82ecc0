//! Row formats of the secondary indexes: channels, message lookup, creation time and the prefix
//! Bloom filter.

pub(crate) mod channel_index;
pub(crate) mod creation_time;
pub(crate) mod lookup;
pub(crate) mod prefix_filter;
