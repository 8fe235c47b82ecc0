//! The entry point of the fuzz target `wukongim`.

use std::{fs, path::Path};

use crate::{
    directory::{Directories, nodes::DB_DIRS},
    parallel::Workers,
    progress::Progress,
    source::Source as _,
};

/// Reads a node whose two databases each have these bytes as their manifest, log and table. The
/// first byte selects the files. `dir` is scratch space.
pub fn read_node(dir: &Path, data: &[u8]) -> anyhow::Result<()> {
    let Some((selected, data)) = data.split_first() else { return Ok(()) };
    crate::directory::commands::decode(data);
    for db in DB_DIRS.map(|name| dir.join(name).join("shard000")) {
        fs::create_dir_all(&db)?;
        for (bit, name) in [(1, "MANIFEST-000001"), (2, "000005.log"), (4, "000004.sst")] {
            fs::write(db.join(name), if selected & bit == 0 { &[] } else { data })?;
        }
    }
    let workers = Workers { count: 1, progress: Progress { is_brief: true, log: None } };
    let mut source = Directories::open(&[dir.to_owned()], &workers)?;
    let state = source.read(&workers)?;
    for (channel, last_seq) in &state.snapshot.last_seqs {
        source.messages(channel, *last_seq, 10)?;
    }
    for (channel, number) in state.changed_streams {
        source.substreams(&channel, &crate::model::Message::placeholder(number))?;
    }
    Ok(())
}
