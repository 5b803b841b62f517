//! Administration of topics, consumer groups, users and servers. Start at [`Client::admin`].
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
mod groups;
mod reset;
mod servers;
mod topic_options;
mod topics;
mod users;

pub use access::AccessDecision;
pub use groups::{Group, GroupMember, GroupPosition, GroupState, GroupSummary};
pub use reset::{OffsetChange, ResetError};
pub use servers::{ClusterHealth, Server, ServerState};
pub use topic_options::{CleanupPolicy, TopicOptions, TopicSetting, TopicSettings};
pub use topics::{Partition, PartitionArchive, Topic, TopicSummary};
pub use users::User;

use crate::Client;

/// The calls for administration. Created by [`Client::admin`].
#[derive(Debug, Clone, Copy)]
pub struct Admin<'a> {
    client: &'a Client,
}

impl Client {
    /// Returns the calls for administration. They use the connections of this client.
    #[must_use]
    pub fn admin(&self) -> Admin<'_> {
        Admin { client: self }
    }
}
