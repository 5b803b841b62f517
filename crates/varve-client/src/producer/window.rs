//! The batches of one partition that are not acknowledged yet, and which of them to send again after a failure.

use std::collections::VecDeque;

use bytes::Bytes;
use tokio::time::Instant;
use varve_env::telemetry::{Span, TraceContext};
use varve_types::{ApiError, PRODUCER_BATCHES_MAX, Reason, meta};

use super::Acks;
use super::delivery::BatchCompletion;

/// An encoded batch with a fixed place in the partition's order, not acknowledged yet.
#[derive(Debug)]
pub(crate) struct InFlightBatch {
    pub(crate) bytes: Bytes,
    pub(crate) completion: BatchCompletion,
    pub(crate) held_bytes: usize,
    pub(crate) deadline: Instant,
    /// Whether a failed attempt may have appended it.
    pub(crate) maybe_appended: bool,
    /// The error of the last attempt.
    pub(crate) last_error: Option<ApiError>,
    /// Ends with the answer.
    pub(crate) span: Span,
    /// Counts the batches of the partition. The sequence numbers of the producer count records.
    number: u64,
    request_id: u64,
}

impl InFlightBatch {
    pub(crate) fn new(
        bytes: Bytes,
        completion: BatchCompletion,
        held_bytes: usize,
        deadline: Instant,
    ) -> Self {
        Self {
            bytes,
            completion,
            held_bytes,
            deadline,
            maybe_appended: false,
            last_error: None,
            span: Span::none(),
            number: 0,
            request_id: 0,
        }
    }
}

/// A batch to send.
#[derive(Debug)]
pub(crate) struct Outgoing {
    /// Identifies the batch on its stream.
    pub(crate) request_id: u64,
    pub(crate) bytes: Bytes,
    /// The trace context, if the trace is sampled.
    pub(crate) trace: Option<TraceContext>,
}

/// The in-flight batches of a partition, in order, and the state machine that handles their answers. It
/// ensures ordering and exactly-once delivery, and does no I/O.
///
/// The batches of a stream are, from the front: `rejected` batches that will be sent again, batches that wait
/// for their answer, and unsent batches. After a rejection nothing more is sent on the stream. The remaining
/// answers are read, and then all remaining batches are sent again in order on a new stream.
///
/// A server remembers the last [`PRODUCER_BATCHES_MAX`] batches of a producer. The window therefore never
/// spans more batches than that from the oldest unacknowledged to the newest, including acknowledged ones in
/// between, so that the server recognises every retry.
#[derive(Debug)]
pub(crate) struct Window {
    batches: VecDeque<InFlightBatch>,
    /// Number of batches at the front that were rejected and will be sent again.
    rejected: usize,
    /// Number of batches at the front that were sent on the current stream, including the rejected ones.
    sent: usize,
    next_request_id: u64,
    next_number: u64,
    idempotent: bool,
    acks: Acks,
    draining: bool,
    /// Whether the remaining batches need a new producer id, because they do not continue the server's sequence
    /// numbers. The window accepts no more until then.
    needs_new_identity: bool,
}

impl Window {
    pub(crate) fn new(idempotent: bool, acks: Acks) -> Self {
        Self {
            batches: VecDeque::with_capacity(PRODUCER_BATCHES_MAX),
            rejected: 0,
            sent: 0,
            next_request_id: 1,
            next_number: 0,
            idempotent,
            acks,
            draining: false,
            needs_new_identity: false,
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    /// Whether another batch may be added.
    pub(crate) fn has_room(&self) -> bool {
        let oldest = self.batches.front().map_or(self.next_number, |batch| batch.number);
        let width = self.next_number - oldest;
        width < PRODUCER_BATCHES_MAX as u64 && !self.draining && !self.needs_new_identity
    }

    pub(crate) fn push(&mut self, mut batch: InFlightBatch) {
        debug_assert!(self.has_room(), "the caller must check has_room");
        batch.number = self.next_number;
        self.next_number += 1;
        self.batches.push_back(batch);
    }

    /// Returns the next batch to send, if any may be sent.
    pub(crate) fn send_next(&mut self) -> Option<Outgoing> {
        if self.draining {
            return None;
        }
        let batch = self.batches.get_mut(self.sent)?;
        self.sent += 1;
        batch.request_id = self.next_request_id;
        self.next_request_id += 1;
        Some(Outgoing {
            request_id: batch.request_id,
            bytes: batch.bytes.clone(),
            trace: batch.span.context(),
        })
    }

    /// Whether this is the id of the batch whose answer is expected next.
    pub(crate) fn expects(&self, request_id: u64) -> bool {
        self.is_waiting() && self.batches[self.rejected].request_id == request_id
    }

    /// Whether an answer is outstanding.
    pub(crate) fn is_waiting(&self) -> bool {
        self.rejected < self.sent
    }

    /// Whether the stream can be closed: no answer is outstanding, and the remaining batches need a new
    /// stream.
    pub(crate) fn is_drained(&self) -> bool {
        self.draining && !self.is_waiting()
    }

    /// Stops sending on this stream.
    pub(crate) fn drain(&mut self) {
        self.draining = true;
    }

    /// Removes the oldest unanswered batch after it was appended.
    pub(crate) fn acknowledge(&mut self) -> Option<InFlightBatch> {
        if !self.is_waiting() {
            return None;
        }
        self.sent -= 1;
        self.batches.remove(self.rejected)
    }

    /// Handles the rejection of the oldest unanswered batch. Removes and returns it if it has failed; otherwise it is
    /// sent again.
    pub(crate) fn reject(&mut self, error: &ApiError) -> Option<InFlightBatch> {
        if !self.is_waiting() {
            return None;
        }
        let follows_rejection = self.rejected > 0 || self.needs_new_identity;
        let idempotent = self.idempotent;
        // After a rejected batch, the server rejects the following ones because of the gap in the sequence. It
        // reports an unknown producer if it has no batch of this producer yet.
        let is_out_of_order = matches!(error.reason, Reason::OutOfOrderSequence | Reason::UnknownProducer);
        let is_consequence = idempotent && follows_rejection && is_out_of_order;
        // With `Acks::Leader`, a new leader can lack acknowledged batches. Then it has none of the later ones either,
        // even if the former leader had appended them, and they can be sent with a new producer id.
        let follows_lost = self.acks == Acks::Leader && !is_consequence && lacks_earlier_batches(error);
        if follows_lost {
            self.batches.iter_mut().for_each(|batch| batch.maybe_appended = false);
        }
        let batch = &mut self.batches[self.rejected];
        batch.maybe_appended |= error.may_have_happened();
        batch.last_error = Some(error.clone());
        // The server has forgotten an idle producer. The batch can be sent with a new producer id.
        let is_unknown = error.reason == Reason::UnknownProducer && !is_consequence;
        let is_forgotten = idempotent && (is_unknown || follows_lost) && !batch.maybe_appended;
        self.needs_new_identity |= is_forgotten;
        if is_consequence || is_forgotten || error.retryable(idempotent) {
            self.draining = true;
            self.rejected += 1;
            return None;
        }
        self.sent -= 1;
        let failed = self.batches.remove(self.rejected)?;
        // Without sequence numbers, the other batches are independent.
        if idempotent {
            self.draining = true;
            self.needs_new_identity = true;
            // If the server has appended this one, it can have appended the following ones too.
            for following in self.batches.range_mut(self.rejected..self.sent) {
                following.maybe_appended |= failed.maybe_appended;
            }
        }
        Some(failed)
    }

    /// Undoes the removal of a batch by [`Window::reject`], after the caller has removed its records that were too
    /// large. With idempotence, the remaining batches still need a new producer id.
    pub(crate) fn put_back(&mut self, batch: InFlightBatch) {
        self.batches.insert(self.rejected, batch);
        self.rejected += 1;
        self.sent += 1;
        self.draining = true;
    }

    /// Handles the end of the stream. Unanswered batches may have been appended, depending on the error.
    /// Returns the batches that failed.
    pub(crate) fn stream_ended(&mut self, error: &ApiError) -> Vec<InFlightBatch> {
        let rejected = self.rejected;
        let sent = self.sent;
        for batch in self.batches.range_mut(rejected..sent) {
            batch.maybe_appended |= error.may_have_happened();
            batch.last_error = Some(error.clone());
        }
        self.rewind();
        if error.retryable(self.idempotent) {
            return Vec::new();
        }
        // If no stream could be opened, the unsent batches fail as well.
        let failed = if sent == 0 { 0..self.batches.len() } else { rejected..sent };
        self.needs_new_identity |= self.idempotent && !failed.is_empty();
        self.batches.drain(failed).collect()
    }

    /// Resets the window for a new stream.
    pub(crate) fn rewind(&mut self) {
        self.rejected = 0;
        self.sent = 0;
        self.draining = false;
    }

    /// When the first batch expires.
    pub(crate) fn deadline(&self) -> Option<Instant> {
        self.batches.front().map(|batch| batch.deadline)
    }

    /// Removes the expired batches. The caller must have closed the stream if they were sent on it.
    pub(crate) fn expire(&mut self, now: Instant) -> Vec<InFlightBatch> {
        debug_assert_eq!(self.sent, 0, "the caller must close the stream first");
        let expired = self.batches.iter().take_while(|batch| batch.deadline <= now).count();
        self.needs_new_identity |= self.idempotent && expired > 0;
        self.batches.drain(..expired).collect()
    }

    /// Whether the remaining batches need a new producer id.
    pub(crate) fn needs_new_identity(&self) -> bool {
        self.needs_new_identity
    }

    /// Removes all batches to assign a new producer id. Returns first those that may have been appended under
    /// the old id, which must not be sent under another, and then the others, in order.
    pub(crate) fn take_for_new_identity(&mut self) -> (Vec<InFlightBatch>, Vec<InFlightBatch>) {
        self.take_all().into_iter().partition(|batch| batch.maybe_appended)
    }

    /// Accepts no more batches until [`Window::take_for_new_identity`].
    pub(crate) fn require_new_identity(&mut self) {
        self.needs_new_identity = true;
    }

    /// Removes all batches, and accepts new ones.
    pub(crate) fn take_all(&mut self) -> Vec<InFlightBatch> {
        self.rewind();
        self.needs_new_identity = false;
        self.batches.drain(..).collect()
    }
}

/// Whether a batch was rejected because the server lacks earlier ones.
fn lacks_earlier_batches(error: &ApiError) -> bool {
    match error.reason {
        // It has none of them.
        Reason::UnknownProducer => true,
        Reason::OutOfOrderSequence => {
            let sequences = error.number(meta::EXPECTED_SEQUENCE).zip(error.number(meta::ACTUAL_SEQUENCE));
            sequences.is_some_and(|(expected, actual)| expected < actual)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::oneshot;

    use super::*;

    fn window(idempotent: bool, batches: u8) -> Window {
        let mut window = Window::new(idempotent, Acks::Quorum);
        for batch in 0..batches {
            window.push(in_flight(batch));
        }
        window
    }

    fn in_flight(name: u8) -> InFlightBatch {
        let completion = BatchCompletion::new(oneshot::channel().0);
        let deadline = Instant::now() + Duration::from_secs(u64::from(name) + 1);
        InFlightBatch::new(Bytes::from(vec![name]), completion, 0, deadline)
    }

    fn send_all(window: &mut Window) -> Vec<u8> {
        std::iter::from_fn(|| window.send_next()).map(|sent| sent.bytes[0]).collect()
    }

    fn names(batches: &[InFlightBatch]) -> Vec<u8> {
        batches.iter().map(|batch| batch.bytes[0]).collect()
    }

    fn error(reason: Reason) -> ApiError {
        ApiError::new(reason, "")
    }

    #[test]
    fn answers_in_order_make_room() {
        let mut window = window(true, 5);
        assert!(!window.has_room());
        assert_eq!(send_all(&mut window), [0, 1, 2, 3, 4]);
        assert!(window.expects(1) && !window.expects(2));
        assert_eq!(window.acknowledge().expect("waiting").bytes[0], 0);
        assert!(window.expects(2) && window.has_room());
    }

    #[test]
    fn ignores_unexpected_answers() {
        let mut window = window(true, 1);
        assert!(!window.expects(0) && !window.expects(1));
        assert!(window.acknowledge().is_none());
        assert!(window.reject(&error(Reason::Quota)).is_none());
    }

    #[test]
    fn resends_in_order_after_a_broken_stream() {
        let mut window = window(true, 3);
        send_all(&mut window);
        window.acknowledge();
        assert!(window.stream_ended(&error(Reason::ConnectionLost)).is_empty());
        assert!(!window.needs_new_identity());
        assert_eq!(send_all(&mut window), [1, 2]);
    }

    #[test]
    fn possibly_appended_batches_are_not_resent_without_idempotence() {
        let mut window = window(false, 3);
        window.send_next();
        window.send_next();
        let failed = window.stream_ended(&error(Reason::ConnectionLost));
        assert_eq!(names(&failed), [0, 1]);
        assert_eq!(send_all(&mut window), [2]);
    }

    #[test]
    fn unsent_batches_are_sent_again_without_idempotence() {
        let mut window = window(false, 2);
        assert!(window.stream_ended(&error(Reason::Unreachable)).is_empty());
        assert_eq!(send_all(&mut window), [0, 1]);
    }

    #[test]
    fn drains_and_resends_in_order_after_a_temporary_rejection() {
        let mut window = window(true, 4);
        send_all(&mut window);
        window.acknowledge();
        assert!(window.reject(&error(Reason::Overloaded)).is_none());
        assert!(!window.has_room() && !window.is_drained());
        for _ in 0..2 {
            assert!(window.reject(&error(Reason::OutOfOrderSequence)).is_none());
        }
        assert!(window.is_drained());
        window.rewind();
        assert!(!window.needs_new_identity());
        assert_eq!(send_all(&mut window), [1, 2, 3]);
    }

    #[test]
    fn a_permanent_rejection_requires_a_new_producer_id() {
        let mut window = window(true, 3);
        send_all(&mut window);
        let failed = window.reject(&error(Reason::RecordTooLarge)).expect("the error is permanent");
        assert_eq!(failed.bytes[0], 0);
        window.reject(&error(Reason::OutOfOrderSequence));
        window.reject(&error(Reason::OutOfOrderSequence));
        assert!(window.is_drained() && window.needs_new_identity());
        let (lost, remaining) = window.take_for_new_identity();
        assert_eq!((names(&lost), names(&remaining)), (vec![], vec![1, 2]));
    }

    #[test]
    fn batches_after_a_possibly_appended_one_are_possibly_appended() {
        // Either the rejection or an earlier attempt leaves it open whether the first batch was appended.
        for (is_retry, reason) in [(false, Reason::Internal), (true, Reason::RecordTooLarge)] {
            let mut window = window(true, 3);
            if is_retry {
                window.send_next();
                window.stream_ended(&error(Reason::ConnectionLost));
            }
            window.send_next();
            window.send_next();
            assert!(window.reject(&error(reason)).is_some());
            let (lost, remaining) = window.take_for_new_identity();
            assert_eq!((names(&lost), names(&remaining)), (vec![1], vec![2]));
        }
    }

    #[test]
    fn possibly_appended_batches_never_get_a_new_producer_id() {
        let mut window = window(true, 3);
        window.send_next();
        window.send_next();
        window.stream_ended(&error(Reason::ConnectionLost));
        let expired = window.expire(Instant::now() + Duration::from_millis(1500));
        assert_eq!(names(&expired), [0]);
        let (lost, remaining) = window.take_for_new_identity();
        assert_eq!((names(&lost), names(&remaining)), (vec![1], vec![2]));
    }

    #[test]
    fn out_of_order_without_an_earlier_rejection_is_permanent() {
        let mut window = window(true, 1);
        send_all(&mut window);
        assert!(window.reject(&error(Reason::OutOfOrderSequence)).is_some());
    }

    #[test]
    fn the_window_never_exceeds_the_batches_that_servers_remember() {
        let mut window = window(true, 5);
        send_all(&mut window);
        assert!(window.reject(&error(Reason::Overloaded)).is_none());
        // An earlier attempt had appended all of them, so the others are acknowledged as duplicates.
        for _ in 0..4 {
            window.acknowledge();
        }
        assert!(window.is_drained());
        window.rewind();
        assert!(!window.has_room(), "a sixth batch would make the server forget the first");
        send_all(&mut window);
        window.acknowledge();
        assert!(window.has_room());
    }

    #[test]
    fn unknown_producer_after_a_rejected_first_batch_keeps_the_id() {
        let mut window = window(true, 2);
        send_all(&mut window);
        assert!(window.reject(&error(Reason::CommitUnknown)).is_none());
        assert!(window.reject(&error(Reason::UnknownProducer)).is_none());
        window.rewind();
        assert!(!window.needs_new_identity());
        assert_eq!(send_all(&mut window), [0, 1]);
    }

    #[test]
    fn a_forgotten_producer_gets_a_new_id() {
        let mut window = window(true, 1);
        send_all(&mut window);
        assert!(window.reject(&error(Reason::UnknownProducer)).is_none());
        assert!(window.needs_new_identity());
        let (lost, remaining) = window.take_for_new_identity();
        assert_eq!((names(&lost), names(&remaining)), (vec![], vec![0]));
    }

    #[test]
    fn a_forgotten_producer_fails_possibly_appended_batches() {
        let mut window = window(true, 1);
        send_all(&mut window);
        window.stream_ended(&error(Reason::ConnectionLost));
        send_all(&mut window);
        assert!(window.reject(&error(Reason::UnknownProducer)).is_some());
    }

    #[test]
    fn batches_after_lost_ones_get_a_new_id_with_acks_leader() {
        let some_lost =
            error(Reason::OutOfOrderSequence).with(meta::EXPECTED_SEQUENCE, 2).with(meta::ACTUAL_SEQUENCE, 5);
        let all_lost = error(Reason::UnknownProducer);
        for (acks, rejection) in [
            (Acks::Leader, &some_lost),
            (Acks::Leader, &all_lost),
            (Acks::Quorum, &some_lost),
            (Acks::Quorum, &all_lost),
        ] {
            let mut window = window(true, 2);
            window.acks = acks;
            send_all(&mut window);
            // The leader fails. It may have appended the batches, but the new one has not.
            window.stream_ended(&error(Reason::ConnectionLost));
            send_all(&mut window);
            assert_eq!(window.reject(rejection).is_none(), acks == Acks::Leader);
            assert!(window.needs_new_identity());
            let (lost, remaining) = window.take_for_new_identity();
            let expected = if acks == Acks::Leader { (vec![], vec![0, 1]) } else { (vec![1], vec![]) };
            assert_eq!((names(&lost), names(&remaining)), expected);
        }
    }

    #[test]
    fn a_permanent_rejection_is_independent_without_idempotence() {
        let mut window = window(false, 2);
        send_all(&mut window);
        assert!(window.reject(&error(Reason::RecordTooLarge)).is_some());
        assert!(window.has_room() && window.expects(2));
        assert_eq!(window.acknowledge().expect("waiting").bytes[0], 1);
    }
}
