//! Changes and trims of a manifest, and its encoding.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;
use varve_archive::{
    ArchivedLog, FILES_MAX, FileEntry, FileName, Manifest, ManifestChange, Place, upload_of_key,
};
use varve_types::{Index, Offset, Timestamp};

/// Replaces a range with one file.
fn change(version: u64, start: u64, end: u64) -> ManifestChange {
    let start = Offset::new(start);
    let end = Offset::new(end);
    let file = FileEntry {
        name: FileName([version as u8; 32]),
        size_bytes: 100,
        place: [Place::Local, Place::Remote { upload: version }, Place::Backup][version as usize % 3],
        start,
        end,
        version,
        record_count: 1,
        first_append_time: Timestamp::new(2),
        last_append_time: Timestamp::new(3),
        max_create_time: Timestamp::new(-1),
        oldest_deletion: version.is_multiple_of(2).then_some(Timestamp::new(0)),
    };
    ManifestChange { version, membership: Index::new(7), start, end, clean_end: start, file: Some(file) }
}

fn encode(manifest: &Manifest) -> Bytes {
    let mut bytes = Vec::new();
    manifest.encode(&mut bytes);
    assert_eq!(bytes.len(), manifest.encoded_len());
    bytes.into()
}

/// Has the files 0..10 and 10..20.
fn two_files() -> Manifest {
    let mut manifest = Manifest::default();
    assert!(manifest.apply(&change(0, 0, 10)));
    assert!(manifest.apply(&change(1, 10, 20)));
    manifest
}

proptest! {
    #[test]
    fn changes_and_trims_match_a_model(steps in vec((0u8..8, 0u64..20, 1u64..6), 0..40)) {
        let mut manifest = Manifest::default();
        let mut files: Vec<FileEntry> = Vec::new();
        for (kind, start, len) in steps {
            let before = manifest.clone();
            let mut change = change(before.version(), start, start + len);
            let mut expected = (before.version(), before.end(), before.clean_end());
            if kind == 0 {
                manifest.trim(change.start);
                files.retain(|file| file.end > change.start);
            } else {
                change.file = change.file.filter(|_| kind > 1);
                prop_assert_eq!(&ManifestChange::decode(change.encode()).unwrap(), &change);
                let overlaps = |file: &FileEntry| file.start < change.end && change.start < file.end;
                let is_covered = |file: &FileEntry| change.start <= file.start && file.end <= change.end;
                let has_effect = files.iter().all(|file| is_covered(file) || !overlaps(file));
                prop_assert_eq!(manifest.apply(&change), has_effect);
                if has_effect {
                    files.retain(|file| !is_covered(file));
                    files.extend(change.file);
                    files.sort_by_key(|file| file.start);
                    expected = (expected.0 + 1, expected.1.max(change.end), expected.2.max(change.clean_end));
                }
            }
            prop_assert_eq!(manifest.files(), &files[..]);
            prop_assert_eq!((manifest.version(), manifest.end(), manifest.clean_end()), expected);
            prop_assert_eq!(manifest.size_bytes(), 100 * files.len() as u64);
            let later = files.iter().filter(|file| file.end > change.end);
            prop_assert!(manifest.files_from(change.end).iter().eq(later));
            prop_assert_eq!(&Manifest::decode(&mut encode(&manifest)).unwrap(), &manifest);
        }
    }
}

#[test]
fn stale_and_malformed_changes_have_no_effect() {
    let valid = change(2, 20, 30);
    for change in [
        change(1, 20, 30),
        change(3, 20, 30),
        change(2, 30, 30),
        change(2, 30, u64::MAX),
        ManifestChange { start: Offset::new(40), file: None, ..valid },
        ManifestChange { start: Offset::new(21), ..valid },
        ManifestChange { end: Offset::new(29), ..valid },
        ManifestChange { clean_end: Offset::new(31), ..valid },
    ] {
        let mut manifest = two_files();
        assert!(!manifest.apply(&change), "{change:?}");
        assert_eq!(manifest, two_files());
    }
    assert!(two_files().apply(&valid));
}

#[test]
fn an_empty_change_only_raises_the_version() {
    let mut manifest = two_files();
    assert!(manifest.apply(&ManifestChange::decode(ManifestChange::empty(2).encode()).unwrap()));
    assert_eq!(manifest.version(), 3);
    assert_eq!(encode(&manifest)[8..], encode(&two_files())[8..]);
}

#[test]
fn a_full_manifest_accepts_replacements_but_no_further_file() {
    let mut manifest = Manifest::default();
    let count = FILES_MAX as u64;
    assert!((0..count).all(|number| manifest.apply(&change(number, number, number + 1))));
    assert_eq!(Manifest::decode(&mut encode(&manifest)).as_ref(), Some(&manifest));
    assert!(!manifest.apply(&change(count, count, count + 1)));
    assert!(manifest.apply(&change(count, count - 1, count + 1)));
}

#[test]
fn truncated_and_inconsistent_encodings_are_rejected() {
    let manifest = encode(&two_files());
    for len in 0..manifest.len() {
        assert_eq!(Manifest::decode(&mut manifest.slice(..len)), None, "{len} bytes");
    }
    // The end, the clean end, the number of files, the end of the first file, and the flag of its oldest deletion.
    for (position, byte) in [(8, 19), (16, 21), (27, 0xff), (28 + 48, 11), (28 + 48, 0), (28 + 96, 2)] {
        let mut changed = manifest.to_vec();
        changed[position] = byte;
        assert_eq!(Manifest::decode(&mut changed.into()), None, "byte {position}");
    }

    let change = change(0, 0, 10).encode();
    let without_file = change.len() - FileEntry::ENCODED_BYTES;
    for len in (0..change.len()).filter(|len| *len != without_file) {
        assert_eq!(ManifestChange::decode(change.slice(..len)), None, "{len} bytes");
    }
    assert_eq!(ManifestChange::decode([&change[..], &[0]].concat().into()), None);
}

fn file(version: u64, start: u64, end: u64) -> FileEntry {
    change(version, start, end).file.unwrap()
}

fn archived(log_start: u64, end: u64, files: &[FileEntry]) -> Option<ArchivedLog> {
    ArchivedLog::new(Offset::new(log_start), Offset::new(end), Offset::MAX, files.to_vec())
}

#[test]
fn keys_of_backups_and_of_uploads_are_told_apart() {
    let backup = FileEntry { place: Place::Backup, ..file(0xab, 0, 1) };
    let remote = FileEntry { place: Place::Remote { upload: 0x1f }, ..backup };
    let name = "ab".repeat(32);
    assert_eq!(backup.object_key(), format!("files/{name}"));
    assert_eq!(remote.object_key(), format!("files/000000000000001f-{name}"));
    assert_eq!(upload_of_key(&backup.object_key()), None);
    assert_eq!(upload_of_key(&remote.object_key()), Some(0x1f));
    for key in [backup.object_key(), remote.object_key()] {
        for other in [key.replace("ab", "AB"), key.replace("ab", "é"), format!("{key}0"), format!("a/{key}")]
        {
            assert_eq!(upload_of_key(&other), None, "{other}");
        }
    }
}

#[test]
fn an_archived_log_has_ordered_files_within_its_offsets() {
    let files = [file(0, 0, 10), file(1, 10, 20), file(2, 25, 30)];
    assert_eq!(archived(0, 29, &files), None);
    assert_eq!(archived(31, 30, &files), None);
    assert_eq!(archived(0, 30, &[files[1], files[0]]), None);
    let log = archived(12, 30, &files).unwrap();
    assert_eq!(log.files(), [files[1], files[2]].map(|file| FileEntry { version: 0, ..file }));
    assert_eq!(log.clean_end(), Offset::new(30));

    let bytes = log.encode();
    assert!((0..bytes.len()).all(|len| ArchivedLog::decode(bytes.slice(..len)).is_none()));
    assert_eq!(ArchivedLog::decode([&bytes[..], b"x"].concat().into()), None);
    assert_eq!(ArchivedLog::decode(bytes), Some(log));
}

#[test]
fn a_cut_clips_the_last_file() {
    let first = file(0, 10, 20);
    let log = archived(12, 30, &[first, file(0, 20, 30)]).unwrap();
    let cut = |end, time| Some(log.cut(Offset::new(end), Timestamp::new(time)));
    let clipped = FileEntry { end: Offset::new(15), last_append_time: Timestamp::new(2), ..first };
    assert_eq!(cut(15, 2), archived(12, 15, &[clipped]));
    assert_eq!(cut(20, 9), archived(12, 20, &[first]));
    assert_eq!(cut(0, 0), archived(12, 12, &[]));
    assert_eq!(cut(99, 9).as_ref(), Some(&log));
}
