//! Builds archive files, and reads all that they contain.

use std::sync::Arc;

use bytes::Bytes;
use varve_archive::{FileEntry, FileReader, FileWriter, FormatError, StoredBatch};
use varve_types::{
    BatchBuilder, Compression, Limits, Offset, PartitionId, ProducerEpoch, ProducerId, Sequence, Term,
    Timestamp,
};

/// A batch, and when its deletions were first compacted.
pub(crate) type Frame = (StoredBatch, Option<Timestamp>);

/// An uncompressed batch with one record for each key. The record at offset n has the create time n.
pub(crate) fn batch(base_offset: u64, keys: &[impl AsRef<[u8]>], value: Option<&[u8]>) -> StoredBatch {
    let mut builder = BatchBuilder::new(Compression::None);
    builder.producer(ProducerId::new(9), ProducerEpoch::new(2), Sequence::new(0));
    for (offset, key) in (base_offset..).zip(keys) {
        builder.push(Timestamp::new(offset as i64), Some(key.as_ref()), value, &[]).unwrap();
    }
    let batch = builder.build().unwrap().with_base_offset(Offset::new(base_offset));
    StoredBatch { term: Term::new(3), append_time: Timestamp::new(1_000 + base_offset as i64), batch }
}

/// A dense batch, a compacted one, and deletions, with gaps between them. The fixtures contain them.
pub(crate) fn frames() -> Vec<Frame> {
    let mut compacted = batch(20, &["a", "key", "b", "c", "d"], Some(b"second"));
    let kept = compacted.batch.retain(&Limits::default(), |record| record.offset.get() % 2 == 1);
    compacted.batch = kept.unwrap().unwrap();
    vec![
        (batch(10, &["key", "e"], Some(b"first")), None),
        (compacted, None),
        (batch(30, &["f"], None), Some(Timestamp::new(2_000))),
    ]
}

/// The file with these frames. Its range is from the first batch to the last.
pub(crate) fn write(frames: &[Frame]) -> (Bytes, FileEntry) {
    let mut writer = FileWriter::new(PartitionId::new(1), 4, frames[0].0.batch.base_offset());
    let mut bytes = Vec::new();
    for (stored, compacted_at) in frames {
        let mut part = Vec::new();
        let bytes_max = writer.size_bytes_with(&stored.batch);
        writer.push(stored, *compacted_at, &mut part).unwrap();
        assert!(writer.size_bytes() <= bytes_max);
        bytes.extend(part);
    }
    let expected_bytes = writer.size_bytes();
    let entry = writer.finish(frames.last().unwrap().0.batch.last_offset().next(), &mut bytes).unwrap();
    assert_eq!((entry.size_bytes, bytes.len() as u64), (expected_bytes, expected_bytes));
    (bytes.into(), entry)
}

pub(crate) fn open(bytes: impl Into<Bytes>, entry: &FileEntry) -> Result<FileReader, FormatError> {
    FileReader::open(Arc::new(bytes.into()), entry)
}

pub(crate) fn read_all(reader: &FileReader) -> Result<Vec<Frame>, FormatError> {
    let mut frames: Vec<Frame> = Vec::new();
    loop {
        let from = frames.last().map_or(Offset::new(0), |(stored, _)| stored.batch.last_offset().next());
        match reader.read_for_compaction(from, 100_000)? {
            more if more.is_empty() => return Ok(frames),
            more => frames.extend(more),
        }
    }
}
