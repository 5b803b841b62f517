//! New topics that begin with existing records: what restores and branches have in common.
//!
//! Such a topic is created incomplete, so that clients cannot use it. Each partition then imports a log, which only names
//! files. One last command completes the topic: clients see either all partitions with their records, or none.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::oneshot;
use tokio::time::sleep;
use varve_controller::{Command, Metadata, MetadataError, Origin, Response, TopicSettings};
use varve_env::spawn_task;
use varve_replica::ArchivedLog;
use varve_types::{ApiError, NodeId, PartitionId, Reason, Timestamp, TopicName, meta};

use crate::archive_requests::is_interrupted;
use crate::broker::Broker;
use crate::error::{invalid, metadata_error, unexpected_answer};
use crate::local_topics::Topic;
use crate::shutdown::Shutdown;
use crate::topics::Topics;

/// How often work on a partition is begun before the request fails.
const ATTEMPTS_MAX: u32 = 8;

/// The pause after the first attempt. It doubles, so all pauses take about half a minute.
const RETRY_PAUSE: Duration = Duration::from_millis(250);

/// A topic to restore or to branch.
#[derive(Clone, Debug)]
pub(crate) struct NewImport {
    pub(crate) name: TopicName,
    pub(crate) origin: Origin,
    pub(crate) partitions: u32,
    pub(crate) replication_factor: u32,
    pub(crate) settings: TopicSettings,
}

impl NewImport {
    fn into_command(self, alive: Vec<NodeId>) -> Command {
        let Self { name, origin, partitions, replication_factor, settings } = self;
        let topic = name.to_string();
        let created_ms = Timestamp::default();
        Command::BeginTopic { topic, origin, partitions, replication_factor, created_ms, settings, alive }
    }
}

/// The command that deletes a topic if it is incomplete.
fn abort_command(topic: &varve_controller::Topic) -> Option<Command> {
    let partition = *topic.partitions.first()?;
    topic.is_incomplete.then_some(Command::AbortTopic { partition })
}

/// An incomplete topic that this request has created. It is deleted if this is dropped before
/// [`TopicImport::complete`].
#[derive(Debug)]
pub(crate) struct TopicImport {
    topics: Topics,
    name: TopicName,
    /// Identifies the topic, because another request may delete it, and create one with the same name.
    first_partition: PartitionId,
    is_complete: bool,
}

impl TopicImport {
    /// Creates an incomplete topic, and waits a few seconds until its partitions have leaders. It replaces an incomplete
    /// topic with this name, which a crash may have left.
    ///
    /// # Errors
    /// `TOPIC_EXISTS`, or if the metadata refuse the topic.
    pub(crate) async fn begin(topics: &Topics, new: NewImport) -> Result<Self, ApiError> {
        if let Some(abort) =
            topics.known(new.name.as_str()).and_then(|topic| abort_command(&topic.definition))
        {
            topics.change_metadata(abort).await?;
        }
        let name = new.name.clone();
        let command = new.into_command(topics.preferred_nodes());
        // In a task, so that the topic is also deleted if the request ends while it waits for this command.
        let (sender, begun) = oneshot::channel();
        let topics = topics.clone();
        spawn_task(async move {
            let import = match topics.change_metadata(command).await {
                Ok(Response::Topic(first_partition)) => {
                    Ok(Self { topics, name, first_partition, is_complete: false })
                }
                Ok(_) => Err(unexpected_answer()),
                Err(error) => Err(error),
            };
            drop(sender.send(import));
        });
        let import = begun.await.unwrap_or_else(|_| Err(Shutdown::error()))?;
        import.topics.wait_for_new_partitions(&import.name).await;
        Ok(import)
    }

    /// The topic.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND` if another request has deleted it.
    pub(crate) fn topic(&self) -> Result<Arc<Topic>, ApiError> {
        let found = self.topics.local.partition(self.first_partition).map(|first| first.topic);
        found.ok_or_else(|| {
            let message = format!("another request has deleted topic {} before it was complete", self.name);
            ApiError::new(Reason::TopicNotFound, message).with(meta::TOPIC, &self.name)
        })
    }

    /// Lets clients use the topic.
    ///
    /// # Errors
    /// As [`TopicImport::topic`]; if the command is not committed in time.
    pub(crate) async fn complete(mut self) -> Result<Arc<Topic>, ApiError> {
        let command = Command::CompleteTopic { partition: self.first_partition };
        let completed = self.topics.change_metadata(command).await;
        let topic = self.topic()?;
        completed?;
        self.is_complete = true;
        Ok(topic)
    }
}

impl Drop for TopicImport {
    fn drop(&mut self) {
        if self.is_complete {
            return;
        }
        let topics = self.topics.clone();
        let name = self.name.clone();
        let partition = self.first_partition;
        spawn_task(async move {
            if let Err(error) = topics.change_metadata(Command::AbortTopic { partition }).await {
                tracing::warn!(topic = %name, %error, "an incomplete topic may be left: delete it, or repeat its restore or branch");
            }
        });
    }
}

/// A summary of the records that a topic imports.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ImportedRecords {
    /// The size of their files, in bytes.
    pub(crate) size_bytes: u64,
    /// Bounds of the oldest and the newest append time; `None` without records.
    pub(crate) times: Option<(Timestamp, Timestamp)>,
}

impl ImportedRecords {
    /// The records of a log that were appended until `at`.
    pub(crate) fn of(log: &ArchivedLog, at: Option<Timestamp>) -> Self {
        let at = at.unwrap_or(Timestamp::new(i64::MAX));
        let files = log.files().iter().filter(|file| file.first_append_time <= at);
        let of_files = files.map(|file| Self {
            size_bytes: file.size_bytes,
            times: Some((file.first_append_time, file.last_append_time.min(at))),
        });
        of_files.fold(Self::default(), Self::merge)
    }

    /// These records together with others.
    pub(crate) fn merge(self, other: Self) -> Self {
        let times = self.times.into_iter().chain(other.times);
        Self {
            size_bytes: self.size_bytes.saturating_add(other.size_bytes),
            times: times.reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))),
        }
    }
}

impl Broker {
    /// Checks whether the metadata would accept these topics, by creating them in a copy. Returns for each what
    /// [`TopicImport::begin`] would.
    pub(crate) async fn check_imports(&self, imports: Vec<NewImport>) -> Vec<Result<(), ApiError>> {
        let mut metadata = Metadata::clone(&self.view.state());
        let check = move |new: NewImport| {
            let abort = metadata.topic(new.name.as_str()).and_then(abort_command);
            let mut commands = abort.into_iter().chain([new.into_command(Vec::new())]);
            commands.try_for_each(|command| metadata.apply(&command).map(drop)).map_err(|error| match error {
                MetadataError::TopicExists(name) => {
                    let message = format!(
                        "topic {name} already exists: delete it, exclude it, or restore it under another name"
                    );
                    ApiError::new(Reason::TopicExists, message).with(meta::TOPIC, name)
                }
                error => metadata_error(error),
            })
        };
        self.env.blocking.run(move || imports.into_iter().map(check).collect()).await
    }

    /// Checks what the retention of a new topic would do to its imported records, which keep their append times. Returns
    /// a warning if it would delete any of them at once.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if it would delete all of them, and the request has named the topic.
    pub(crate) fn check_import_retention(
        &self,
        name: &TopicName,
        settings: &TopicSettings,
        records: ImportedRecords,
        is_named: bool,
    ) -> Result<Option<String>, ApiError> {
        let retention_ms = self.topics.defaults().apply(settings).retention_ms;
        let Some((oldest, newest)) = records.times.filter(|_| retention_ms > 0) else { return Ok(None) };
        let now = self.peers.append_time();
        let kept_from = Timestamp::new(now.get().saturating_sub_unsigned(retention_ms));
        let describe = |which| {
            format!(
                "{which} records of topic {name} are older than its retention ({} s), which deletes them at once: use --retention to keep them",
                retention_ms / 1000
            )
        };
        if newest < kept_from {
            let all = describe("all");
            return if is_named { Err(invalid("retention", all)) } else { Ok(Some(all)) };
        }
        Ok((oldest < kept_from).then(|| describe("some")))
    }
}

/// Sets the retention by time that a request asks for: `None` changes nothing, and 0 keeps records for ever.
pub(crate) fn with_retention(settings: &TopicSettings, retention_ms: Option<u64>) -> TopicSettings {
    let retention_ms = retention_ms.or(settings.retention_ms);
    TopicSettings { retention_ms, ..settings.clone() }
}

/// The warning for a compacted topic whose logs were cut. A cut after the compacted part counts too: a pass that was
/// interrupted has removed records for ones beyond that part.
pub(crate) fn compaction_warning(name: &TopicName) -> String {
    format!(
        "topic {name} may lack keys that were changed after the requested time: compaction can have removed their earlier records"
    )
}

/// Repeats work on a partition a few times while it is interrupted, for example by an election.
pub(crate) async fn repeat_interrupted<T, F>(work: impl Fn() -> F) -> Result<T, ApiError>
where
    F: Future<Output = Result<T, ApiError>>,
{
    for attempt in 0..ATTEMPTS_MAX - 1 {
        match work().await {
            Err(error) if is_interrupted(&error) => tracing::debug!(%error, "an import begins again"),
            ended => return ended,
        }
        sleep(RETRY_PAUSE * 2_u32.pow(attempt)).await;
    }
    work().await
}
