//! Errors of commands: message, hint and exit code.

use std::fmt::Display;
use std::io;
use std::process::ExitCode;

use varve_client::TlsProblem;
use varve_types::{ApiError, Reason, meta};

use crate::text::similar_name;

/// Exit codes. Scripts can rely on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Exit {
    /// Success. Also if the reader of standard output has closed it, as in `varve consume ... | head`.
    Success = 0,
    /// Any error without a specific code.
    General = 1,
    /// An invalid command line or configuration.
    Usage = 2,
    /// No server answers, or the cluster cannot serve the request now.
    Unavailable = 3,
    /// Authentication failed, or access is denied.
    Auth = 4,
    /// A topic, partition, key, server or file does not exist.
    NotFound = 5,
    /// The state does not allow the operation: something exists already, or is in use.
    Precondition = 6,
    /// The offset is outside of the log.
    OutOfRange = 7,
    /// The time limit was exceeded.
    Timeout = 8,
    /// The server, the cluster or the data is not healthy.
    Unhealthy = 9,
    /// The node was removed from its cluster. Starting it again does not help.
    Removed = 10,
    /// Stopped by SIGINT or SIGTERM.
    Interrupted = 130,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit as u8)
    }
}

/// An error of a command.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    /// What happened, on one line. Empty to print nothing.
    pub(crate) message: String,
    /// What the user can do.
    pub(crate) hint: Option<String>,
}

impl Failure {
    /// An error with this message.
    pub(crate) fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), hint: None }
    }

    /// An error in the command line or the configuration.
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// An exit code without a message.
    pub(crate) fn silent(exit: Exit) -> Self {
        Self::new(exit, "")
    }

    pub(crate) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Adds a hint if something does not exist.
    pub(crate) fn hint_if_not_found(self, hint: &str) -> Self {
        if self.exit == Exit::NotFound { self.hint(hint) } else { self }
    }

    /// Begins the hint with the most similar of the known names, if one is similar to `name`.
    pub(crate) fn did_you_mean<'a>(mut self, name: &str, known: impl IntoIterator<Item = &'a str>) -> Self {
        if let Some(similar) = similar_name(name, known) {
            let hint = self.hint.unwrap_or_default();
            self.hint = Some(format!("did you mean {similar}? {hint}").trim_end().to_owned());
        }
        self
    }

    /// An I/O error of a file, directory or address.
    pub(crate) fn file(verb: &str, path: impl Display, error: &io::Error) -> Self {
        let exit = match error.kind() {
            io::ErrorKind::NotFound => Exit::NotFound,
            _ => Exit::General,
        };
        Self::new(exit, format!("cannot {verb} {path}: {}", io_message(error)))
    }

    /// An I/O error of standard output. A closed pipe is no error: `| head` closes it.
    pub(crate) fn stdout(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::silent(Exit::Success),
            _ => Self::new(Exit::General, format!("cannot write to standard output: {}", io_message(error))),
        }
    }

    /// An error of a request to a cluster. `action` completes the sentence "cannot ...".
    pub(crate) fn api(action: impl Display, server: &str, error: &ApiError) -> Self {
        let failure = match error.reason {
            Reason::Unreachable => {
                Self::new(Exit::Unavailable, format!("cannot connect to a server at {server}"))
            }
            _ => Self::new(exit_code(error.reason), format!("cannot {action}: {error}")),
        };
        Self { hint: api_hint(error), ..failure }
    }
}

/// The message of the system, without the error number that Rust appends.
fn io_message(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.split(" (os error").next().unwrap_or_default();
    let mut chars = text.chars();
    chars.next().map_or_else(String::new, |first| first.to_lowercase().chain(chars).collect())
}

/// The exit code for the reason of an error.
pub(crate) fn exit_code(reason: Reason) -> Exit {
    match reason {
        Reason::Unreachable
        | Reason::ConnectionLost
        | Reason::NoLeader
        | Reason::NotLeader
        | Reason::NotInitialized
        | Reason::WrongCluster
        | Reason::ShuttingDown
        | Reason::Overloaded
        | Reason::DiskFull
        | Reason::TransactionBusy
        | Reason::OffsetsPending
        | Reason::StoreUnavailable
        | Reason::StorageStopped => Exit::Unavailable,
        Reason::PermissionDenied | Reason::Unauthenticated | Reason::TlsFailed => Exit::Auth,
        Reason::TopicNotFound
        | Reason::TopicRecreated
        | Reason::PartitionNotFound
        | Reason::NodeNotFound
        | Reason::GroupNotFound
        | Reason::TransactionNotFound
        | Reason::BackupNotFound
        | Reason::UserNotFound => Exit::NotFound,
        Reason::TopicExists
        | Reason::UserExists
        | Reason::ClusterExists
        | Reason::GroupNotEmpty
        | Reason::UnknownMember
        | Reason::StaleMemberEpoch
        | Reason::MemberReplaced
        | Reason::TransactionState
        | Reason::TransactionalIdUnknown
        | Reason::ChangeRefused
        | Reason::NodeNameTaken
        | Reason::Quota
        | Reason::VersionTooOld
        | Reason::ExpectedOffsetMismatch
        | Reason::Fenced
        | Reason::OutOfOrderSequence
        | Reason::StoreRejected
        | Reason::UnknownProducer => Exit::Precondition,
        Reason::OffsetTrimmed | Reason::OffsetBeyondTail => Exit::OutOfRange,
        Reason::Deadline => Exit::Timeout,
        Reason::DataLoss => Exit::Unhealthy,
        Reason::Cancelled => Exit::Interrupted,
        Reason::InvalidTopicName | Reason::InvalidRequest | Reason::TransactionTimeoutInvalid => Exit::Usage,
        _ => Exit::General,
    }
}

/// What to do about an error. `None` if its message already says it.
fn api_hint(error: &ApiError) -> Option<String> {
    let hint = match error.reason {
        Reason::Unreachable => {
            "start a cluster with `varve dev`, or check the address in --server, --context or VARVE_SERVER"
        }
        Reason::TlsFailed => return TlsProblem::of(error).and_then(tls_hint).map(Into::into),
        Reason::PermissionDenied => return Some(permission_hint(error)),
        Reason::Unauthenticated => {
            "check --user and VARVE_PASSWORD, or use a certificate that the CA of the cluster has signed, with --tls-cert-file and --tls-key-file"
        }
        // The messages contain the offset at which the log starts or ends.
        Reason::OffsetTrimmed => "use --from start to read from the first record",
        Reason::OffsetBeyondTail => "use --from end --follow to wait for the next record",
        Reason::TopicNotFound => "`varve topic list` lists the topics, `varve topic create` creates one",
        Reason::TopicExists => {
            "`varve topic describe` shows the topic, `varve topic alter` changes its settings"
        }
        Reason::PartitionNotFound => "`varve topic alter TOPIC --partitions N` adds partitions",
        Reason::RecordTooLarge => "`varve topic alter TOPIC --record-bytes-max SIZE` raises the limit",
        Reason::BatchTooLarge => "send smaller batches: see --batch-bytes of `varve produce`",
        Reason::KeyMissing => "give each record a key: see `varve produce --help`",
        Reason::InvalidBatch => "the records were damaged on the way; run the command again",
        Reason::NodeNotFound => "`varve cluster members` lists the servers",
        Reason::GroupNotFound => "`varve group list` lists the consumer groups",
        Reason::GroupNotEmpty => "stop the members first; `varve group describe` shows them",
        Reason::UnknownMember | Reason::StaleMemberEpoch => {
            "other members read the uncommitted records again; run the command again to join the group"
        }
        Reason::TransactionBusy | Reason::OffsetsPending => {
            "run the command again; if this lasts, `varve cluster health` shows what the transaction waits for"
        }
        Reason::TransactionState | Reason::TransactionalIdUnknown => {
            "`varve transaction describe` shows the state of the transactional id"
        }
        Reason::TransactionTimeoutInvalid => {
            "use a shorter timeout, or raise transaction-timeout-max of the servers"
        }
        Reason::TransactionNotFound => "`varve transaction list` lists the transactions",
        Reason::UserNotFound => "`varve user list` lists the users",
        Reason::UserExists => "add --replace to change the password of the user",
        Reason::NotInitialized => {
            "if the server should join a cluster, check its start-join-addrs and its log; otherwise create one with `varve cluster init`"
        }
        Reason::ClusterExists => "`varve cluster info` shows the cluster; new servers join it by themselves",
        Reason::WrongCluster => {
            "run the command on a machine where the addresses in `varve cluster members` lead to the servers"
        }
        Reason::NoLeader => "`varve cluster health` shows why",
        Reason::NotLeader => "the leader has just changed; run the command again",
        Reason::CommitUnknown | Reason::ConnectionLost => {
            "the request may have taken effect; check that before you run the command again"
        }
        Reason::Fenced | Reason::OutOfOrderSequence | Reason::UnknownProducer => {
            "run the command again for the records that are missing"
        }
        Reason::Quota => "delete topics, consumer groups or users that are no longer needed",
        Reason::Overloaded => "run the command again; if this lasts, the server has too much load",
        Reason::Unimplemented => {
            "the server is older than this program; `varve version` shows the version of the program"
        }
        Reason::DiskFull => "free space on the disk of the server; it then accepts records again",
        Reason::DataLoss => "stop the server and run `varve verify` on its data directory",
        Reason::StorageStopped => "check the log and the disk of the server; after a failed sync, restart it",
        Reason::StoreUnavailable => {
            "check the store and the servers' connections to it; then run the command again"
        }
        Reason::StoreRejected => {
            "the servers use the store with their own credentials; a directory must be shared by all of them"
        }
        Reason::BackupNotFound => "`varve backup list STORE` lists the backups",
        Reason::Deadline => {
            "`varve cluster health` shows missing servers and full disks; if there are none, use a longer --timeout"
        }
        Reason::Internal => "this is a bug: report it, with the log of the server",
        _ => return None,
    };
    Some(hint.into())
}

/// Suggests a rule if the policy has none for the action.
fn permission_hint(error: &ApiError) -> String {
    let explain = "`varve acl check` shows which rule of a policy allows or denies a request";
    let value = |key| error.get(key).unwrap_or_default();
    let subject = value(meta::SUBJECT);
    let object = value(meta::OBJECT);
    let action = value(meta::ACTION);
    // A further rule does not help if one denies the action. Messages about consumer groups and transactions already
    // suggest a rule.
    if !value(meta::RULE).starts_with("no rule ")
        || object.starts_with("group:")
        || object.starts_with("transaction:")
    {
        return explain.into();
    }
    // Commands describe a topic before they read or write it.
    let others = if action == "describe" && object != "*" { ", or one with produce or consume" } else { "" };
    format!("the policy needs a rule such as `p, {subject}, {object}, {action}`{others}; {explain}")
}

fn tls_hint(problem: TlsProblem) -> Option<&'static str> {
    Some(match problem {
        TlsProblem::ServerUntrusted => {
            "check the CA in --tls-ca-file, and the server name in --tls-server-name; `varve cert show` shows certificates"
        }
        TlsProblem::ClientRefused => {
            "use a certificate that the CA of the cluster has signed, with --tls-cert-file and --tls-key-file"
        }
        TlsProblem::ServerWithoutTls => {
            "check the port (8400 by default); to connect without TLS, remove the --tls flags and VARVE_TLS_ variables, and add --no-context if the context has certificates"
        }
        TlsProblem::ServerRequiresTls => {
            "use --tls-ca-file, --tls-cert-file and --tls-key-file, or a --context with certificates"
        }
        TlsProblem::NoHandshake => "check --tls-server-name, and that the server supports TLS 1.2 or 1.3",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn io_errors_have_no_number() {
        let error = io::Error::from_raw_os_error(2);
        let failure = Failure::file("read", "/nowhere", &error);
        assert_eq!(failure.message, "cannot read /nowhere: no such file or directory");
        assert_eq!(failure.exit, Exit::NotFound);
    }

    #[test]
    fn a_hint_to_create_a_file_needs_a_missing_file() {
        let hint = |kind: io::ErrorKind| {
            Failure::file("read", "ca.pem", &io::Error::from(kind)).hint_if_not_found("create it").hint
        };
        assert_eq!(hint(io::ErrorKind::NotFound).as_deref(), Some("create it"));
        assert_eq!(hint(io::ErrorKind::PermissionDenied), None);
    }

    #[test]
    fn a_closed_pipe_is_success() {
        let failure = Failure::stdout(&io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(failure.exit, Exit::Success);
        assert!(failure.message.is_empty());
    }

    #[test]
    fn every_error_says_what_to_do() {
        // Their messages say what to do, or no command can cause them.
        let without_hint = [
            Reason::Cancelled,
            Reason::ChangeRefused,
            Reason::ExpectedOffsetMismatch,
            Reason::InvalidRequest,
            Reason::InvalidTopicName,
            Reason::MemberReplaced,
            Reason::NodeNameTaken,
            Reason::ShuttingDown,
            Reason::TopicRecreated,
            Reason::VersionTooOld,
        ];
        for reason in Reason::ALL {
            let error = ApiError::new(*reason, "").with(meta::TLS_PROBLEM, TlsProblem::NoHandshake.name());
            let hint = Failure::api("read", "varve://x", &error).hint;
            assert_eq!(hint.is_none(), without_hint.contains(reason), "{reason}: {hint:?}");
        }
        for problem in TlsProblem::ALL {
            assert!(tls_hint(*problem).is_some(), "{problem:?}");
        }
    }

    #[test]
    fn a_missing_rule_is_suggested() {
        let denied = ApiError::new(Reason::PermissionDenied, "")
            .with(meta::SUBJECT, "alice")
            .with(meta::OBJECT, "events")
            .with(meta::ACTION, "trim");
        let hint = |rule: &str| permission_hint(&denied.clone().with(meta::RULE, rule));
        assert!(hint("no rule of policy.csv allows it").contains("`p, alice, events, trim`"));
        assert!(!hint("rule policy.csv:3: p, alice, events, trim, deny").contains("`p, "));
    }

    #[test]
    fn reasons_have_exit_codes() {
        let exit = |reason| Failure::api("read", "varve://x", &ApiError::new(reason, "")).exit;
        assert_eq!(exit(Reason::Unreachable), Exit::Unavailable);
        assert_eq!(exit(Reason::PermissionDenied), Exit::Auth);
        assert_eq!(exit(Reason::TlsFailed), Exit::Auth);
        assert_eq!(exit(Reason::TopicNotFound), Exit::NotFound);
        assert_eq!(exit(Reason::TopicExists), Exit::Precondition);
        assert_eq!(exit(Reason::OffsetTrimmed), Exit::OutOfRange);
        assert_eq!(exit(Reason::Deadline), Exit::Timeout);
        assert_eq!(exit(Reason::DataLoss), Exit::Unhealthy);
        assert_eq!(exit(Reason::Internal), Exit::General);
    }
}
