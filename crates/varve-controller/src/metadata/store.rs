//! The cluster's store, and its last backup.

use serde::{Deserialize, Serialize};
use varve_types::Timestamp;

use crate::{Metadata, MetadataError, Response, TopicSettings};

/// The claims that the metadata keep. A store has the last two, but a delayed request can write an earlier one again.
const STORE_CLAIMS_MAX: usize = 32;

/// The store for topics with remote storage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterStore {
    /// Its address.
    pub url: String,
    /// The random number that was written to the store when it was set. An address can lead to different stores on
    /// different servers, for example if one lacks a mount.
    pub id: u64,
}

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
        self.store.as_ref().map(|store| store.url.as_str())
    }

    /// The store for topics with remote storage.
    #[must_use]
    pub fn cluster_store(&self) -> Option<&ClusterStore> {
        self.store.as_ref()
    }

    /// The last random numbers with which this cluster has marked its store, oldest first. A copy of the cluster
    /// continues with other numbers, so that each of the two finds claims in the store that it does not know.
    #[must_use]
    pub fn store_claims(&self) -> &[u64] {
        &self.store_claims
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

    pub(super) fn set_store(&mut self, store: Option<&ClusterStore>) -> Result<Response, MetadataError> {
        if self.cluster_store() == store {
            return Ok(Response::Done);
        }
        if self.store() != store.map(|store| store.url.as_str()) {
            self.check_store_unused()?;
        }
        self.store = store.cloned();
        self.changed(Response::Done)
    }

    pub(super) fn claim_store(&mut self, claim: u64) -> Result<Response, MetadataError> {
        if self.store_claims.len() >= STORE_CLAIMS_MAX {
            self.store_claims.remove(0);
        }
        self.store_claims.push(claim);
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
