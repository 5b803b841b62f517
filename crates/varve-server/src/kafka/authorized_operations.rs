//! What the policy allows the caller, as Kafka's operations (KIP-430). Tools use it to hide what would fail.
//!
//! The result is a set of bits. These questions are not requests, so that the audit log does not show them as denials.

use varve_authz::{Action, Object};
use varve_broker::RequestContext;

/// The value in a response if the client has not asked.
const NOT_REQUESTED: i32 = i32::MIN;

/// Kafka's operations, with the numbers of their bits.
#[derive(Clone, Copy, Debug)]
enum Operation {
    Read = 3,
    Write = 4,
    Create = 5,
    Delete = 6,
    Alter = 7,
    Describe = 8,
    ClusterAction = 9,
    DescribeConfigs = 10,
    AlterConfigs = 11,
    IdempotentWrite = 12,
}

/// The operations on a topic, a consumer group or the cluster that the caller may perform, if the client has asked.
pub(super) async fn authorized_operations(
    ctx: &RequestContext,
    object: Object<'_>,
    is_requested: bool,
) -> i32 {
    if !is_requested {
        return NOT_REQUESTED;
    }
    let mut bits = 0;
    for &(action, operations) in operations_by_action(object) {
        // A producer requests its id before it names a topic.
        let object =
            if (object, action) == (Object::Cluster, Action::Produce) { Object::SomeTopic } else { object };
        if ctx.is_allowed(action, object).await {
            for operation in operations {
                bits |= 1 << *operation as u8;
            }
        }
    }
    bits
}

/// The operations on an object that each action allows.
fn operations_by_action(object: Object<'_>) -> &'static [(Action, &'static [Operation])] {
    match object {
        Object::Topic(_) | Object::SomeTopic => &[
            (Action::Consume, &[Operation::Read]),
            (Action::Produce, &[Operation::Write]),
            (Action::Create, &[Operation::Create]),
            (Action::Delete, &[Operation::Delete]),
            (Action::Alter, &[Operation::Alter, Operation::AlterConfigs]),
            (Action::Describe, &[Operation::Describe, Operation::DescribeConfigs]),
        ],
        Object::Group(_) => &[
            (Action::Consume, &[Operation::Read]),
            (Action::Delete, &[Operation::Delete]),
            (Action::Describe, &[Operation::Describe, Operation::DescribeConfigs]),
        ],
        Object::Transaction(_) => {
            &[(Action::Produce, &[Operation::Write]), (Action::Describe, &[Operation::Describe])]
        }
        Object::Cluster => &[
            (Action::Produce, &[Operation::IdempotentWrite]),
            (Action::Create, &[Operation::Create]),
            (Action::Admin, &[Operation::Alter, Operation::AlterConfigs, Operation::ClusterAction]),
            (Action::Describe, &[Operation::Describe, Operation::DescribeConfigs]),
        ],
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use varve_authz::{Authorizer, Model, Policy};
    use varve_broker::access::AccessControl;
    use varve_env::telemetry::Telemetry;

    use super::*;

    #[tokio::test]
    async fn operations_follow_the_policy() {
        let rules = "p, alice, events, produce\np, alice, group:billing, consume\n";
        let policy = Policy::parse(Model::default(), "policy.csv", rules).unwrap();
        let access = Arc::new(AccessControl::new(Authorizer::new(policy), &Telemetry::off()));
        let principal = access.principal(&"alice".into(), SocketAddr::from(([127, 0, 0, 1], 1)));
        let ctx = RequestContext { principal, may_forward: true, trace: None };
        for (object, expected) in [
            (Object::Topic("events"), 1 << 4 | 1 << 8 | 1 << 10),
            (Object::Topic("other"), 0),
            (Object::Group("billing"), 1 << 3 | 1 << 8 | 1 << 10),
            (Object::Cluster, 1 << 12),
        ] {
            assert_eq!(authorized_operations(&ctx, object, true).await, expected, "{object:?}");
            assert_eq!(authorized_operations(&ctx, object, false).await, i32::MIN);
        }
    }
}
