//! Checks that the table of required permissions (`varve_authz::RPCS`) matches the gRPC services.

use std::collections::BTreeSet;

use prost::Message;
use varve_api::prost_types::FileDescriptorSet;
use varve_authz::{Action, RPCS, Requirement, RpcObject};

/// The descriptors of all services of a server.
const DESCRIPTORS: [&[u8]; 3] = [
    varve_api::FILE_DESCRIPTOR_SET,
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
];

/// All RPCs, each with the type of its request.
fn calls() -> Vec<(String, String)> {
    let mut calls = Vec::new();
    for descriptors in DESCRIPTORS {
        for file in FileDescriptorSet::decode(descriptors).unwrap().file {
            for service in &file.service {
                let call = |method: &str| format!("{}.{}/{method}", file.package(), service.name());
                calls.extend(
                    service.method.iter().map(|method| (call(method.name()), method.input_type().to_owned())),
                );
            }
        }
    }
    calls
}

#[test]
fn table_has_exactly_the_existing_rpcs() {
    let calls: BTreeSet<String> = calls().into_iter().map(|(call, _)| call).collect();
    let rows: BTreeSet<String> = RPCS.iter().map(|rule| rule.method.to_owned()).collect();
    let missing: Vec<_> = calls.difference(&rows).collect();
    assert!(missing.is_empty(), "add the required permissions to varve-authz/src/rpc.rs: {missing:?}");
    let removed: Vec<_> = rows.difference(&calls).collect();
    assert!(removed.is_empty(), "remove these RPCs, which no longer exist: {removed:?}");
}

#[test]
fn rpcs_with_a_topic_require_a_permission_for_it() {
    let descriptors = FileDescriptorSet::decode(varve_api::FILE_DESCRIPTOR_SET).unwrap();
    let messages: Vec<_> = descriptors
        .file
        .iter()
        .flat_map(|file| {
            let named = |name: &str| format!(".{}.{name}", file.package());
            file.message_type.iter().map(move |message| (named(message.name()), message))
        })
        .collect();
    for (call, request) in calls() {
        let Some((_, message)) = messages.iter().find(|(name, _)| *name == request) else { continue };
        let names_topic = message.field.iter().any(|field| field.name() == "topic");
        let requirement = RPCS.iter().find(|rule| rule.method == call).unwrap().requirement;
        if names_topic {
            let about_it = matches!(requirement, Requirement::Allowed(_, RpcObject::Topic));
            // A leadership transfer and a recovery are tasks of operators, so they require a permission for the cluster.
            let moves_leaders = requirement == Requirement::Allowed(Action::Admin, RpcObject::Cluster);
            assert!(about_it || moves_leaders, "{call} has a topic, but requires no permission for it");
        }
    }
}

#[test]
fn only_health_is_public_and_only_join_is_for_peers() {
    for rule in RPCS {
        let is_health = rule.method.starts_with("grpc.health.v1.Health/");
        assert_eq!(rule.requirement == Requirement::Anyone, is_health, "{}", rule.method);
        let is_join = rule.method == "varve.v1.ClusterService/JoinCluster";
        assert_eq!(rule.requirement == Requirement::Peer, is_join, "{}", rule.method);
    }
}
