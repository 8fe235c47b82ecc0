//! Code that parses fjall's private file formats, calls lsm-tree directly or relies on undocumented
//! behaviour. Both crates are pinned to exact versions in `Cargo.toml`.
//!
//! # Upgrade checklist
//!
//! Upgrade fjall and lsm-tree together, and check each assumption against their source:
//!
//! 1. `journal::batch`: the batch layout, tags, checksum and magic.
//! 2. `journal::check`: journals are named `<n>.jnl` and padded with zeros.
//! 3. `journal::replay`: `supervisor.seqno`, persisted seqnos and table ingestion.
//! 4. `manifest`, `catalog`: `version`, `current`, and the names and options in keyspace 0.
//! 5. `data_files`: the manifest's sections and whole-file checksums.
//! 6. `table`, `blob`, `group_sizes`: block headers, data blocks first, key ranges, blob pointers, LZ4.
//! 7. `offline_reader`: the version marker, value types and merge order.
//! 8. `engine_log`: log targets, the worker thread's name, errors logged under the mutex.
//! 9. `l0_compaction`: `PullDown`, `Leveled`'s four-table trigger and the flush lock.
//! 10. `flush_scheduler`, `database`: memtable rotation, the worker deadlocks and the `lock` file.
//! 11. `raft_log`'s generations: when fjall deletes journals, and `clear` after a crash.
//! 12. `rewrite`: the fields of `SuperVersion`, `clear`, `register_tables`, `MoveDown`, when versions
//!     and dead blob files are released, what starts a compaction, and which blocks the cache rejects.
//! 13. `journal::retire`: the size at which journals rotate.
//! 14. `detached`: an iterator owns its version, whose files are deleted only when it is dropped.
//! 15. `database::delete_keyspace`, `rewrite::swap`: which files enter and leave the descriptor cache.
//! 16. `database::clear_keyspace`: `drop_range` waits for compactions, and deletes files.
//! 17. `catalog`: fjall never releases its rows or tables, but reads only the latest version.
//!
//! Also check whether these defects of fjall and lsm-tree 3.1.14 remain. They have not been
//! reported upstream.
//!
//! | Reproduction | Result of `open` | Workaround |
//! |---|---|---|
//! | Sync three batches, then flip a bit in a tag or length | `JournalReader::next` assumes a torn tail, truncates the journal and succeeds; or `journal/entry.rs` panics | `journal::check` |
//! | Flip a bit in a batch's seqno | Succeeds: no checksum covers it | `journal::check` |
//! | Flush a keyspace, then delete its `current` | Deletes the keyspace's tables and succeeds | `manifest` |
//! | Flip a bit in a manifest | Succeeds or panics: the checksum in `current` is not compared | `manifest` |
//!
//! Then run this crate's tests, a long torture run, the node's disk and repair tests and the
//! `stored` fuzz target. If a file format changed, raise `FORMAT_VERSION`, add a fixture and keep
//! reading the old format.

pub(crate) mod blob;
pub(crate) mod catalog;
pub(crate) mod data_files;
pub(crate) mod database;
pub(crate) mod detached;
pub(crate) mod engine_log;
pub(crate) mod flush_scheduler;
pub(crate) mod group_sizes;
pub(crate) mod journal;
pub(crate) mod l0_compaction;
pub(crate) mod manifest;
pub(crate) mod offline_reader;
pub(crate) mod rewrite;
mod table;
