//! Corrects batches that some Kafka clients encode wrongly.

use bytes::Bytes;

use crate::batch::check_record;
use crate::header::{NO_EPOCH, RawHeader, write_checksum};
use crate::{Batch, BatchBuilder, BatchError, HeaderRef, Limits, RecordFault, Timestamp};

impl Batch {
    /// Decodes and validates a batch of a Kafka client, and corrects what Kafka's own broker corrects:
    ///
    /// - A max timestamp that is not the greatest of the records'. Versions of sarama before 1.45.1 set it to -1, and
    ///   kafka-go to the timestamp of the last record.
    /// - Offset deltas that are not 0, 1, 2 and so on, as some old clients send them in compressed batches.
    /// - The partition leader epoch, for which librdkafka and others send 0. If the epoch of a record is older than the
    ///   leader's, some consumers (kafka-python) send `OffsetForLeaderEpoch` before they fetch the next one.
    ///
    /// # Errors
    /// As [`Batch::decode`] and [`Batch::validate`], for everything else.
    pub fn decode_and_repair(bytes: Bytes, limits: &Limits) -> Result<Self, BatchError> {
        let batch = Self::decode(bytes)?;
        match batch.check_contents(limits) {
            Ok(max_timestamp) => batch.with_corrected_header(max_timestamp),
            Err(error @ BatchError::Record { fault: RecordFault::OffsetDelta, .. }) => {
                // The error remains if the corrected batch would be too large.
                batch.with_new_offset_deltas(limits)?.ok_or(error)
            }
            Err(error) => Err(error),
        }
    }

    /// The bytes are copied only if the header changes and a clone of the batch exists.
    fn with_corrected_header(self, max_timestamp: Timestamp) -> Result<Self, BatchError> {
        let header = self.header();
        let max_timestamp = max_timestamp.get();
        let partition_leader_epoch = NO_EPOCH;
        let corrected = RawHeader { max_timestamp, partition_leader_epoch, ..header };
        if corrected == header {
            return Ok(self);
        }
        let mut bytes = self.into_bytes().try_into_mut().unwrap_or_else(|shared| shared[..].into());
        let encoded = corrected.write();
        bytes[..encoded.len()].copy_from_slice(&encoded);
        // The checksum does not cover the leader epoch.
        if corrected.max_timestamp != header.max_timestamp {
            write_checksum(&mut bytes);
        }
        Self::from_trusted(bytes.freeze())
    }

    /// Encodes the batch again. Returns `None` if the records do not fit into a batch.
    fn with_new_offset_deltas(&self, limits: &Limits) -> Result<Option<Self>, BatchError> {
        let mut builder = BatchBuilder::with_limits(self.compression(), *limits);
        if let Some((id, epoch, sequence)) = self.producer() {
            builder.producer(id, epoch, sequence).transactional(self.is_transactional());
        }
        for record in &self.records(limits)?.ignoring_offset_deltas() {
            let record = record?;
            check_record(&record, limits)?;
            let headers: Vec<HeaderRef<'_>> = record.headers.iter().collect();
            if builder.push(record.timestamp, record.key, record.value, &headers).is_err() {
                return Ok(None);
            }
        }
        Ok(builder.build().ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Compression, ProducerEpoch, ProducerId, Sequence};

    fn batch(compression: Compression) -> Batch {
        let mut builder = BatchBuilder::new(compression);
        builder.producer(ProducerId::new(7), ProducerEpoch::new(1), Sequence::new(3));
        for (timestamp, value) in [(5, b"one"), (9, b"two"), (6, b"six")] {
            builder.push(Timestamp::new(timestamp), Some(b"key"), Some(value), &[]).unwrap();
        }
        builder.build().unwrap()
    }

    /// Changes bytes that the checksum covers, and corrects the checksum.
    fn changed(batch: &Batch, change: impl FnOnce(&mut [u8])) -> Bytes {
        let mut bytes = batch.as_bytes().to_vec();
        change(&mut bytes);
        write_checksum(&mut bytes);
        bytes.into()
    }

    #[test]
    fn valid_batch_is_not_changed() {
        for compression in [Compression::None, Compression::Zstd] {
            let batch = batch(compression);
            let repaired = Batch::decode_and_repair(batch.as_bytes().clone(), &Limits::default()).unwrap();
            assert_eq!(repaired, batch);
            assert_eq!(repaired.as_bytes().as_ptr(), batch.as_bytes().as_ptr(), "it is not copied");
        }
    }

    #[test]
    fn max_timestamp_becomes_the_greatest() {
        for compression in [Compression::None, Compression::Lz4] {
            let batch = batch(compression);
            for wrong in [-1i64, 6, i64::MAX] {
                let sent = changed(&batch, |bytes| bytes[35..43].copy_from_slice(&wrong.to_be_bytes()));
                assert!(Batch::decode(sent.clone()).unwrap().validate(&Limits::default()).is_err());
                assert_eq!(Batch::decode_and_repair(sent, &Limits::default()), Ok(batch.clone()));
            }
        }
    }

    #[test]
    fn leader_epoch_is_removed() {
        let batch = batch(Compression::None);
        // The checksum does not cover it.
        let mut sent = batch.as_bytes().to_vec();
        sent[12..16].copy_from_slice(&0i32.to_be_bytes());
        let repaired = Batch::decode_and_repair(sent.into(), &Limits::default()).unwrap();
        assert_eq!(repaired, batch);
        assert_eq!(Batch::decode(repaired.into_bytes()), Ok(batch));
    }

    #[test]
    fn records_are_numbered_anew() {
        let batch = batch(Compression::None);
        // Each record has a length, attributes, a timestamp delta and its offset delta first.
        let record_bytes = (batch.size_bytes() - crate::HEADER_BYTES) / 3;
        let sent = changed(&batch, |bytes| {
            for record in 0..3 {
                bytes[crate::HEADER_BYTES + record * record_bytes + 3] = 0;
            }
        });
        assert!(Batch::decode(sent.clone()).unwrap().validate(&Limits::default()).is_err());
        assert_eq!(Batch::decode_and_repair(sent, &Limits::default()), Ok(batch));
    }

    #[test]
    fn a_large_record_is_reported_as_too_large() {
        let mut builder = BatchBuilder::new(Compression::None);
        for value in [&b"a"[..], b"larger"] {
            builder.push(Timestamp::new(5), None, Some(value), &[]).unwrap();
        }
        // The first record takes 8 bytes. Byte 3 of the second one is its offset delta.
        let sent = changed(&builder.build().unwrap(), |bytes| bytes[crate::HEADER_BYTES + 8 + 3] = 0);
        let limits = Limits { record_bytes_max: 5, ..Limits::default() };
        let too_large = BatchError::OverLimit { field: "record size in bytes", found: 6, limit: 5 };
        assert_eq!(Batch::decode_and_repair(sent, &limits), Err(too_large));
    }

    #[test]
    fn other_errors_remain() {
        let batch = batch(Compression::None);
        let sent = changed(&batch, |bytes| bytes[22] |= 1 << 5);
        let error = Batch::decode_and_repair(sent, &Limits::default()).unwrap_err();
        assert!(matches!(error, BatchError::Unsupported { feature: "control records", .. }), "{error}");
    }
}
