//! Every command that can be decoded can be applied. Every node applies it, so a panic would stop all nodes.

use proptest::prelude::*;
use serde_json::{Value, json};
use varve_controller::{Command, Metadata};

const COMMANDS_MAX: usize = 40;

/// Small numbers, which often refer to the same objects, and the limits of the types.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..6_u64, 1 => prop::sample::select(vec![
        i16::MAX as u64, u32::MAX.into(), i64::MAX as u64, u64::MAX - 1, u64::MAX,
    ])]
}

fn numbers() -> impl Strategy<Value = Vec<u64>> {
    prop::collection::vec(number(), 0..4)
}

fn name() -> impl Strategy<Value = String> {
    prop::sample::select(vec!["a", "b", "", ".", "a b", "\u{0}", "long-name"]).prop_map(str::to_owned)
}

fn command() -> impl Strategy<Value = Value> {
    let parts = (name(), number(), number(), numbers(), number(), any::<bool>());
    (0..22, parts).prop_map(|(kind, (name, a, b, list, c, flag))| match kind {
        0 => json!({"command": "create_topic", "topic": name, "partitions": a, "replication_factor": b, "created_ms": c, "alive": list}),
        1 => json!({"command": "alter_topic", "topic": name, "partitions": a, "replication_factor": flag.then_some(c), "settings": {"retention_ms": b}, "alive": list}),
        2 => json!({"command": "delete_topic", "topic": name}),
        3 => json!({"command": "init_producer", "name": name}),
        4 => json!({"command": "init_producer", "name": name, "owner": {"subject": "s", "take_over": flag}}),
        5 => json!({"command": "allocate_producer_ids", "count": a, "secret": "s"}),
        6 => json!({"command": "register_node", "name": name, "rpc_addr": "h:1", "gossip_addr": "h:2", "rack": "", "feature_level": 1}),
        7 => json!({"command": "update_node", "node": a, "rpc_addr": "h:1", "gossip_addr": name, "feature_level": 1}),
        8 => json!({"command": "drain_node", "node": a, "drain": flag}),
        9 => json!({"command": "remove_node", "node": a}),
        10 => json!({"command": "place_replicas", "partition": a, "replicas": list, "generation": b}),
        11 => json!({"command": "set_user", "name": name, "user": {"scram_sha_256": "a", "scram_sha_512": "b", "password_set_ms": c}, "replace": flag, "decoy_secret": "s"}),
        12 => json!({"command": "delete_user", "name": name}),
        13 => json!({"command": "recover_partition", "partition": a, "replica": b, "non_voters": list, "generation": c}),
        14 => json!({"command": "recover_controller", "lost": list}),
        15 => json!({"command": "recreate_partition", "partition": a, "replica": b, "non_voters": list, "generation": c}),
        16 => json!({"command": "maintain_node", "node": a, "started_ms": c, "duration_ms": b}),
        17 => json!({"command": "create_internal_topic", "kind": "groups", "created_ms": c, "alive": list}),
        18 => json!({"command": "raise_feature_level", "level": a}),
        19 => json!({"command": "set_verifiers", "name": name, "verifiers": {"sha512": flag.then_some("b")}, "password_set_ms": c, "decoy_secret": "s"}),
        20 => json!({"command": "readmit_node", "name": name}),
        _ => json!({"command": "report", "node": a, "leading": [{"partition": b, "term": c, "settled": a, "stalled": a}], "damaged": list}),
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(2000))]
    #[test]
    fn every_decoded_command_can_be_applied(commands in prop::collection::vec(command(), 0..COMMANDS_MAX)) {
        let mut metadata = Metadata::default();
        // Topics need a node.
        let first = json!({"command": "register_node", "name": "first", "rpc_addr": "h:1", "gossip_addr": "h:2", "rack": "", "feature_level": 1});
        for command in std::iter::once(first).chain(commands) {
            if let Ok(command) = Command::decode(command.to_string().as_bytes()) {
                drop(metadata.apply(&command));
            }
        }
        let stored = serde_json::to_vec(&metadata).unwrap();
        prop_assert_eq!(serde_json::from_slice::<Metadata>(&stored).unwrap(), metadata);
    }
}
