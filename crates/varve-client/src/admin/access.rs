//! Checks of permissions against the policy of the cluster.

use varve_api::v1;

use super::Admin;
use crate::ClientError;

/// Whether a subject may perform an action.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct AccessDecision {
    /// The action as the policy names it, such as `produce`.
    pub action: String,
    /// Whether it is allowed.
    pub is_allowed: bool,
    /// A human-readable explanation: the rule that decides, or that no rule applies.
    pub reason: String,
}

impl AccessDecision {
    fn from_proto(decision: v1::AccessDecision) -> Self {
        Self { action: decision.action, is_allowed: decision.allowed, reason: decision.reason }
    }
}

impl Admin<'_> {
    /// Returns the decision of the policy for each action on an object: a topic, `group:NAME`, or `*` for the cluster.
    /// Without a subject, the decisions are those for this client.
    ///
    /// # Errors
    /// `PERMISSION_DENIED` for another subject without permission to administer the cluster, or as for any call.
    pub async fn check_access(
        self,
        subject: Option<&str>,
        object: &str,
    ) -> Result<Vec<AccessDecision>, ClientError> {
        let checked = self.client.unstable().check_access(subject.unwrap_or_default(), object).await?;
        Ok(checked.decisions.into_iter().map(AccessDecision::from_proto).collect())
    }
}
