//! Identities of idempotent producers.

use std::ops::Range;
use std::sync::{Arc, Mutex, PoisonError};

use tokio::time::timeout;
use varve_controller::{Command, MetadataError, PRODUCER_IDS_BLOCK, ProducerIdentity, Response};
use varve_types::{ApiError, PRODUCER_NAME_BYTES_MAX, ProducerEpoch, ProducerId};

use crate::access::RequestContext;
use crate::cluster::ClusterView;
use crate::error::{command_error, invalid, metadata_error, timed_out, unexpected_answer};
use crate::limits::CHANGE_TIMEOUT;

/// Assigns ids and epochs to producers. Those of named producers are in the metadata. The others come from a block of
/// ids that the metadata have reserved for this node; the rest of a block is lost when the node stops. A clone is
/// another handle.
#[derive(Clone, Debug)]
pub struct ProducerIds {
    view: ClusterView,
    block: Arc<Mutex<Range<i64>>>,
}

impl ProducerIds {
    pub(crate) fn new(view: ClusterView) -> Self {
        Self { view, block: Arc::new(Mutex::new(0..0)) }
    }

    /// Returns a new identity, or the next epoch of a named producer if `name` is not empty. An administrator of the
    /// cluster may give the name to the subject `owner`.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` if the name belongs to another subject; if the metadata cannot be changed.
    pub async fn init(
        &self,
        ctx: &RequestContext,
        name: &str,
        owner: &str,
    ) -> Result<ProducerIdentity, ApiError> {
        if name.len() > PRODUCER_NAME_BYTES_MAX {
            return Err(invalid("name", format!("it has more than {PRODUCER_NAME_BYTES_MAX} bytes")));
        }
        let identity = async {
            match (name, owner) {
                ("", "") => self.new_producer().await,
                ("", _) => Err(invalid("owner", "only a named producer has an owner")),
                _ => self.named_producer(ctx, name, owner).await,
            }
        };
        let in_time = timeout(CHANGE_TIMEOUT, identity).await;
        in_time.unwrap_or_else(|_| Err(timed_out("the metadata", CHANGE_TIMEOUT)))
    }

    /// An id that no producer has had.
    ///
    /// # Errors
    /// If the metadata cannot be changed.
    pub(crate) async fn fresh_id(&self) -> Result<ProducerId, ApiError> {
        Ok(Box::pin(self.init(&RequestContext::INTERNAL, "", "")).await?.id)
    }

    async fn named_producer(
        &self,
        ctx: &RequestContext,
        name: &str,
        owner: &str,
    ) -> Result<ProducerIdentity, ApiError> {
        let command =
            Command::InitProducer { name: name.to_owned(), owner: ctx.producer_owner(owner).await? };
        match self.view.metadata.propose(command).await.map_err(command_error)? {
            Ok(Response::Producer(identity)) => Ok(identity),
            Ok(_) => Err(unexpected_answer()),
            Err(MetadataError::ProducerOwned { .. }) => Err(ctx.not_the_owner(name)),
            Err(error) => Err(metadata_error(error)),
        }
    }

    async fn new_producer(&self) -> Result<ProducerIdentity, ApiError> {
        let id = match self.take_id() {
            Some(id) => id,
            None => self.take_id_of_new_block().await?,
        };
        Ok(ProducerIdentity { id: ProducerId::new(id), epoch: ProducerEpoch::new(0) })
    }

    fn take_id(&self) -> Option<i64> {
        self.block.lock().unwrap_or_else(PoisonError::into_inner).next()
    }

    async fn take_id_of_new_block(&self) -> Result<i64, ApiError> {
        let command = Command::AllocateProducerIds { count: PRODUCER_IDS_BLOCK };
        let response = self.view.metadata.propose(command).await.map_err(command_error)?;
        let Response::ProducerIds(first) = response.map_err(metadata_error)? else {
            return Err(unexpected_answer());
        };
        let first = first.get();
        let rest = first + 1..first + i64::from(PRODUCER_IDS_BLOCK);
        let mut block = self.block.lock().unwrap_or_else(PoisonError::into_inner);
        // A concurrent call may have reserved a block too. The larger rest is kept.
        if rest.end - rest.start > block.end - block.start {
            *block = rest;
        }
        Ok(first)
    }
}
