//! Tests that the modules of this crate depend on each other in one direction. `ARCHITECTURE.md` describes the layers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

use regex::Regex;

/// The layers, from the bottom. A module may only use those that are listed before it, except in its tests.
const LAYERS: [&[&str]; 6] = [
    &["limits", "shutdown", "metrics", "error", "access", "memory_budget", "cpu_pool"],
    &["cluster", "users"],
    &["local_topics", "forward", "health", "replicas"],
    &["topics", "route", "produce", "fetch", "admin"],
    &["shards", "groups"],
    &["cluster_health", "broker", "peer_service"],
];

/// The only exception: this module and the later ones may use the type `Broker`, since requests are its methods. Each of
/// its methods and fields counts as a part of the module that defines the method, or the type of the field.
const FIRST_USER_OF_BROKER: &str = "route";

#[test]
fn modules_only_use_earlier_ones() {
    let src = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let lib = fs::read_to_string(src.join("lib.rs")).unwrap();
    let order = LAYERS.concat();
    let declared = captures(r"(?m)^(#\[cfg\(test\)\]\n)?(?:pub\S* )?mod (\w+);", &lib);
    let declared = declared.iter().filter(|[only_tests, _]| only_tests.is_empty()).map(|[_, name]| *name);
    assert_eq!(
        BTreeSet::from_iter(declared),
        BTreeSet::from_iter(order.clone()),
        "list each module in LAYERS"
    );

    let mut re_exported = BTreeMap::new();
    for [module, items] in captures(r"use (?:crate::|self::)?(\w+)::([^;]+);", &lib) {
        re_exported.extend(words(items).map(|item| (item, module)));
    }
    let code: BTreeMap<&str, String> =
        order.iter().map(|module| (*module, read_code(&src.join(module), 1))).collect();
    let members = broker_members(&code);
    let rank = |module: &str| order.iter().position(|listed| *listed == module);
    let mut violations = BTreeSet::new();
    for (module, code) in &code {
        let may_use_broker = rank(module) >= rank(FIRST_USER_OF_BROKER);
        let mut used = Vec::new();
        for [path] in captures(r"\bcrate::((?:\w+::)*(?:\{[^;]*\}|\w+|\*))", code) {
            assert_ne!(path, "*", "{module} imports the whole crate");
            // In `crate::{a::B, C}`, any word can be a module or a re-export.
            let names = words(path).take(if path.starts_with('{') { usize::MAX } else { 1 });
            for name in
                names.filter(|name| !may_use_broker || (*name != "Broker" && path != "broker::Broker"))
            {
                used.push((name, *re_exported.get(name).unwrap_or(&name)));
            }
        }
        let mut accesses = captures(r"\bbroker\s*\.(\w+)", code);
        for [methods] in captures(IMPL_BROKER, code) {
            accesses.extend(captures(r"\bself\s*\.(\w+)", methods));
        }
        used.extend(accesses.into_iter().filter_map(|[name]| Some((name, *members.get(name)?))));
        for (name, owner) in used.into_iter().filter(|(_, owner)| rank(owner) > rank(module)) {
            violations.insert(format!("`{module}` uses `{name}` of `{owner}`"));
        }
    }
    assert!(
        violations.is_empty(),
        "move these to a lower layer, or pass them in from above: {violations:#?}"
    );
}

const IMPL_BROKER: &str = r"(?ms)^impl Broker \{(.*?)^\}";

/// The module that each method and field of `Broker` belongs to.
fn broker_members<'a>(code: &'a BTreeMap<&str, String>) -> BTreeMap<&'a str, &'a str> {
    let mut members = BTreeMap::new();
    let [fields] = captures(r"(?ms)^pub struct Broker \{(.*?)^\}", &code["broker"])[0];
    for [module, items] in captures(r"use crate::(\w+)::([^;]+);", &code["broker"]) {
        for [field, field_type] in captures(r"(\w+): (\w+)", fields) {
            if words(items).any(|item| item == field_type) {
                members.insert(field, module);
            }
        }
    }
    for (module, code) in code {
        for [methods] in captures(IMPL_BROKER, code) {
            members.extend(captures(r"\bfn (\w+)", methods).into_iter().map(|[name]| (name, *module)));
        }
    }
    members
}

/// The code of a module `depth` levels below the root, and of those in it, without comments and tests. Paths that reach
/// the root by `super` begin with `crate`.
fn read_code(module: &Path, depth: usize) -> String {
    let text = fs::read_to_string(module.with_extension("rs"))
        .or_else(|_| fs::read_to_string(module.join("mod.rs")))
        .unwrap();
    let without_tests = text.split("#[cfg(test)]\nmod tests {").next().unwrap();
    let lines: Vec<&str> =
        without_tests.lines().filter(|line| !line.trim_start().starts_with("//")).collect();
    let mut code = lines.join("\n").replace(&"super::".repeat(depth), "crate::");
    for [name] in captures(r"(?m)^(?:pub\S* )?mod (\w+);", without_tests) {
        if name != "tests" {
            code.push('\n');
            code.push_str(&read_code(&module.join(name), depth + 1));
        }
    }
    code
}

/// The groups of each match. A group that does not take part is empty.
fn captures<'a, const N: usize>(pattern: &str, text: &'a str) -> Vec<[&'a str; N]> {
    let pattern = Regex::new(pattern).unwrap();
    let matches = pattern.captures_iter(text);
    matches
        .map(|groups| std::array::from_fn(|i| groups.get(i + 1).map_or("", |group| group.as_str())))
        .collect()
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_').filter(|word| !word.is_empty())
}
