//! Administration of topics, consumer groups, transactions, users, servers and backups. Start at [`Client::admin`].
//!
//! Each call is retried as `docs/errors.md` allows.
//!
//! ```no_run
//! # async fn create(client: varve_client::Client) -> Result<(), varve_client::ClientError> {
//! use std::time::Duration;
//! use varve_client::admin::{TopicOptions, TopicSetting};
//!
//! let one_day = TopicSetting::RetentionTime(Duration::from_secs(24 * 3600));
//! client.admin().create_topic("orders", TopicOptions::new().partitions(6).set(one_day)).await?;
//! for topic in client.admin().list_topics().await? {
//!     println!("{} has {} partitions", topic.name, topic.partitions);
//! }
//! # Ok(())
//! # }
//! ```

mod access;
mod backups;
mod groups;
mod reset;
mod servers;
mod topic_options;
mod topics;
mod transactions;
mod users;

pub use access::AccessDecision;
pub use backups::{
    Backup, BackupOptions, BranchOptions, BranchedTopic, CreatedBackup, LastBackup, Progress, PrunedBackups,
    RestoreOptions, RestoredBackup, RestoredTopic, StoreStatus, TopicFailure, VerifiedBackup,
};
pub use groups::{Group, GroupMember, GroupPosition, GroupState, GroupSummary};
pub use reset::{OffsetChange, ResetError};
pub use servers::{ClusterHealth, Server, ServerState};
pub use topic_options::{CleanupPolicy, TopicOptions, TopicSetting, TopicSettings};
pub use topics::{Partition, PartitionArchive, Topic, TopicOrigin, TopicSummary};
pub use transactions::{TransactionDescription, TransactionState};
pub use users::User;

use std::fmt;

use crate::Client;

/// The calls for administration. Created by [`Client::admin`].
#[derive(Clone, Copy)]
pub struct Admin<'a> {
    client: &'a Client,
    on_progress: Option<&'a (dyn Fn(Progress) + Sync)>,
}

impl<'a> Admin<'a> {
    /// Calls `report` during a backup, verification, restore or branch, at most four times a second. It must not block.
    ///
    /// ```no_run
    /// # async fn back_up(client: varve_client::Client) -> Result<(), varve_client::ClientError> {
    /// let report = |progress: varve_client::admin::Progress| println!("{} bytes", progress.bytes_done);
    /// let created = client.admin().on_progress(&report).create_backup("s3://backups/varve").await?;
    /// println!("created backup {}", created.backup.id);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn on_progress(self, report: &'a (dyn Fn(Progress) + Sync)) -> Self {
        Self { on_progress: Some(report), ..self }
    }
}

impl fmt::Debug for Admin<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Admin").field("client", self.client).finish_non_exhaustive()
    }
}

impl Client {
    /// Returns the calls for administration. They use the connections of this client.
    #[must_use]
    pub fn admin(&self) -> Admin<'_> {
        Admin { client: self, on_progress: None }
    }
}
