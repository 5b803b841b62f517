//! The table of all RPCs: the permission that each requires, and whether it is long-lived.

use crate::action::Action;

/// The permission that an RPC requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Requirement {
    /// Nothing: load balancers and kubelets have no certificate.
    Anyone,
    /// A valid certificate. The policy is not checked.
    Authenticated,
    /// The certificate of a node of this cluster.
    Peer,
    /// A rule of the policy.
    Allowed(Action, RpcObject),
}

/// The object on which a rule of the policy must allow the action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RpcObject {
    /// The topic that the request names.
    Topic,
    /// The consumer group that the request names.
    Group,
    /// The transactional id that the request names. Its owner needs no rule.
    Transaction,
    /// The topic `default`, which `log.v1.Log` serves.
    DefaultTopic,
    /// The cluster.
    Cluster,
    /// At least one topic, no matter which: the RPC names none at its start.
    SomeTopic,
}

/// One RPC.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RpcRule {
    /// `package.Service/Method`.
    pub method: &'static str,
    /// The required permission.
    pub requirement: Requirement,
    /// Whether it waits for events, or lasts as long as its client wants. Such a request is never logged as slow, and a
    /// client may cancel it at any time.
    pub is_long_lived: bool,
}

impl RpcRule {
    /// Whether producers or consumers need it to transfer records. This includes `InitProducer`.
    #[must_use]
    pub const fn transfers_records(&self) -> bool {
        matches!(
            self.requirement,
            Requirement::Allowed(
                Action::Produce | Action::Consume,
                RpcObject::Topic | RpcObject::DefaultTopic | RpcObject::SomeTopic
            )
        )
    }

    const fn long_lived(self) -> Self {
        Self { is_long_lived: true, ..self }
    }
}

/// Every RPC that a server accepts. It refuses all others.
///
/// The access guard and the metrics of requests read this table. One test compares it with the protos, and another
/// one writes it to `docs/authorization.md`. That page also lists the permissions that handlers check in addition.
pub const RPCS: &[RpcRule] = &[
    allowed("varve.v1.LogService/Produce", Action::Produce, RpcObject::Topic),
    allowed("varve.v1.LogService/ProduceStream", Action::Produce, RpcObject::SomeTopic).long_lived(),
    allowed("varve.v1.LogService/Consume", Action::Consume, RpcObject::Topic).long_lived(),
    allowed("varve.v1.LogService/ConsumeStream", Action::Consume, RpcObject::Topic).long_lived(),
    allowed("varve.v1.LogService/Get", Action::Consume, RpcObject::Topic),
    allowed("varve.v1.LogService/GetTail", Action::Describe, RpcObject::Topic),
    allowed("varve.v1.LogService/InitProducer", Action::Produce, RpcObject::SomeTopic),
    rpc("varve.v1.ClusterService/GetServers", Requirement::Authenticated),
    rpc("varve.v1.ClusterService/WatchServers", Requirement::Authenticated).long_lived(),
    allowed("varve.v1.ClusterService/GetClusterHealth", Action::Describe, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/InitCluster", Action::Admin, RpcObject::Cluster).long_lived(),
    rpc("varve.v1.ClusterService/JoinCluster", Requirement::Peer),
    allowed("varve.v1.ClusterService/TransferLeadership", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/RecoverPartition", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/RecoverController", Action::Admin, RpcObject::Cluster).long_lived(),
    allowed("varve.v1.ClusterService/DecommissionServer", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/ReadmitServer", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/MaintainServer", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/CreateTopic", Action::Create, RpcObject::Topic),
    rpc("varve.v1.ClusterService/ListTopics", Requirement::Authenticated),
    allowed("varve.v1.ClusterService/DescribeTopic", Action::Describe, RpcObject::Topic),
    allowed("varve.v1.ClusterService/AlterTopic", Action::Alter, RpcObject::Topic),
    allowed("varve.v1.ClusterService/DeleteTopic", Action::Delete, RpcObject::Topic),
    allowed("varve.v1.ClusterService/TrimTopic", Action::Trim, RpcObject::Topic),
    allowed("varve.v1.ClusterService/CreateUser", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/ListUsers", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.ClusterService/DeleteUser", Action::Admin, RpcObject::Cluster),
    rpc("varve.v1.ClusterService/CheckAccess", Requirement::Authenticated),
    allowed("varve.v1.GroupService/Heartbeat", Action::Consume, RpcObject::Group).long_lived(),
    allowed("varve.v1.GroupService/LeaveGroup", Action::Consume, RpcObject::Group),
    allowed("varve.v1.GroupService/CommitOffsets", Action::Consume, RpcObject::Group),
    allowed("varve.v1.GroupService/FetchOffsets", Action::Describe, RpcObject::Group),
    rpc("varve.v1.GroupService/ListGroups", Requirement::Authenticated),
    allowed("varve.v1.GroupService/DescribeGroup", Action::Describe, RpcObject::Group),
    allowed("varve.v1.GroupService/DeleteOffsets", Action::Delete, RpcObject::Group),
    allowed("varve.v1.GroupService/DeleteGroup", Action::Delete, RpcObject::Group),
    allowed("varve.v1.TransactionService/InitTransactionalProducer", Action::Produce, RpcObject::Transaction),
    allowed("varve.v1.TransactionService/EndTransaction", Action::Produce, RpcObject::Transaction),
    rpc("varve.v1.TransactionService/ListTransactions", Requirement::Authenticated),
    allowed("varve.v1.TransactionService/DescribeTransaction", Action::Describe, RpcObject::Transaction),
    allowed("varve.v1.TransactionService/AbortTransaction", Action::Produce, RpcObject::Transaction),
    allowed("varve.v1.BackupService/CreateBackup", Action::Admin, RpcObject::Cluster).long_lived(),
    allowed("varve.v1.BackupService/ListBackups", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.BackupService/VerifyBackup", Action::Admin, RpcObject::Cluster).long_lived(),
    allowed("varve.v1.BackupService/PruneBackups", Action::Admin, RpcObject::Cluster).long_lived(),
    allowed("varve.v1.BackupService/GetBackupPolicy", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.BackupService/RestoreBackup", Action::Admin, RpcObject::Cluster).long_lived(),
    allowed("varve.v1.BackupService/BranchTopic", Action::Create, RpcObject::Topic).long_lived(),
    allowed("varve.v1.BackupService/SetStore", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.BackupService/DescribeStore", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.DebugService/SetLogFilter", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.DebugService/Collect", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.DebugService/Profile", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.DebugService/GetTrace", Action::Admin, RpcObject::Cluster),
    allowed("varve.v1.DebugService/GetHistory", Action::Describe, RpcObject::Cluster),
    allowed("log.v1.Log/Produce", Action::Produce, RpcObject::DefaultTopic),
    allowed("log.v1.Log/Consume", Action::Consume, RpcObject::DefaultTopic),
    allowed("log.v1.Log/ConsumeStream", Action::Consume, RpcObject::DefaultTopic).long_lived(),
    allowed("log.v1.Log/ProduceStream", Action::Produce, RpcObject::DefaultTopic).long_lived(),
    rpc("log.v1.Log/GetServers", Requirement::Authenticated),
    rpc("grpc.health.v1.Health/Check", Requirement::Anyone),
    rpc("grpc.health.v1.Health/Watch", Requirement::Anyone).long_lived(),
    rpc("grpc.reflection.v1.ServerReflection/ServerReflectionInfo", Requirement::Authenticated).long_lived(),
];

/// The rule of an RPC, by its path with or without the first slash; `None` if servers do not accept it.
#[must_use]
pub fn rpc_rule(path: &str) -> Option<&'static RpcRule> {
    let method = path.strip_prefix('/').unwrap_or(path);
    RPCS.iter().find(|rule| rule.method == method)
}

const fn rpc(method: &'static str, requirement: Requirement) -> RpcRule {
    RpcRule { method, requirement, is_long_lived: false }
}

const fn allowed(method: &'static str, action: Action, object: RpcObject) -> RpcRule {
    rpc(method, Requirement::Allowed(action, object))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_rpc_has_one_rule() {
        for (at, rule) in RPCS.iter().enumerate() {
            assert!(RPCS[..at].iter().all(|other| other.method != rule.method), "{}", rule.method);
            assert_eq!(rpc_rule(rule.method), Some(rule));
            assert_eq!(rpc_rule(&format!("/{}", rule.method)), Some(rule));
        }
        assert_eq!(rpc_rule("/varve.v1.LogService/Drop"), None);
        assert_eq!(rpc_rule(""), None);
    }

    const TABLE_HEADER: &str = "| gRPC request | requires |\n|---|---|\n";

    fn in_words(requirement: Requirement) -> String {
        match requirement {
            Requirement::Anyone => "nothing".to_owned(),
            Requirement::Authenticated => "a valid certificate or password".to_owned(),
            Requirement::Peer => "the certificate of a server of the cluster".to_owned(),
            Requirement::Allowed(action, RpcObject::Topic) => format!("`{action}` on the topic"),
            Requirement::Allowed(action, RpcObject::Group) => format!("`{action}` on the group"),
            Requirement::Allowed(action, RpcObject::Transaction) => {
                format!("`{action}` on the transactional id, or [to own it](#transactional-ids)")
            }
            Requirement::Allowed(action, RpcObject::DefaultTopic) => {
                format!("`{action}` on the topic `default`")
            }
            Requirement::Allowed(action, RpcObject::Cluster) => format!("`{action}` on `*`"),
            Requirement::Allowed(action, RpcObject::SomeTopic) => format!("`{action}` on any topic"),
        }
    }

    /// [`RPCS`] in Markdown. RPCs of one service with the same requirement share a row.
    fn table() -> String {
        let mut rows: Vec<(&str, Requirement, String)> = Vec::new();
        for rule in RPCS {
            let name = rule.method.trim_start_matches("varve.v1.");
            let (service, method) = name.split_once('/').expect("a service and a method");
            match rows.iter_mut().find(|row| row.0 == service && row.1 == rule.requirement) {
                Some((_, _, names)) => *names += &format!(", `{method}`"),
                None => rows.push((service, rule.requirement, format!("`{service}.{method}`"))),
            }
        }
        let mut table = TABLE_HEADER.to_owned();
        for (_, requirement, names) in rows {
            table += &format!("| {names} | {} |\n", in_words(requirement));
        }
        table
    }

    #[test]
    fn generated_table_in_the_documentation_is_current() {
        let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/authorization.md");
        let page = std::fs::read_to_string(path).expect("the page exists");
        let (before, rest) = page.split_once(TABLE_HEADER).expect("the page has the table");
        let (_, after) = rest.split_once("\n\n").expect("text follows the table");
        let expected = format!("{before}{}\n{after}", table());
        if std::env::var_os("VARVE_GENERATE").is_some() {
            return std::fs::write(path, expected).expect("the page is writable");
        }
        assert!(
            page == expected,
            "docs/authorization.md is out of date: run `VARVE_GENERATE=1 cargo test -p varve-authz generated`"
        );
    }
}
