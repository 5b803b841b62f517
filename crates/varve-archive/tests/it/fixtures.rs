//! An archive file, a manifest, a change and an archived log of format version 1, which all later versions must open.
//!
//! The files under `tests/fixtures/v1` were written once and must not change. A change that cannot read them, or that
//! writes other bytes for the same content, requires a new format version. `VARVE_WRITE_FIXTURES=1` writes the files
//! that do not exist.

use std::fs;
use std::path::Path;

use bytes::Bytes;
use varve_archive::{ArchivedLog, FileEntry, Manifest, ManifestChange, Place};
use varve_types::{Index, Offset};

use crate::sample;

/// Reads a fixture, and checks that this version would write the same bytes.
fn fixture(name: &str, written: &[u8]) -> Bytes {
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/v1");
    let path = directory.join(name);
    if std::env::var_os("VARVE_WRITE_FIXTURES").is_some() && !path.exists() {
        fs::create_dir_all(directory).unwrap();
        fs::write(&path, written).unwrap();
    }
    let bytes = fs::read(path).unwrap();
    assert_eq!(bytes, written, "the encoding of the {name} has changed");
    bytes.into()
}

#[test]
fn files_of_version_1_open_and_are_still_written_the_same() {
    let (file, entry) = sample::write(&sample::frames());
    let change = ManifestChange {
        version: entry.version,
        membership: Index::new(2),
        start: Offset::new(5),
        end: entry.end,
        clean_end: Offset::new(25),
        file: Some(entry),
    };
    assert_eq!(ManifestChange::decode(fixture("change", &change.encode())).as_ref(), Some(&change));

    let mut manifest = Manifest::default();
    assert!((0..entry.version).all(|version| manifest.apply(&ManifestChange::empty(version))));
    assert!(manifest.apply(&change));
    let mut encoded = Vec::new();
    manifest.encode(&mut encoded);
    assert_eq!(Manifest::decode(&mut fixture("manifest", &encoded)), Some(manifest));

    let first = FileEntry { end: Offset::new(20), place: Place::Remote { upload: 6 }, ..entry };
    let second = FileEntry { start: first.end, place: Place::Backup, ..entry };
    let log = ArchivedLog::new(Offset::new(11), entry.end, first.end, vec![first, second]).unwrap();
    assert_eq!(ArchivedLog::decode(fixture("log", &log.encode())), Some(log));

    let reader = sample::open(fixture("file", &file), &entry).unwrap();
    assert_eq!(sample::read_all(&reader).unwrap(), sample::frames());
    assert_eq!(reader.batches_with_key(b"key").unwrap(), [Offset::new(10), Offset::new(20)]);
}
