//! A member of a consumer group: reads the partitions that the group assigns to it, and commits its offsets.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, sleep_until};
use varve_types::{ApiError, Offset, Reason, TopicId, TopicName, meta};

use super::membership::{Assignment, LeaveResultSender, MemberIdentity, Membership, Partitions};
use super::offsets::{ChangedOffset, OffsetTracker, TransactionOffsets};
use super::{GroupBuilder, OffsetReset, Rebalance, TopicPartition};
use crate::consumer::{Fetched, PartitionReader, Position, RETRY_TIMEOUT, ReadFrom};
use crate::metadata::TopicMetadata;
use crate::read_ahead::ReadAhead;
use crate::retry::Backoff;
use crate::{ClientError, ConsumedBatch, ConsumedRecord};

/// Largest number of positions that [`find_start_positions`] reports together.
const POSITIONS_AT_ONCE: usize = 1_000;

/// A member of a consumer group. Created by [`GroupBuilder::join`].
///
/// The group processes every record at least once. A record counts as processed when the next one is requested, and its
/// offset is then committed ([`GroupBuilder::auto_commit`]). If the process dies before that, another member reads the
/// record again. [`TransactionalProducer::run_with`](crate::TransactionalProducer::run_with) processes each exactly once.
///
/// Drop the consumer or call [`GroupConsumer::leave`] to release its partitions at once. The partitions of a static
/// member stay assigned to it for a session timeout, so that its process can restart.
#[derive(Debug)]
pub struct GroupConsumer {
    options: GroupBuilder,
    existing_topics: ExistingTopics,
    read_ahead: Arc<ReadAhead>,
    assignment: watch::Receiver<Assignment>,
    /// The version of the assignment that the consumer reads; `None` before the first.
    applied_version: Option<u64>,
    /// The partitions that are read, for the heartbeats.
    owned: watch::Sender<Partitions>,
    offsets: OffsetTracker,
    readers: BTreeMap<TopicPartition, ReaderHandle>,
    /// Assigned partitions that have neither a reader nor a running search for their start position, with the ids of
    /// their topics. The next call starts one of the two.
    missing_readers: BTreeMap<TopicPartition, Option<TopicId>>,
    /// The partitions of the assignment that have failed since they last returned a record. The pause before the next
    /// attempt grows with each failure.
    backoffs: BTreeMap<TopicPartition, Backoff>,
    /// After an error has ended the membership, each call returns it. The pauses between them grow, because an
    /// application that ignores the error would otherwise use a whole processor.
    failure_backoff: Backoff,
    /// When the next call may return this error.
    next_failure: Instant,
    /// Revoked partitions that `on_rebalance` has reported, but whose final commit has not finished.
    announced: Vec<TopicPartition>,
    /// Receives the start positions of partitions once they are found. Replaced when another assignment is applied,
    /// which ends the searches for the previous one.
    found_starts: mpsc::UnboundedReceiver<FoundStarts>,
    start_sender: mpsc::UnboundedSender<FoundStarts>,
    /// Number of the last reader. Batches of stopped readers are recognised by their number.
    last_reader: u64,
    tasks: JoinSet<()>,
    sender: mpsc::Sender<NumberedFetch>,
    fetched: mpsc::Receiver<NumberedFetch>,
    /// Received batches, each with the number of its reader.
    batches: VecDeque<(u64, ConsumedBatch)>,
    /// The offsets without records that follow these batches, with the number of their reader.
    gap: Option<(u64, TopicPartition, Range<Offset>)>,
    /// The remaining records of the current batch of [`GroupConsumer::next`], with the number of its reader.
    records: (u64, std::vec::IntoIter<ConsumedRecord>),
    /// The position after the last returned record, which counts as processed when the next call starts.
    returned: Option<(TopicPartition, Offset)>,
    /// A partition that the consumer has given up with uncommitted records, since the last rewind. Its next owner
    /// processes them again, so no transaction may commit their output.
    abandoned: Option<TopicPartition>,
    /// Whether the application has moved on in a partition since the last rewind or [`GroupConsumer::end_transaction`].
    has_advanced: bool,
    /// Whether each search for a start position is for one partition, because an open transaction has an offset of the
    /// group. A request for offsets fails if one of them is pending.
    searches_separately: bool,
    /// Dropping it ends the membership.
    stop: Option<oneshot::Sender<LeaveResultSender>>,
}

/// The topics that existed when the consumer joined. Partitions that were created later are read from their start.
/// Empty with [`ReadFrom::Start`] and [`ReadFrom::Time`], which apply to all partitions.
type ExistingTopics = Arc<BTreeMap<TopicName, Arc<TopicMetadata>>>;

/// Batches from the reader with this number, or its error.
type NumberedFetch = (u64, Fetched);

/// Start positions, or partitions for which none was found.
type FoundStarts = Result<Vec<PartitionStart>, FailedSearch>;

/// The partitions for which no start position was found, with the ids of their topics.
#[derive(Debug)]
struct FailedSearch {
    partitions: BTreeMap<TopicPartition, Option<TopicId>>,
    error: ClientError,
}

/// The reader of a partition, which runs or has failed.
#[derive(Debug)]
struct ReaderHandle {
    /// Numbers the readers from 1 on. 0 after an error: the partition needs a new reader.
    number: u64,
    topic_id: Option<TopicId>,
    task: AbortHandle,
}

/// Where the consumer starts to read a partition.
#[derive(Debug)]
struct PartitionStart {
    partition: TopicPartition,
    topic_id: Option<TopicId>,
    position: Position,
    /// The start offset, which the group stores before the consumer starts to read. If the group had no offset and the
    /// consumer failed, the next owner would search for another start offset. With [`ReadFrom::End`], that is the new
    /// end, and the records before it would be skipped. `None` if the start position is not committed.
    offset: Option<Offset>,
}

impl GroupConsumer {
    pub(super) async fn join(options: GroupBuilder) -> Result<Self, ClientError> {
        let existing_topics = find_existing_topics(&options).await?;
        let identity = Arc::new(Mutex::new(MemberIdentity::new(&options)));
        let first = Membership::join(&options, &identity).await?;
        let assignment =
            watch::Sender::new(Assignment::Assigned { version: 1, partitions: Arc::clone(&first) });
        let owned = watch::Sender::new(Partitions::default());
        let (stop, stopped) = oneshot::channel();
        let (sender, fetched) = mpsc::channel(options.prefetch_responses);
        let (start_sender, found_starts) = mpsc::unbounded_channel();
        let offsets = OffsetTracker::new(options.clone(), Arc::clone(&identity));
        let mut tasks = JoinSet::new();
        if let Some(interval) = options.auto_commit {
            tasks.spawn(offsets.clone().run(interval));
        }
        let consumer = Self {
            existing_topics,
            read_ahead: Arc::default(),
            assignment: assignment.subscribe(),
            applied_version: None,
            owned: owned.clone(),
            offsets,
            readers: BTreeMap::new(),
            missing_readers: BTreeMap::new(),
            backoffs: BTreeMap::new(),
            failure_backoff: Backoff::default(),
            next_failure: Instant::now(),
            announced: Vec::new(),
            found_starts,
            start_sender,
            last_reader: 0,
            tasks,
            sender,
            fetched,
            batches: VecDeque::new(),
            gap: None,
            records: (0, Vec::new().into_iter()),
            returned: None,
            abandoned: None,
            has_advanced: false,
            searches_separately: false,
            stop: Some(stop),
            options: options.clone(),
        };
        let membership = Membership { options, identity, assignment, owned: owned.subscribe(), stopped };
        // It outlives the consumer, to leave the group.
        varve_env::spawn_task(membership.run(first));
        Ok(consumer)
    }

    /// The partitions that the consumer reads at present.
    #[must_use]
    pub fn partitions(&self) -> Vec<TopicPartition> {
        self.readers.keys().cloned().collect()
    }

    /// The next record of the consumer's partitions. Waits until there is one. Cancel safe.
    ///
    /// # Errors
    /// `MEMBER_REPLACED` if another process has joined under the same instance id, `GROUP_NOT_EMPTY` if Kafka clients
    /// with the classic protocol use the group, `PERMISSION_DENIED`, or as for any call if a partition cannot be read.
    /// The next call then continues with the other partitions, and tries to read the failed one again after a pause.
    /// The pause grows with each error, up to 2 seconds.
    pub async fn next(&mut self) -> Result<ConsumedRecord, ClientError> {
        self.note_processed();
        loop {
            self.apply_assignment().await?;
            let (number, records) = &mut self.records;
            if let Some(record) = records.next() {
                let partition = TopicPartition { topic: record.topic.clone(), partition: record.partition };
                if self.readers.get(&partition).is_some_and(|reader| reader.number == *number) {
                    self.backoffs.remove(&partition);
                    self.returned = record.offset.checked_add(1).map(|next| (partition, next));
                    self.has_advanced = true;
                    return Ok(record);
                }
                // The partition was revoked.
                *records = Vec::new().into_iter();
                continue;
            }
            let (number, batch) = self.wait_for_batch().await?;
            match batch.records() {
                Ok(records) => self.records = (number, records.into_iter()),
                Err(error) => {
                    let partition = TopicPartition { topic: batch.topic.clone(), partition: batch.partition };
                    self.discard_reader(&partition);
                    return Err(error);
                }
            }
        }
    }

    /// Like [`GroupConsumer::next`], but returns a whole batch as it is stored. This skips the remaining records of the
    /// current batch of [`GroupConsumer::next`].
    ///
    /// # Errors
    /// As for [`GroupConsumer::next`].
    pub async fn next_batch(&mut self) -> Result<ConsumedBatch, ClientError> {
        self.note_processed();
        self.records.1 = Vec::new().into_iter();
        let (_, batch) = self.wait_for_batch().await?;
        let partition = TopicPartition { topic: batch.topic.clone(), partition: batch.partition };
        self.backoffs.remove(&partition);
        self.returned = Some((partition, batch.wanted.end));
        self.has_advanced = true;
        Ok(batch)
    }

    /// Sets the processed offset of a partition to `next`, instead of the end of the returned records. The next commit
    /// uses it.
    pub fn set_processed(&mut self, partition: TopicPartition, next: Offset) {
        // Otherwise, the next call would replace `next` by the end of the returned records.
        self.returned.take_if(|(returned, _)| *returned == partition);
        self.has_advanced = true;
        self.offsets.note_processed(&partition, next);
    }

    /// Commits the offsets of all records that were returned so far, except for those of partitions that the consumer
    /// has given up since ([`GroupBuilder::on_rebalance`]). Their new owners continue at the committed offsets, and
    /// process records after these again.
    ///
    /// # Errors
    /// `STALE_MEMBER_EPOCH` or `UNKNOWN_MEMBER` if the group has removed this member, or given a partition to another
    /// one: its records will be processed again.
    pub async fn commit(&mut self) -> Result<(), ClientError> {
        self.note_processed();
        self.offsets.commit().await
    }

    /// Commits the offsets of all records that were returned, unless automatic commits are off, and leaves the group.
    ///
    /// # Errors
    /// If the offsets could not be committed. The consumer leaves the group nevertheless.
    pub async fn leave(mut self) -> Result<(), ClientError> {
        self.note_processed();
        let committed = match self.options.auto_commit {
            Some(_) => self.offsets.commit().await,
            None => Ok(()),
        };
        let (sender, left) = oneshot::channel();
        // Without an answer, the membership has already ended.
        drop(self.stop.take().map(|stop| stop.send(sender)));
        committed.and(left.await.unwrap_or(Ok(())))
    }

    /// Returns to the committed offsets: the next calls return all records after them again. Call this after a
    /// transaction has failed. If one is still open with offsets of the group, the consumer waits for its outcome.
    pub fn rewind(&mut self) {
        self.returned = None;
        self.abandoned = None;
        self.has_advanced = false;
        for (partition, reader) in &mut self.readers {
            reader.task.abort();
            reader.number = 0;
            // Without a processed offset, the next reader starts at the one that the group has stored.
            self.offsets.remove(partition);
        }
        let owned = Arc::clone(&self.owned.borrow());
        self.find_missing_readers(&owned);
    }

    /// Rewinds the consumer after a transaction that is not committed, unless there is nothing to return again. A rewind
    /// restarts all readers, so an application that cancels idle transactions after a short time would get no records.
    pub(crate) fn end_transaction(&mut self, is_committed: bool) {
        if !is_committed && (self.has_advanced || self.abandoned.is_some()) {
            self.rewind();
        }
        self.has_advanced = false;
    }

    /// Checks that the consumer commits no offsets outside of transactions by itself.
    pub(crate) fn check_manual_commits(&self) -> Result<(), ClientError> {
        if self.options.auto_commit.is_none() {
            return Ok(());
        }
        let message = format!(
            "the consumer of group {:?} commits automatically, so records of aborted transactions would be \
             skipped: join with auto_commit(None)",
            self.options.group
        );
        Err(ApiError::new(Reason::InvalidRequest, message).into())
    }

    /// The uncommitted offsets of all records that were returned, for a transaction; `None` if there are none.
    pub(crate) fn transaction_offsets(&mut self) -> Result<Option<TransactionOffsets>, ClientError> {
        self.check_manual_commits()?;
        if let Some(partition) = &self.abandoned {
            let message = format!(
                "the consumer has given up {partition} during the transaction: abort it, and rewind the consumer"
            );
            return Err(ApiError::new(Reason::StaleMemberEpoch, message).into());
        }
        self.note_processed();
        Ok(self.offsets.for_transaction())
    }

    fn note_processed(&mut self) {
        if let Some((partition, next)) = self.returned.take() {
            self.offsets.note_processed(&partition, next);
        }
    }

    /// The next batch of a partition that the consumer owns, with the number of its reader.
    async fn wait_for_batch(&mut self) -> Result<(u64, ConsumedBatch), ClientError> {
        loop {
            self.apply_assignment().await?;
            if let Some((number, batch)) = self.batches.pop_front() {
                let partition = TopicPartition { topic: batch.topic.clone(), partition: batch.partition };
                if self.readers.get(&partition).is_some_and(|reader| reader.number == number) {
                    return Ok((number, batch));
                }
                continue;
            }
            if let Some((number, partition, gap)) = self.gap.take()
                && self.readers.get(&partition).is_some_and(|reader| reader.number == number)
            {
                // Otherwise the group would have a lag after the last transaction.
                self.offsets.pass_gap(&partition, &gap);
            }
            tokio::select! {
                biased;
                changed = self.assignment.changed() => changed.map_err(|_| {
                    ApiError::new(Reason::Internal, "the membership in the consumer group has ended: join again")
                })?,
                Some((number, fetched)) = self.fetched.recv() => {
                    let reader = self.readers.iter().find(|(_, reader)| reader.number == number);
                    let Some(partition) = reader.map(|(partition, _)| partition.clone()) else {
                        // The reader was stopped.
                        continue;
                    };
                    match fetched {
                        Ok(batches) => {
                            self.gap = Some((number, partition, batches.gap.clone()));
                            self.batches.extend(batches.into_iter().map(|batch| (number, batch)));
                        }
                        Err(error) => self.handle_read_error(&partition, error)?,
                    }
                }
                Some(found) = self.found_starts.recv() => self.start_found_readers(found)?,
            }
        }
    }

    /// Continues at the nearest offset if the reader's one is outside of the log. Otherwise returns the error.
    fn handle_read_error(
        &mut self,
        partition: &TopicPartition,
        error: ClientError,
    ) -> Result<(), ClientError> {
        let topic_id = self.readers.get(partition).and_then(|reader| reader.topic_id);
        let Some(nearest) = nearest_offset(&error) else {
            self.discard_reader(partition);
            return Err(error);
        };
        let group = &self.options.group;
        tracing::warn!(group, %error, "an offset is outside of the log, continuing at {nearest}, the nearest one");
        // A group without an offset has skipped nothing: it starts at the first record.
        if let Some(callback) = &self.options.on_offset_reset
            && let Some(from) = self.offsets.processed(partition, topic_id)
        {
            callback(&OffsetReset { partition: partition.clone(), from, to: nearest });
        }
        // Committed even if it is lower than before. Otherwise, a restart would skip the records that are appended up
        // to the old offset.
        self.offsets.note_processed(partition, nearest);
        self.start_reader(partition.clone(), topic_id, Position::At(nearest), None);
        Ok(())
    }

    /// Discards the reader of a partition after an error. The next call starts another one, which continues after a
    /// pause at the first unprocessed record.
    fn discard_reader(&mut self, partition: &TopicPartition) {
        if let Some(reader) = self.readers.get_mut(partition) {
            reader.task.abort();
            reader.number = 0;
            let topic_id = reader.topic_id;
            self.retry_later(partition.clone(), topic_id);
        }
    }

    /// Lets the next call try again to read a partition, after a pause.
    fn retry_later(&mut self, partition: TopicPartition, topic_id: Option<TopicId>) {
        self.backoffs.entry(partition.clone()).or_default();
        self.missing_readers.insert(partition, topic_id);
    }

    /// The pause before the next attempt to read a partition; `None` if it has not failed.
    fn next_pause(&mut self, partition: &TopicPartition) -> Option<Duration> {
        let entropy = &*self.options.client.env().entropy;
        self.backoffs.get_mut(partition).map(|backoff| backoff.next(entropy))
    }

    /// Stops reading revoked partitions, and starts reading new ones.
    async fn apply_assignment(&mut self) -> Result<(), ClientError> {
        let assignment = match &*self.assignment.borrow_and_update() {
            Assignment::Assigned { version, .. } | Assignment::Lost { version }
                if Some(*version) == self.applied_version =>
            {
                None
            }
            assignment => Some(assignment.clone()),
        };
        match assignment {
            None => {}
            Some(Assignment::Failed(error)) => {
                sleep_until(self.next_failure).await;
                let pause = self.failure_backoff.next(&*self.options.client.env().entropy);
                self.next_failure = Instant::now() + pause;
                return Err(error);
            }
            Some(Assignment::Lost { version }) => {
                let lost: Vec<TopicPartition> = self.readers.keys().cloned().collect();
                self.notify(Rebalance::Lost, &lost);
                self.stop_reading(&lost);
                self.find_missing_readers(&Partitions::default());
                self.owned.send_replace(Partitions::default());
                self.applied_version = Some(version);
            }
            Some(Assignment::Assigned { version, partitions }) => {
                self.revoke_others(&partitions).await;
                // From now on, the group waits for the consumer before it reassigns these partitions.
                self.owned.send_replace(Arc::clone(&partitions));
                self.find_missing_readers(&partitions);
                self.applied_version = Some(version);
            }
        }
        while let Ok(found) = self.found_starts.try_recv() {
            self.start_found_readers(found)?;
        }
        // Only after all failed searches are reported. Otherwise, several that fail again and again could cause an
        // error in each call, and no record would be returned.
        self.start_missing_readers();
        Ok(())
    }

    fn notify(&self, change: fn(Vec<TopicPartition>) -> Rebalance, partitions: &[TopicPartition]) {
        if let Some(callback) = self.options.on_rebalance.as_ref().filter(|_| !partitions.is_empty()) {
            callback(&change(partitions.to_vec()));
        }
    }

    /// Stops reading all partitions except `kept`, and commits their offsets.
    async fn revoke_others(&mut self, kept: &Partitions) {
        let is_revoked = |(partition, reader): &(&TopicPartition, &ReaderHandle)| {
            kept.get(*partition).is_none_or(|topic_id| *topic_id != reader.topic_id)
        };
        let revoked = self.readers.iter().filter(is_revoked);
        let revoked: Vec<TopicPartition> = revoked.map(|(partition, _)| partition.clone()).collect();
        if revoked.is_empty() {
            return;
        }
        // An earlier call may have announced them, and was dropped during the commit.
        let is_new = |partition: &&TopicPartition| !self.announced.contains(partition);
        let unannounced: Vec<TopicPartition> = revoked.iter().filter(is_new).cloned().collect();
        self.announced = revoked.clone();
        self.notify(Rebalance::Revoked, &unannounced);
        if self.options.auto_commit.is_some()
            && let Err(error) = self.offsets.commit().await
        {
            let group = &self.options.group;
            tracing::warn!(group, %error, "cannot commit offsets: other members process some records again");
        }
        self.stop_reading(&revoked);
    }

    fn stop_reading(&mut self, partitions: &[TopicPartition]) {
        for partition in partitions {
            if let Some(reader) = self.readers.remove(partition) {
                reader.task.abort();
            }
            if self.offsets.remove(partition) {
                self.abandoned = Some(partition.clone());
            }
        }
        self.announced.clear();
    }

    /// Ends the searches for start positions, and finds the assigned partitions that have no reader.
    fn find_missing_readers(&mut self, assigned: &Partitions) {
        (self.start_sender, self.found_starts) = mpsc::unbounded_channel();
        self.missing_readers.clear();
        self.backoffs.clear();
        self.searches_separately = false;
        for (partition, topic_id) in assigned.iter() {
            if self.readers.get(partition).is_none_or(|reader| reader.number == 0) {
                self.missing_readers.insert(partition.clone(), *topic_id);
            }
        }
    }

    /// Starts the missing readers. After an error, they continue at the processed offset. If there is none, a task
    /// finds the start position, so that the search finishes even if the application drops each call after a short
    /// time.
    fn start_missing_readers(&mut self) {
        if self.missing_readers.is_empty() {
            return;
        }
        // Releases the memory of finished tasks.
        while self.tasks.try_join_next().is_some() {}
        let mut searches = BTreeMap::<_, BTreeMap<TopicPartition, Option<TopicId>>>::new();
        for (partition, topic_id) in std::mem::take(&mut self.missing_readers) {
            match self.offsets.processed(&partition, topic_id) {
                Some(next) => {
                    let pause = self.next_pause(&partition);
                    self.start_reader(partition, topic_id, Position::At(next), pause);
                }
                None => {
                    let search =
                        (partition.topic.clone(), self.searches_separately.then_some(partition.partition));
                    searches.entry(search).or_default().insert(partition, topic_id);
                }
            }
        }
        // A separate search for each topic, because a request for offsets fails if the client has no permission for one
        // of its topics.
        for partitions in searches.into_values() {
            let pause = partitions.keys().filter_map(|partition| self.next_pause(partition)).max();
            let options = self.options.clone();
            let offsets = self.offsets.clone();
            let existing_topics = Arc::clone(&self.existing_topics);
            let sender = self.start_sender.clone();
            self.tasks.spawn(async move {
                let search = async {
                    if let Some(pause) = pause {
                        sleep(pause).await;
                    }
                    find_start_positions(&options, &offsets, &existing_topics, partitions, &sender).await;
                };
                tokio::select! {
                    () = search => {}
                    // The next assignment was applied.
                    () = sender.closed() => {}
                }
            });
        }
    }

    /// Starts readers at the positions that were found. After an error, another search follows.
    fn start_found_readers(&mut self, found: FoundStarts) -> Result<(), ClientError> {
        let found = match found {
            Ok(found) => found,
            Err(FailedSearch { partitions, error }) => {
                for (partition, topic_id) in partitions {
                    self.retry_later(partition, topic_id);
                }
                // The member has lost the partitions, and cannot commit their start offsets. The application need not
                // know: a heartbeat reports it soon, and the consumer then applies another assignment.
                if matches!(error.reason(), Some(Reason::UnknownMember | Reason::StaleMemberEpoch)) {
                    tracing::debug!(group = self.options.group, %error, "cannot commit start offsets, retrying");
                    return Ok(());
                }
                // The transaction of a former owner ends at the latest with its timeout.
                if error.reason() == Some(Reason::OffsetsPending) {
                    self.searches_separately = true;
                    tracing::debug!(group = self.options.group, %error, "cannot read offsets yet, retrying");
                    return Ok(());
                }
                return Err(error);
            }
        };
        // A partition whose reader has failed was announced before.
        let is_new = |start: &&PartitionStart| !self.readers.contains_key(&start.partition);
        let assigned: Vec<TopicPartition> =
            found.iter().filter(is_new).map(|start| start.partition.clone()).collect();
        for PartitionStart { partition, topic_id, position, offset } in found {
            self.offsets.insert(partition.clone(), topic_id, offset);
            self.start_reader(partition, topic_id, position, None);
        }
        self.notify(Rebalance::Assigned, &assigned);
        Ok(())
    }

    /// Starts to read a partition, after a pause if there is one.
    fn start_reader(
        &mut self,
        partition: TopicPartition,
        topic_id: Option<TopicId>,
        position: Position,
        pause: Option<Duration>,
    ) {
        self.last_reader += 1;
        let number = self.last_reader;
        let sender = self.sender.clone();
        // The reader does not clamp offsets, because the consumer has to know where it continues: see
        // `handle_read_error`.
        let mut reader = PartitionReader::new(
            &self.options.client,
            &self.read_ahead,
            &partition.topic,
            topic_id,
            partition.partition,
            position,
        );
        reader.isolation = self.options.isolation;
        let task = self.tasks.spawn(async move {
            if let Some(pause) = pause {
                sleep(pause).await;
            }
            let (fetched_sender, mut fetched) = mpsc::channel(1);
            let forward = async {
                while let Some(fetched) = fetched.recv().await {
                    if sender.send((number, fetched)).await.is_err() {
                        return;
                    }
                }
            };
            // If the topic was deleted, the group takes the partition away.
            let (ended, ()): (Result<(), ApiError>, ()) = tokio::join!(reader.run(fetched_sender), forward);
            if let Err(error) = ended {
                tracing::debug!(%error, "stopped reading a partition");
            }
        });
        self.readers.insert(partition, ReaderHandle { number, topic_id, task });
    }
}

/// Finds the topics that exist when the consumer joins. Returns none if topics that are created later start at the same
/// position.
async fn find_existing_topics(options: &GroupBuilder) -> Result<ExistingTopics, ClientError> {
    if matches!(options.from, ReadFrom::Start | ReadFrom::Time(_)) {
        return Ok(ExistingTopics::default());
    }
    let client = &options.client;
    let mut existing = BTreeMap::new();
    for topic in &options.topics {
        // The cached metadata may lack partitions, or belong to a deleted topic.
        client.mark_topic_stale(topic);
        match client.topic_metadata(topic, false).await {
            Ok(metadata) => {
                existing.insert(topic.clone(), metadata);
            }
            Err(error) if error.reason() == Some(Reason::TopicNotFound) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(Arc::new(existing))
}

/// Finds where to start in each of these partitions, and commits the start offsets of those that have no committed
/// offset. A partition without a leader does not delay the others.
async fn find_start_positions(
    options: &GroupBuilder,
    offsets: &OffsetTracker,
    existing_topics: &ExistingTopics,
    partitions: BTreeMap<TopicPartition, Option<TopicId>>,
    consumer: &mpsc::UnboundedSender<FoundStarts>,
) {
    let member = offsets.member();
    // The former owners have committed their offsets before they released the partitions.
    let committed = match offsets.fetch(&partitions).await {
        Ok(committed) => committed,
        // The receiver may be gone, here and below.
        Err(error) => return drop(consumer.send(Err(FailedSearch { partitions, error }))),
    };
    let positions = FuturesUnordered::new();
    for (partition, topic_id) in partitions {
        let committed = committed.get(&partition).copied();
        let position = find_start_position(options, existing_topics, partition.clone(), topic_id, committed);
        positions.push(async move { (partition, topic_id, position.await) });
    }
    let mut positions = positions.ready_chunks(POSITIONS_AT_ONCE);
    while let Some(ready) = positions.next().await {
        let mut found = Vec::with_capacity(ready.len());
        let mut uncommitted = Vec::new();
        let mut failed: Option<FailedSearch> = None;
        for (partition, topic_id, position) in ready {
            match position {
                Ok(start) if start.offset.is_some() && !committed.contains_key(&partition) => {
                    uncommitted.push(start);
                }
                Ok(start) => found.push(start),
                Err(error) => {
                    let new = || FailedSearch { partitions: BTreeMap::new(), error };
                    failed.get_or_insert_with(new).partitions.insert(partition, topic_id);
                }
            }
        }
        drop(consumer.send(Ok(found)));
        if let Some(failed) = failed {
            drop(consumer.send(Err(failed)));
        }
        if !uncommitted.is_empty() {
            drop(consumer.send(commit_starts(offsets, &member, uncommitted).await));
        }
    }
}

/// Commits the start offsets of partitions, and returns the partitions.
async fn commit_starts(
    offsets: &OffsetTracker,
    member: &MemberIdentity,
    starts: Vec<PartitionStart>,
) -> FoundStarts {
    let to_commit = |start: &PartitionStart| Some((start.partition.clone(), start.offset?, start.topic_id));
    let changed: Vec<ChangedOffset> = starts.iter().filter_map(to_commit).collect();
    match offsets.commit_starts(member, &changed).await {
        Ok(()) => Ok(starts),
        Err(error) => {
            let partitions = starts.into_iter().map(|start| (start.partition, start.topic_id)).collect();
            Err(FailedSearch { partitions, error })
        }
    }
}

/// Finds where to start in a partition.
async fn find_start_position(
    options: &GroupBuilder,
    existing_topics: &ExistingTopics,
    partition: TopicPartition,
    topic_id: Option<TopicId>,
    committed: Option<Offset>,
) -> Result<PartitionStart, ClientError> {
    let client = &options.client;
    let existed = existing_topics
        .get(&partition.topic)
        .is_some_and(|topic| topic.id == topic_id && partition.partition < topic.partition_count());
    let (position, offset) = match (committed, options.from) {
        (Some(offset), _) => (Position::At(offset), Some(offset)),
        // After a restart, the consumer starts at the first record again.
        (None, ReadFrom::Start) => (Position::Start, None),
        // Nothing is committed for a time in the future: after a restart, the committed offset would replace the start
        // time, and earlier records would be read.
        (None, ReadFrom::Time(time)) if time.get() > client.env().clock.now_unix_ms() => {
            (Position::Since(time), None)
        }
        // Committed, because the application may compute the time at each start, such as "an hour ago". After a
        // restart, it would be later, and records would be skipped.
        (None, ReadFrom::Time(time)) => {
            (Position::Since(time), Some(find_offset(options, &partition, options.from).await?))
        }
        (None, from) => {
            // A partition that was created after the consumer has joined is read from its start.
            let from = if existed { from } else { ReadFrom::Start };
            let offset = find_offset(options, &partition, from).await?;
            (Position::At(offset), Some(offset))
        }
    };
    Ok(PartitionStart { partition, topic_id, position, offset })
}

/// Like [`Client::find_offset`](crate::Client::find_offset), but waits for a leader of the partition as long as a reader does.
async fn find_offset(
    options: &GroupBuilder,
    partition: &TopicPartition,
    from: ReadFrom,
) -> Result<Offset, ClientError> {
    let GroupBuilder { client, isolation, .. } = options;
    let mut attempts = client.attempts(Instant::now() + RETRY_TIMEOUT);
    loop {
        match client.find_offset_with(partition.topic.as_str(), partition.partition, from, *isolation).await {
            Err(ClientError::Api(error)) => attempts.retry(*error, true).await?,
            found => return found,
        }
    }
}

/// The nearest offset of the log, if the error says that a position is outside of it: the records were trimmed before
/// they were read, or lost.
fn nearest_offset(error: &ClientError) -> Option<Offset> {
    let error = error.api()?;
    let nearest = match error.reason {
        Reason::OffsetTrimmed => meta::LOG_START_OFFSET,
        Reason::OffsetBeyondTail => meta::HIGH_WATERMARK,
        _ => return None,
    };
    error.number(nearest).map(Offset::new)
}
