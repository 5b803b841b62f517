//! Calls for consumer groups.

use varve_api::v1;

use super::Requests;
use crate::ClientError;
use crate::group::{offsets_per_request, refused_offset_error};

impl Requests<'_> {
    /// Lists the consumer groups, sorted by name.
    ///
    /// # Errors
    /// As for any call.
    pub async fn list_groups(self) -> Result<Vec<v1::GroupSummary>, ClientError> {
        Ok(self.client.call(v1::ListGroupsRequest {}).await?.groups)
    }

    /// The members of a consumer group, its committed offsets, and how far it is behind.
    ///
    /// # Errors
    /// `GROUP_NOT_FOUND`, or as for any call.
    pub async fn describe_group(self, group: &str) -> Result<v1::DescribeGroupResponse, ClientError> {
        let request = v1::DescribeGroupRequest { group: group.to_owned() };
        self.client.call(request).await
    }

    /// Sets the offsets of a consumer group that has no members. A missing group is created.
    ///
    /// # Errors
    /// `GROUP_NOT_EMPTY`, `TOPIC_NOT_FOUND`, `PARTITION_NOT_FOUND`, or as for any call. Thousands of offsets take
    /// several requests, and some of them may then be set.
    pub async fn set_group_offsets(
        self,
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
            if let Some(refused) = self.client.call(request).await?.refused.into_iter().next() {
                return Err(refused_offset_error(refused));
            }
        }
        Ok(())
    }
}
