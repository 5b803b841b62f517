//! The cluster's store, and its last backup.

use serde::{Deserialize, Serialize};
use varve_types::Timestamp;

use crate::{Metadata, MetadataError, Response, TopicSettings};

/// The newest complete backup of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastBackup {
    /// The address of its store.
    pub store: String,
    /// When it started. It has all records that were acknowledged before.
    pub started_ms: Timestamp,
}

impl Metadata {
    /// The address of the store for topics with remote storage.
    #[must_use]
    pub fn store(&self) -> Option<&str> {
        self.store.as_deref()
    }

    /// The newest complete backup.
    #[must_use]
    pub fn last_backup(&self) -> Option<&LastBackup> {
        self.last_backup.as_ref()
    }

    /// Checks that a topic of this cluster can have these settings.
    ///
    /// # Errors
    /// As [`TopicSettings::check`]; [`MetadataError::NoStore`].
    pub fn check_settings(&self, settings: &TopicSettings) -> Result<(), MetadataError> {
        settings.check()?;
        if settings.has_remote_storage() && self.store.is_none() {
            return Err(MetadataError::NoStore);
        }
        Ok(())
    }

    /// Checks that no topic moves records to the present store.
    ///
    /// # Errors
    /// [`MetadataError::StoreInUse`].
    pub fn check_store_unused(&self) -> Result<(), MetadataError> {
        match self.topics().find(|(_, topic)| topic.settings.has_remote_storage()) {
            Some((name, _)) => Err(MetadataError::StoreInUse(name.to_owned())),
            None => Ok(()),
        }
    }

    pub(super) fn set_store(&mut self, url: Option<&str>) -> Result<Response, MetadataError> {
        if self.store() == url {
            return Ok(Response::Done);
        }
        self.check_store_unused()?;
        self.store = url.map(str::to_owned);
        self.changed(Response::Done)
    }

    pub(super) fn record_backup(&mut self, backup: &LastBackup) -> Result<Response, MetadataError> {
        if self.last_backup().is_some_and(|last| last.started_ms >= backup.started_ms) {
            return Ok(Response::Done);
        }
        self.last_backup = Some(backup.clone());
        self.changed(Response::Done)
    }
}
