//! Rebuilds the webhook queues. Numbers must have no gaps, and only the end of the replay shows
//! which events are still pending, so they wait in an unlinked file.

use std::{
    collections::BTreeMap,
    fs::{self, File},
    io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write as _},
    path::Path,
};

use jindou_core::model::{
    id::{RaftGroupId, SlotLayout},
    row::Row,
    webhook_event::{WebhookQueueHead, WebhookRecord, WebhookRow},
};

use super::{Result, StateWriter};

/// The fields of a `user.onlinestatus` item. The first is the uid, which may contain the separator.
const STATUS_FIELD_COUNT: usize = 6;

pub(super) struct WebhookQueues {
    /// By old group.
    heads: BTreeMap<RaftGroupId, WebhookQueueHead>,
    spool: Option<BufWriter<File>>,
}

impl WebhookQueues {
    /// Without a directory, events are only counted.
    pub(super) fn new(directory: Option<&Path>) -> io::Result<Self> {
        let mut spool = None;
        if let Some(path) = directory.map(|directory| directory.join("webhooks")) {
            spool = Some(BufWriter::new(File::create_new(&path)?));
            fs::remove_file(path)?;
        }
        Ok(Self { heads: BTreeMap::new(), spool })
    }

    pub(super) fn set_head(&mut self, source: RaftGroupId, head: WebhookQueueHead) {
        self.heads.insert(source, head);
    }

    pub(super) fn add(&mut self, source: RaftGroupId, number: u64, row: &WebhookRow) -> Result<()> {
        let Some(spool) = &mut self.spool else { return Ok(()) };
        spool.write_all(&source.0.to_le_bytes())?;
        spool.write_all(&number.to_le_bytes())?;
        spool.write_all(&row.time_ms.to_le_bytes())?;
        spool.write_all(&(row.record.len() as u64).to_le_bytes())?;
        Ok(spool.write_all(&row.record)?)
    }

    /// Returns the number of events that were pending.
    pub(super) fn write(self, writer: &mut StateWriter) -> Result<u64> {
        let count = self.heads.values().map(WebhookQueueHead::count).fold(0, u64::saturating_add);
        let Some(spool) = self.spool else { return Ok(count) };
        let mut spool = BufReader::new(spool.into_inner().map_err(io::Error::from)?);
        spool.rewind()?;
        let mut new_heads = BTreeMap::<_, WebhookQueueHead>::new();
        while !spool.fill_buf()?.is_empty() {
            let source = RaftGroupId(u16::from_le_bytes(read_array(&mut spool)?));
            let number = u64::from_le_bytes(read_array(&mut spool)?);
            let time_ms = i64::from_le_bytes(read_array(&mut spool)?);
            let (size, mut record) = (u64::from_le_bytes(read_array(&mut spool)?), Vec::new());
            spool.by_ref().take(size).read_to_end(&mut record)?;
            if self.heads.get(&source).is_some_and(|head| number >= head.first)
                && let Some(raft_group) = owner(&record, writer.layout)
            {
                let head = new_heads.entry(raft_group).or_default();
                head.total += size + WebhookRow::OVERHEAD;
                let row = Some(WebhookRow { total: head.total, time_ms, record: record.into() });
                writer.push(raft_group, Row::Webhook { number: head.next, row })?;
                head.next += 1;
            }
        }
        for (raft_group, head) in new_heads {
            writer.push(raft_group, Row::WebhookQueueHead(head))?;
        }
        Ok(count)
    }
}

fn read_array<const N: usize>(from: &mut impl Read) -> io::Result<[u8; N]> {
    let mut bytes = [0; N];
    from.read_exact(&mut bytes).map(|()| bytes)
}

/// `None` for the placeholder of an event that a repair lost, which delivery would skip.
fn owner(record: &[u8], layout: SlotLayout) -> Option<RaftGroupId> {
    Some(match WebhookRecord::decode(record).ok()? {
        WebhookRecord::Stored { channel, .. } => layout.group_of(&channel.id),
        WebhookRecord::Changed(change) => layout.group_of(&change.channel.id),
        WebhookRecord::Status { item } => {
            layout.group_of(item.rsplitn(STATUS_FIELD_COUNT, '-').last()?)
        }
    })
}
