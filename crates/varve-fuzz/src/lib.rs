//! Fuzz targets: functions that decode untrusted bytes of a client, a peer or a disk.
//!
//! For any input, a target must not panic, hang or use much memory. The tests replay the files in `seeds/` with random
//! changes. `fuzz/` in the root directory searches for other inputs with libFuzzer.

mod kafka;

use bytes::Bytes;
use varve_authz::{Action, Model, Object, Policy};
use varve_controller::{Command, Metadata};
use varve_env::telemetry::TraceContext;
use varve_tls::cert::{NodeUri, node_of, subject_of};
use varve_types::{Batch, Limits};

pub use kafka::kafka_messages;
pub use varve_gossip::fuzzing::gossip_messages;
pub use varve_net::fuzzing::first_bytes;
pub use varve_replica::fuzzing::committed_entries;

/// A fuzz target.
pub type Target = fn(&[u8]);

/// All targets, by the names of their directories in `seeds/`.
pub const TARGETS: [(&str, Target); 12] = [
    ("archive_files", archive_files),
    ("certificate_names", certificate_names),
    ("committed_entries", committed_entries),
    ("data_files", data_files),
    ("first_bytes", first_bytes),
    ("gossip_messages", gossip_messages),
    ("kafka_messages", kafka_messages),
    ("metadata_commands", metadata_commands),
    ("peer_messages", peer_messages),
    ("policies", policies),
    ("record_batches", record_batches),
    ("trace_contexts", trace_contexts),
];

/// Limits of record batches. The sizes are small, so that each input is fast. The high ratio lets compressed inputs
/// reach the decoder of records.
const BATCH_LIMITS: Limits = Limits {
    batch_bytes_max: 64 * 1024,
    records_max: 10_000,
    record_bytes_max: 16 * 1024,
    decompressed_bytes_max: 1024 * 1024,
    ratio_max: 1_000,
    ratio_exempt_bytes: 64 * 1024,
    requires_key: false,
};

/// Maximum bytes of a policy. Each rule takes some microseconds, so larger inputs would be slow.
const POLICY_BYTES_MAX: usize = 4096;

/// Maximum number of commands in one input of [`metadata_commands`].
const COMMANDS_MAX: usize = 64;

/// Decodes and searches an archive file, and decodes and applies manifests, their changes and archived logs.
pub fn archive_files(data: &[u8]) {
    varve_archive::fuzzing::file(data);
    varve_archive::fuzzing::manifest(data);
}

/// Decodes, validates, reads and compacts record batches, with and without verifying their checksums.
///
/// # Panics
/// If a valid batch has an invalid record, or if its records do not match its header.
pub fn record_batches(data: &[u8]) {
    let mut bytes = Bytes::copy_from_slice(data);
    // Does not verify the checksum, which a fuzzer cannot guess.
    if let Ok(batch) = Batch::from_trusted(bytes.clone()) {
        read_batch(&batch);
    }
    while let Ok(Some(batch)) = Batch::split_first(&mut bytes) {
        read_batch(&batch);
    }
}

fn read_batch(batch: &Batch) {
    let valid = batch.validate(&BATCH_LIMITS).is_ok();
    let Ok(records) = batch.records(&BATCH_LIMITS) else {
        assert!(!valid, "a valid batch cannot be decompressed");
        return;
    };
    let mut offsets = Vec::new();
    for record in records.into_owned() {
        match record {
            Ok(record) => offsets.push(record.offset),
            Err(error) => return assert!(!valid, "a valid batch has an invalid record: {error}"),
        }
    }
    assert_eq!(offsets.len(), batch.record_count() as usize);
    assert!(offsets.is_sorted_by(|a, b| a < b));
    assert!(offsets.iter().all(|offset| (batch.base_offset()..=batch.last_offset()).contains(offset)));

    let compacted = batch.retain(&BATCH_LIMITS, |record| record.offset != offsets[0]);
    if let Some(compacted) = compacted.expect("readable records can be compacted") {
        let records = compacted.records(&BATCH_LIMITS).expect("a compacted batch can be decompressed");
        let remaining = records.iter().map(|record| record.expect("its records are well-formed").offset);
        assert!(remaining.eq(offsets[1..].iter().copied()));
    }
}

/// Extracts the subject and the node of a certificate.
///
/// # Panics
/// If the subject of a node does not parse as the same node.
pub fn certificate_names(data: &[u8]) {
    if let Ok(Some(node)) = node_of(data) {
        let subject = subject_of(data).expect("a certificate of a node has a subject");
        assert_eq!(subject.as_str().parse::<NodeUri>().as_ref(), Ok(&node));
    }
    if let Ok(subject) = subject_of(data) {
        assert!(!subject.as_str().is_empty() && !subject.as_str().contains('\0'));
    }
}

/// Decodes damaged files of a data directory: frames, checkpoints, indexes and segment headers.
pub fn data_files(data: &[u8]) {
    varve_storage::fuzzing::frames(data);
    varve_storage::fuzzing::checkpoints(data);
}

/// Applies commands of the controller's log, one on each line. Every node applies them, so a panic here would stop all
/// nodes.
///
/// # Panics
/// If the resulting metadata change when they are stored.
pub fn metadata_commands(data: &[u8]) {
    let mut metadata = Metadata::default();
    for line in data.split(|byte| *byte == b'\n').take(COMMANDS_MAX) {
        if let Ok(command) = Command::decode(line) {
            drop(metadata.apply(&command));
        }
    }
    let again = Metadata::decode(&metadata.encode()).expect("encoded metadata can be decoded");
    assert_eq!(again, metadata);
}

/// Decodes the bytes of a connection between nodes: greetings, frames, requests, responses and snapshots.
pub fn peer_messages(data: &[u8]) {
    varve_net::fuzzing::peer_frames(data);
    varve_replica::fuzzing::peer_messages(data);
}

/// Parses a model and the rules of a policy, separated by a line `---`, and makes decisions with the result.
///
/// # Panics
/// If the policy allows an action without a rule.
pub fn policies(data: &[u8]) {
    let Ok(text) = std::str::from_utf8(&data[..data.len().min(POLICY_BYTES_MAX)]) else { return };
    let (model, rules) = match text.split_once("\n---\n") {
        Some((model, rules)) => (Model::parse("model.conf", model), rules),
        None => (Ok(Model::default()), text),
    };
    let Ok(policy) = model.and_then(|model| Policy::parse(model, "policy.csv", rules)) else { return };
    for rule in policy.rules() {
        for topic in [rule.object.as_str(), "a"] {
            let action = rule.action.unwrap_or(Action::Describe);
            let decision = policy.decide(&rule.subject, Object::Topic(topic), action);
            assert!(
                !decision.allowed || decision.rule().is_some(),
                "the policy allows an action without a rule"
            );
        }
        let _ = policy.rules_about(&rule.subject);
    }
}

/// Parses the trace context of a request or a record.
///
/// # Panics
/// If a valid context changes when it is encoded and parsed again.
pub fn trace_contexts(data: &[u8]) {
    if let Some(context) = TraceContext::parse(data) {
        assert_eq!(TraceContext::parse(context.to_traceparent().as_bytes()), Some(context));
        assert_eq!(TraceContext::from_wire(context.to_wire()), Some(context));
    }
}
