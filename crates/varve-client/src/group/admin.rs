//! Administration of consumer groups.

use varve_api::v1;

use super::offsets::{offsets_per_request, refused_offset_error};
use crate::client::group_service;
use crate::{Client, ClientError};

impl Client {
    /// Lists the consumer groups, sorted by name.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_groups(&self) -> Result<Vec<v1::GroupSummary>, ClientError> {
        let call = self.call_any(true, v1::ListGroupsRequest {}, |channel, request| async move {
            group_service(channel).list_groups(request).await
        });
        Ok(call.await?.groups)
    }

    /// The members of a consumer group, its committed offsets, and how far it is behind.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, or as for any call.
    pub async fn describe_group(&self, group: &str) -> Result<v1::DescribeGroupResponse, ClientError> {
        let request = v1::DescribeGroupRequest { group: group.to_owned() };
        self.call_any(true, request, |channel, request| async move {
            group_service(channel).describe_group(request).await
        })
        .await
    }

    /// Sets the offsets of a consumer group that has no members. A missing group is created.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call. Thousands of offsets take
    /// several requests, and some of them may then be set.
    pub async fn set_group_offsets(
        &self,
        group: &str,
        offsets: Vec<v1::GroupOffset>,
    ) -> Result<(), ClientError> {
        let metadata_bytes = offsets.iter().map(|offset| offset.metadata.len()).max().unwrap_or(0);
        for offsets in offsets.chunks(offsets_per_request(metadata_bytes)) {
            let request = v1::CommitOffsetsRequest {
                group: group.to_owned(),
                offsets: offsets.to_vec(),
                ..v1::CommitOffsetsRequest::default()
            };
            let call = self.call_any(true, request, |channel, request| async move {
                group_service(channel).commit_offsets(request).await
            });
            if let Some(refused) = call.await?.refused.into_iter().next() {
                return Err(refused_offset_error(refused));
            }
        }
        Ok(())
    }

    /// Deletes offsets of topics that no member of the group reads.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `GROUP_NOT_EMPTY`, or as for any call.
    pub async fn delete_group_offsets(
        &self,
        group: &str,
        partitions: Vec<v1::TopicPartitions>,
    ) -> Result<(), ClientError> {
        let request = v1::DeleteOffsetsRequest { group: group.to_owned(), partitions };
        let call = self.call_any(true, request, |channel, request| async move {
            group_service(channel).delete_offsets(request).await
        });
        call.await.map(drop)
    }

    /// Deletes a consumer group that has no members, with its offsets.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, `GROUP_NOT_EMPTY`, or as for any call. If the answer was lost, the group may be deleted:
    /// see [`ClientError::may_have_happened`].
    pub async fn delete_group(&self, group: &str) -> Result<(), ClientError> {
        let request = v1::DeleteGroupRequest { group: group.to_owned() };
        let call = self.call_any(false, request, |channel, request| async move {
            group_service(channel).delete_group(request).await
        });
        call.await.map(drop)
    }
}
