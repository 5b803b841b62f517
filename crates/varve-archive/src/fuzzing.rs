//! Functions for the fuzz target: the decoders of files, manifests and their changes. Files are also decoded with
//! corrected checksums, which a fuzzer cannot guess.

use std::sync::Arc;

use bytes::Bytes;
use varve_types::{Offset, Timestamp};

use crate::format::{CHECKSUM_BYTES, Header, Trailer, frame_len, write_checksum};
use crate::{ArchivedLog, FileEntry, FileName, FileReader, Manifest, ManifestChange, Place};

/// Opens `data` as an archive file, reads all its batches, and searches it in every way.
///
/// # Panics
/// If a result is outside the requested range, or outside that of the file.
pub fn file(data: &[u8]) {
    let Some(Ok(header)) = data.first_chunk().map(Header::decode) else { return };
    let trailer = Trailer::decode(&data[data.len() - Trailer::BYTES + CHECKSUM_BYTES..]);
    let entry = FileEntry {
        name: FileName([0; 32]),
        size_bytes: data.len() as u64,
        start: header.start,
        end: trailer.end,
        place: Place::Local,
        version: 0,
        record_count: 0,
        first_append_time: Timestamp::default(),
        last_append_time: Timestamp::default(),
        max_create_time: Timestamp::default(),
        oldest_deletion: None,
    };
    let third = entry.end.get().saturating_sub(entry.start.get()) / 3;
    let part = FileEntry {
        start: Offset::new(entry.start.get() + third),
        end: Offset::new(entry.end.get() - third),
        ..entry
    };
    for bytes in [data.to_vec(), with_correct_checksums(data, &trailer)].map(Bytes::from) {
        for entry in [entry, part] {
            if let Ok(reader) = FileReader::open(Arc::new(bytes.clone()), &entry) {
                search(&reader, &entry);
            }
        }
    }
}

/// Decodes `data` as a change, as an archived log, and as a manifest followed by a change, which is then applied.
///
/// # Panics
/// If a decoder accepts bytes that encode differently, or if a change results in an invalid manifest.
pub fn manifest(data: &[u8]) {
    let mut rest = Bytes::copy_from_slice(data);
    if let Some(change) = ManifestChange::decode(rest.clone()) {
        assert_eq!(change.encode(), data);
    }
    if let Some(log) = ArchivedLog::decode(rest.clone()) {
        assert_eq!(log.encode(), data);
        let cut = log.cut(Offset::new(log.end().get() / 2), Timestamp::default());
        assert_eq!(ArchivedLog::decode(cut.encode()), Some(cut));
    }
    let Some(mut manifest) = Manifest::decode(&mut rest) else { return };
    assert_eq!(encode(&manifest), data[..manifest.encoded_len()]);
    if let Some(change) = ManifestChange::decode(rest) {
        manifest.apply(&change);
        assert_eq!(Manifest::decode(&mut encode(&manifest)), Some(manifest));
    }
}

fn encode(manifest: &Manifest) -> Bytes {
    let mut bytes = Vec::new();
    manifest.encode(&mut bytes);
    bytes.into()
}

fn search(reader: &FileReader, entry: &FileEntry) {
    let mut from = entry.start;
    while let Ok(frames) = reader.read_for_compaction(from, 4096)
        && let Some((last, _)) = frames.last()
    {
        assert!((from..entry.end).contains(&last.batch.last_offset()));
        from = Offset::new(last.batch.last_offset().get() + 1);
    }
    let from = entry.start;
    let time = Timestamp::new(1);
    let found = [
        reader.offset_at_time(time, from).ok().flatten(),
        reader.offset_at_create_time(time, from).ok().flatten().map(|record| record.offset),
        reader.max_create_time(from).ok().flatten().map(|record| record.offset),
    ];
    assert!(found.iter().flatten().all(|offset| (from..entry.end).contains(offset)));
    assert!(reader.end_at(time).ok().flatten().is_none_or(|end| from < end && end <= entry.end));
    drop(reader.read(from, Offset::MAX, 0));
    drop(reader.batches_with_key(b"key"));
    drop(reader.key_hashes(drop));
}

fn with_correct_checksums(data: &[u8], trailer: &Trailer) -> Vec<u8> {
    let mut bytes = data.to_vec();
    let Some(frames_end) = (data.len() as u64).checked_sub(trailer.footer_bytes()) else { return bytes };
    let mut correct = |position: u64, len: usize| {
        write_checksum(&mut bytes[position as usize..][..len], position);
    };
    let mut position = Header::BYTES;
    while let Some(len) = data.get(position..frames_end as usize).and_then(frame_len) {
        correct(position as u64, len);
        position += len;
    }
    for (distance, len) in (0..trailer.page_count()).map(|page| trailer.page(page)) {
        correct(frames_end + distance, len);
    }
    correct(frames_end + trailer.key_index_bytes(), trailer.sparse_index_bytes() as usize);
    correct((data.len() - Trailer::BYTES) as u64, Trailer::BYTES);
    bytes
}
