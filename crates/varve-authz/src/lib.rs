//! Access control.
//!
//! A [`Policy`] consists of a model and a list of rules. Invalid policies are rejected with the line of the
//! error. It decides whether a subject may perform an [`Action`] on an [`Object`], and returns the decisive
//! rule. Both files have the format of Casbin. Rules are indexed by subject and object. Standard matchers are
//! compiled to plain comparisons, and Casbin evaluates all others. An [`Authorizer`] holds the current policy, caches
//! Casbin's decisions, and notifies streams of changes. A [`PolicyWatcher`] reloads the policy when its files change.
//! [`RPCS`] lists the required permission of each RPC.
//!
//! This crate must not depend on the network, gRPC, certificates, Raft or topics: it only evaluates names.
//! Start reading at [`Action`], then [`Policy`], then [`Authorizer`].

mod action;
mod authorizer;
mod cache;
mod engine;
mod error;
mod limits;
mod model;
mod policy;
mod roles;
mod rpc;
mod rule;
mod watcher;

pub use action::{Action, Object, UnknownAction};
pub use authorizer::{Authorizer, StreamPermission};
pub use error::{PolicyError, Problem};
pub use limits::{POLICY_FILE_BYTES_MAX, SUBJECT_BYTES_MAX};
pub use model::Model;
pub use policy::{ApplicableRule, Policy};
pub use rpc::{RPCS, Requirement, RpcObject, RpcRule, rpc_rule};
pub use rule::{Basis, Decision, Effect, Rule};
pub use watcher::{PolicySource, PolicyWatcher};
