//! The table of messages, `messages.txt`. The tests also use this module.

use std::{collections::BTreeMap, ops::RangeInclusive};

type Versions = RangeInclusive<i16>;

pub(crate) struct Api {
    pub(crate) name: String,
    pub(crate) key: i16,
    pub(crate) versions: Versions,
    /// The first version with the compact encoding.
    pub(crate) flexible_min: i16,
    pub(crate) advertised_min: i16,
    /// The structs that are defined in this API, with the request and the response.
    pub(crate) structs: Vec<String>,
}

pub(crate) struct Field {
    pub(crate) name: String,
    pub(crate) array: bool,
    /// The type, or that of an element.
    pub(crate) kind: String,
    /// `None`: all versions of the struct.
    pub(crate) versions: Option<Versions>,
    /// The versions in which the field can be null. The type in Rust is an `Option` if there are any.
    pub(crate) nullable: Option<Versions>,
    pub(crate) tag: Option<u32>,
    pub(crate) default: Option<String>,
}

pub(crate) struct Table {
    pub(crate) apis: Vec<Api>,
    pub(crate) structs: BTreeMap<String, Vec<Field>>,
}

/// Parses `1`, `1-3` or `1+`. The latter has no end.
fn versions(text: &str) -> Versions {
    let number = |text: &str| text.parse::<i16>().expect("a version");
    match (text.strip_suffix('+'), text.split_once('-')) {
        (Some(first), _) => number(first)..=i16::MAX,
        (_, Some((first, last))) => number(first)..=number(last),
        _ => number(text)..=number(text),
    }
}

impl Table {
    pub(crate) fn read() -> Self {
        let text = include_str!("../messages.txt");
        let mut table = Self { apis: Vec::new(), structs: BTreeMap::new() };
        // The structs around the current line.
        let mut parents: Vec<String> = Vec::new();
        for line in text.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
            let depth = (line.len() - line.trim_start().len()) / 2;
            let mut words = line.split_whitespace();
            let name = words.next().expect("a name").to_owned();
            if name == "api" {
                table.apis.push(Api::parse(words));
            } else if depth == 0 {
                parents = vec![table.define(name)];
            } else {
                parents.truncate(depth);
                let field = Field::parse(name, words);
                let kind = field.kind.clone();
                let parent = parents.last().expect("fields belong to a struct");
                // The first field of a struct defines it.
                if !table.structs.contains_key(parent) {
                    table.define(parent.clone());
                }
                table.structs.get_mut(parent).expect("defined").push(field);
                parents.push(kind);
            }
        }
        table
    }

    fn define(&mut self, name: String) -> String {
        assert!(self.structs.insert(name.clone(), Vec::new()).is_none(), "{name} is defined twice");
        self.apis.last_mut().expect("an API comes first").structs.push(name.clone());
        name
    }
}

/// Splits `key=value`.
fn option(word: &str) -> (&str, Option<&str>) {
    word.split_once('=').map_or((word, None), |(key, value)| (key, Some(value)))
}

impl Api {
    fn parse<'a>(mut words: impl Iterator<Item = &'a str>) -> Self {
        let name = words.next().expect("a name").to_owned();
        let key = words.next().expect("a key").parse().expect("a key");
        let versions = versions(words.next().expect("versions"));
        let advertised_min = *versions.start();
        let mut api =
            Self { name, key, versions, flexible_min: i16::MAX, advertised_min, structs: Vec::new() };
        for word in words {
            match option(word) {
                ("flexible", Some(value)) => api.flexible_min = *self::versions(value).start(),
                ("advertised", Some(value)) => api.advertised_min = value.parse().expect("a version"),
                _ => panic!("{word} is not known"),
            }
        }
        api
    }
}

impl Field {
    fn parse<'a>(name: String, mut words: impl Iterator<Item = &'a str>) -> Self {
        let kind = words.next().expect("a type");
        let array = kind.starts_with("[]");
        let kind = kind.trim_start_matches("[]").to_owned();
        let mut field = Self { name, array, kind, versions: None, nullable: None, tag: None, default: None };
        for word in words {
            match option(word) {
                ("null", None) => field.nullable = Some(0..=i16::MAX),
                ("null", Some(value)) => field.nullable = Some(versions(value)),
                ("tag", Some(value)) => field.tag = Some(value.parse().expect("a tag")),
                ("default", Some(value)) => field.default = Some(value.to_owned()),
                (value, _) => field.versions = Some(versions(value)),
            }
        }
        field
    }
}
