//! Generates the Rust code of the messages from `messages.txt`. `src/lib.rs` includes the result.

mod table;

use std::{fmt::Write, ops::RangeInclusive, path::Path};

use crate::table::{Api, Field, Table};

fn main() {
    println!("cargo::rerun-if-changed=messages.txt");
    let table = Table::read();
    let mut code = String::new();
    api_key_code(&mut code, &table.apis).expect("a string");
    for api in &table.apis {
        api_code(&mut code, &table, api).expect("a string");
    }
    let dir = std::env::var_os("OUT_DIR").expect("Cargo sets OUT_DIR");
    std::fs::write(Path::new(&dir).join("messages.rs"), code).expect("OUT_DIR is writable");
}

/// The enum of the APIs with their versions.
fn api_key_code(code: &mut String, apis: &[Api]) -> std::fmt::Result {
    writeln!(code, "/// The APIs that this crate knows, with their numbers.")?;
    writeln!(code, "#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]")?;
    writeln!(code, "pub enum ApiKey {{")?;
    for api in apis {
        writeln!(code, "    {} = {},", api.name, api.key)?;
    }
    writeln!(code, "}}\n\nimpl ApiKey {{\n    /// All of them.")?;
    writeln!(code, "    pub const ALL: [Self; {}] = [", apis.len())?;
    for api in apis {
        writeln!(code, "        Self::{},", api.name)?;
    }
    writeln!(code, "    ];\n\n    pub(crate) fn version_ranges(self) -> Versions {{")?;
    writeln!(code, "        let (served, advertised_min, flexible_min) = match self {{")?;
    for Api { name, versions, advertised_min, flexible_min, .. } in apis {
        writeln!(code, "            Self::{name} => ({versions:?}, {advertised_min}, {flexible_min}),")?;
    }
    writeln!(code, "        }};\n        Versions {{ served, advertised_min, flexible_min }}\n    }}\n}}")
}

fn api_code(code: &mut String, table: &Table, api: &Api) -> std::fmt::Result {
    for name in &api.structs {
        struct_code(code, api, name, &table.structs[name])?;
    }
    let name = &api.name;
    for message in ["Request", "Response"] {
        write!(code, "\nimpl Message for {name}{message} {{\n    const API: ApiKey = ApiKey::{name};\n}}\n")?;
    }
    write!(code, "\nimpl Request for {name}Request {{\n    type Response = {name}Response;\n}}\n")
}

fn struct_code(code: &mut String, api: &Api, name: &str, fields: &[Field]) -> std::fmt::Result {
    let derived = fields.iter().all(|field| field.default.is_none());
    let derive = if derived { "Debug, Clone, PartialEq, Default" } else { "Debug, Clone, PartialEq" };
    write!(code, "\n#[derive({derive})]\npub struct {name} {{\n")?;
    for field in fields {
        if let Some(versions) = &field.versions {
            let first = versions.start();
            let last = versions.end();
            match *last {
                i16::MAX => writeln!(code, "    /// Since version {first}.")?,
                _ if first == last => writeln!(code, "    /// Only in version {first}.")?,
                _ => writeln!(code, "    /// In versions {first} to {last}.")?,
            }
        }
        writeln!(code, "    pub {}: {},", field.name, rust_type(field))?;
    }
    writeln!(code, "}}")?;
    if !derived {
        write!(code, "\nimpl Default for {name} {{\n    fn default() -> Self {{\n")?;
        let values = fields.iter().map(|field| format!("{}: {}", field.name, default(field)));
        literal(code, "", values, "")?;
        write!(code, "    }}\n}}\n")?;
    }

    write!(
        code,
        "\nimpl Wire for {name} {{\n    fn read(from: &mut Decoder) -> Result<Self, DecodeError> {{\n"
    )?;
    let tagged: Vec<&Field> = fields.iter().filter(|field| field.tag.is_some()).collect();
    let values = fields.iter().map(|field| format!("{}: {}", field.name, read(api, field)));
    if tagged.is_empty() {
        literal(code, "let value = ", values, ";")?;
        writeln!(code, "        from.skip_tags()?;")?;
    } else {
        literal(code, "let mut value = ", values, ";")?;
        writeln!(code, "        from.read_tags(|tag, from| match tag {{")?;
        for field in &tagged {
            let tag = field.tag.expect("tagged");
            writeln!(code, "            {tag} => from.read_into(&mut value.{}),", field.name)?;
        }
        writeln!(code, "            _ => Ok(()),\n        }})?;")?;
    }
    write!(code, "        Ok(value)\n    }}\n\n    fn write(&self, to: &mut Encoder) {{\n")?;
    for field in fields.iter().filter(|field| field.tag.is_none()) {
        write_code(code, api, field)?;
    }
    if tagged.is_empty() {
        writeln!(code, "        to.write_no_tags();")?;
    } else {
        writeln!(code, "        let mut tags = to.tags();")?;
        for field in tagged {
            let name = &field.name;
            let tag = field.tag.expect("tagged");
            writeln!(
                code,
                "        if {} {{\n            tags.push({tag}, &self.{name});\n        }}",
                is_not_default(api, field)
            )?;
        }
        writeln!(code, "        to.write_tags(tags);")?;
    }
    write!(code, "    }}\n}}\n")
}

/// Writes a struct literal.
fn literal(
    code: &mut String,
    before: &str,
    fields: impl Iterator<Item = String>,
    after: &str,
) -> std::fmt::Result {
    writeln!(code, "        {before}Self {{")?;
    for field in fields {
        writeln!(code, "            {field},")?;
    }
    writeln!(code, "        }}{after}")
}

fn rust_type(field: &Field) -> String {
    let element = match field.kind.as_str() {
        "int8" => "i8",
        "int16" if field.name.ends_with("error_code") => "ErrorCode",
        "int16" => "i16",
        "int32" => "i32",
        "int64" => "i64",
        "float64" => "f64",
        "string" => "String",
        "uuid" => "[u8; 16]",
        "bytes" | "records" => "Bytes",
        "batches" => "Vec<Bytes>",
        other => other,
    };
    let value = if field.array { format!("Vec<{element}>") } else { element.to_owned() };
    if field.nullable.is_some() { format!("Option<{value}>") } else { value }
}

fn default(field: &Field) -> String {
    let kind = rust_type(field);
    match (&field.default, kind.as_str()) {
        (Some(value), _) if value == &i32::MIN.to_string() => "i32::MIN".to_owned(),
        (Some(value), _) if value == &i32::MAX.to_string() => "i32::MAX".to_owned(),
        (Some(value), _) => value.clone(),
        (None, "bool") => "false".to_owned(),
        (None, "i8" | "i16" | "i32" | "i64") => "0".to_owned(),
        (None, "[u8; 16]") => "[0; 16]".to_owned(),
        (None, "String") => "String::new()".to_owned(),
        (None, "ErrorCode") => "ErrorCode::NONE".to_owned(),
        (None, _) if kind.starts_with("Option") => "None".to_owned(),
        (None, _) if kind.starts_with("Vec") => "Vec::new()".to_owned(),
        (None, _) => format!("{kind}::default()"),
    }
}

/// The condition that a version is among `versions`. `None` if that is true for `all` versions.
fn condition(
    all: &RangeInclusive<i16>,
    versions: Option<&RangeInclusive<i16>>,
    version: &str,
) -> Option<String> {
    let versions = versions?;
    match (versions.start() <= all.start(), versions.end() >= all.end()) {
        (true, true) => None,
        (true, false) => Some(format!("{version} <= {}", versions.end())),
        (false, true) => Some(format!("{version} >= {}", versions.start())),
        (false, false) => Some(format!("({versions:?}).contains(&{version})")),
    }
}

fn read(api: &Api, field: &Field) -> String {
    let present = condition(&api.versions, field.versions.as_ref(), "from.version");
    match (present, &field.default) {
        _ if field.tag.is_some() => default(field),
        _ if field.kind == "batches" => "from.read_batches()?".to_owned(),
        (None, _) => "from.read()?".to_owned(),
        (Some(present), None) => format!("from.read_if({present})?"),
        (Some(present), Some(_)) => format!("from.read_or({present}, {})?", default(field)),
    }
}

fn write_code(code: &mut String, api: &Api, field: &Field) -> std::fmt::Result {
    let name = &field.name;
    let present = condition(&api.versions, field.versions.as_ref(), "to.version");
    let nullable = condition(&api.versions, field.nullable.as_ref(), "to.version");
    match (present, nullable) {
        _ if field.kind == "batches" => writeln!(code, "        to.write_batches(&self.{name});"),
        (None, None) => writeln!(code, "        to.write(&self.{name});"),
        (Some(present), None) => writeln!(code, "        to.write_if({present}, &self.{name});"),
        (None, Some(nullable)) => writeln!(code, "        to.write_or_empty({nullable}, &self.{name});"),
        (Some(present), Some(nullable)) => {
            writeln!(
                code,
                "        if {present} {{\n            to.write_or_empty({nullable}, &self.{name});\n        }}"
            )
        }
    }
}

/// The condition that a tagged field must be written, because it does not have its default.
fn is_not_default(api: &Api, field: &Field) -> String {
    let name = &field.name;
    let is_not_default = match default(field).as_str() {
        "false" => format!("self.{name}"),
        "None" => format!("self.{name}.is_some()"),
        "Vec::new()" => format!("!self.{name}.is_empty()"),
        default => format!("self.{name} != {default}"),
    };
    // Only flexible versions have tagged fields.
    let flexible = api.flexible_min..=*api.versions.end();
    match condition(&flexible, field.versions.as_ref(), "to.version") {
        Some(present) => format!("{present} && {is_not_default}"),
        None => is_not_default,
    }
}
