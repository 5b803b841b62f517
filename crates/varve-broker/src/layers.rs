//! Tests that the modules of this crate depend on each other in one direction. `ARCHITECTURE.md` describes the layers.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use regex::Regex;

/// The layers, from the bottom. A module may only use those that are listed before it, except in its tests.
const LAYERS: [&[&str]; 7] = [
    &[
        "limits",
        "shutdown",
        "metrics",
        "error",
        "access",
        "memory_budget",
        "cpu_pool",
        "failing_work",
        "stores",
    ],
    &["cluster", "users"],
    &["local_topics", "forward", "health", "replicas"],
    &["topics", "route", "produce", "fetch", "admin"],
    &["shards", "transactions", "groups", "markers"],
    &["archive_requests", "cut", "remote", "import", "backup", "branch"],
    &["cluster_health", "broker", "peer_service"],
];

/// The only exception to that order: this module and the later ones may use the type `Broker`, since requests are its methods. Each of
/// its methods and fields counts as a part of the module that defines the method, or the type of the field.
const FIRST_USER_OF_BROKER: &str = "route";

/// The only files of one directory that may import each other: both contain methods of `Shard`.
const ALLOWED_CIRCLE: (&str, &str) = ("groups/shard", "groups/classic");

#[test]
fn modules_only_use_earlier_ones() {
    let lib = fs::read_to_string(src().join("lib.rs")).unwrap();
    let declared = captures(r"(?m)^(#\[cfg\(test\)\]\n)?(?:pub\S* )?mod (\w+);", &lib);
    let declared = declared.iter().filter(|[only_tests, _]| only_tests.is_empty()).map(|[_, name]| *name);
    assert_eq!(
        BTreeSet::from_iter(declared),
        BTreeSet::from_iter(LAYERS.concat()),
        "list each module in LAYERS"
    );
    let violations = violations(&read_modules());
    assert!(
        violations.is_empty(),
        "move these to a lower layer, or pass them in from above: {violations:#?}"
    );
}

#[test]
fn indirect_uses_are_found() {
    let mut code = read_modules();
    code.insert("users", "use crate::{Broker, cluster::ClusterView};".to_owned());
    code.insert("health", "crate::PeerService::new(peers)".to_owned());
    code.insert("route", "impl Broker {\n    self.groups;\n}\nbroker.trim()".to_owned());
    let expected = [
        "`health` uses `PeerService` of `peer_service`",
        "`route` uses `groups` of `shards`",
        "`route` uses `trim` of `admin`",
        "`users` uses `Broker` of `broker`",
    ];
    let found = violations(&code);
    assert!(expected.iter().all(|violation| found.contains(*violation)), "{found:#?}");
}

#[test]
fn files_of_a_directory_do_not_import_each_other_in_a_circle() {
    let mut imports = BTreeSet::new();
    for module in LAYERS.concat() {
        for file in fs::read_dir(src().join(module)).into_iter().flatten() {
            let path = file.unwrap().path().with_extension("");
            if path.ends_with("mod") {
                continue;
            }
            let name = format!("{module}/{}", path.file_name().unwrap().display());
            for [sibling] in captures(r"\bsuper::(\w+)", &read_code(&path, 2)) {
                imports.insert((name.clone(), format!("{module}/{sibling}")));
            }
        }
    }
    assert!(imports.remove(&(ALLOWED_CIRCLE.0.to_owned(), ALLOWED_CIRCLE.1.to_owned())));
    // Removes the imports of files that import nothing. Only circles remain, and the files that use them.
    let leads_on =
        |to: &String, imports: &BTreeSet<(String, String)>| imports.iter().any(|(from, _)| from == to);
    while let Some(last) = imports.iter().find(|(_, to)| !leads_on(to, &imports)).cloned() {
        imports.remove(&last);
    }
    assert!(imports.is_empty(), "these imports contain a circle: {imports:?}");
}

fn src() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("src")
}

fn read_modules() -> BTreeMap<&'static str, String> {
    LAYERS.concat().into_iter().map(|module| (module, read_code(&src().join(module), 1))).collect()
}

/// What modules use of later ones: by a path, by a re-export of `lib.rs`, or as a member of `Broker`.
fn violations(code: &BTreeMap<&str, String>) -> BTreeSet<String> {
    let lib = fs::read_to_string(src().join("lib.rs")).unwrap();
    let mut re_exported = BTreeMap::new();
    for [module, items] in captures(r"use (?:crate::|self::)?(\w+)::([^;]+);", &lib) {
        re_exported.extend(words(items).map(|item| (item, module)));
    }
    let order = LAYERS.concat();
    let members = broker_members(code);
    let rank = |module: &str| order.iter().position(|listed| *listed == module);
    let mut violations = BTreeSet::new();
    for (module, code) in code {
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
    violations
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
