//! Where settings are given: flags, environment variables, and the configuration file.

use std::collections::BTreeMap;
use std::error::Error;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Args, Command, FromArgMatches};
use granit_parser::Marker;

use super::file::{self, Entry};
use super::settings::{ServerSettings, arguments, command, is_list, join, key};
use crate::context::CLIENT_VARIABLES;
use crate::failure::{Exit, Failure};
use crate::text::similar_name;

const VARIABLE_PREFIX: &str = "VARVE_";
const CONFIG_FILE: &str = "config-file";

/// The settings that were given as flags of `varve server`, by key.
#[derive(Debug, Default, Clone)]
pub(crate) struct ServerFlags(BTreeMap<String, OsString>);

/// The settings that were given anywhere, by key. A flag replaces an environment variable, and both replace the file.
#[derive(Debug, Default)]
pub(super) struct Sources(BTreeMap<String, Given>);

#[derive(Debug)]
struct Given {
    value: OsString,
    /// The setting and its place, for messages: `--rack`, `VARVE_RACK` or `varve.yaml:3:1: rack`.
    origin: String,
}

impl Sources {
    /// Collects the settings from all sources.
    ///
    /// # Errors
    /// If the file cannot be read, or a source has an unknown setting.
    pub(super) fn collect(
        flags: &ServerFlags,
        variables: impl IntoIterator<Item = (OsString, OsString)>,
    ) -> Result<Self, Failure> {
        let mut sources = Self::default();
        let known = arguments();
        for (name, value) in variables {
            sources.add_variable(&name, value, &known)?;
        }
        for (key, value) in &flags.0 {
            let given = Given { value: value.clone(), origin: format!("--{key}") };
            sources.0.insert(key.clone(), given);
        }
        if let Some(file) = sources.0.get(CONFIG_FILE) {
            sources.add_file(&PathBuf::from(&file.value), &known)?;
        }
        Ok(sources)
    }

    /// Whether a setting was given.
    pub(super) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    /// A setting with the place where it was given, for messages.
    pub(super) fn origin<'a>(&'a self, key: &'a str) -> &'a str {
        self.0.get(key).map_or(key, |given| &given.origin)
    }

    /// Checks all values. Also returns every setting that has a value, given or by default, as text.
    ///
    /// # Errors
    /// If a value is invalid, or a required setting is missing.
    pub(super) fn parse(&self) -> Result<(ServerSettings, Vec<(String, String)>), Failure> {
        let flags = self.0.iter().map(|(key, given)| {
            let mut flag = OsString::from(format!("--{key}="));
            flag.push(&given.value);
            flag
        });
        let matches = command().try_get_matches_from(flags).map_err(|error| self.invalid(&error))?;
        let settings = ServerSettings::from_arg_matches(&matches).map_err(|error| self.invalid(&error))?;
        let text = |argument: &Arg| {
            let values = matches.get_raw(argument.get_id().as_str())?;
            Some((key(argument).to_owned(), join(values).to_string_lossy().into_owned()))
        };
        Ok((settings, arguments().iter().filter_map(text).collect()))
    }

    /// Replaces the flag in an error of clap with the place where the value was given.
    fn invalid(&self, error: &clap::Error) -> Failure {
        // For example `--rpc-port <PORT>`.
        let argument = match error.get(ContextKind::InvalidArg) {
            Some(ContextValue::String(argument)) => argument.as_str(),
            Some(ContextValue::Strings(arguments)) => arguments.first().map_or("", String::as_str),
            _ => "",
        };
        let key = argument.trim_start_matches('-').split([' ', '[', '=']).next().unwrap_or_default();
        if error.kind() == ErrorKind::MissingRequiredArgument {
            let variable = format!("{VARIABLE_PREFIX}{}", key.to_uppercase().replace('-', "_"));
            return Failure::usage(format!("{key} is not set"))
                .hint(format!("use --{key}, {variable}, or {key}: in the configuration file"));
        }
        let problem = match (error.source(), error.get(ContextKind::ValidValue)) {
            (Some(source), _) => source.to_string(),
            (None, Some(ContextValue::Strings(valid))) if !valid.is_empty() => {
                format!("use {}", valid.join(", "))
            }
            // For a path, only an empty text is invalid.
            _ => "it is empty".into(),
        };
        let value =
            self.0.get(key).map_or_else(String::new, |given| given.value.to_string_lossy().into_owned());
        Failure::usage(format!("{}: invalid value {value:?}: {problem}", self.origin(key)))
    }

    /// Adds the setting of a variable. Ignores empty ones: service managers and containers often pass on unset
    /// variables as empty.
    fn add_variable(&mut self, name: &OsStr, value: OsString, known: &[Arg]) -> Result<(), Failure> {
        let Some(name) = name.to_str() else { return Ok(()) };
        let Some(suffix) = name.strip_prefix(VARIABLE_PREFIX) else { return Ok(()) };
        if CLIENT_VARIABLES.contains(&name) || is_service_link(name, &value.to_string_lossy()) {
            return Ok(());
        }
        let setting = suffix.to_ascii_lowercase().replace('_', "-");
        let argument = find(known, &setting).ok_or_else(|| unknown(name, &setting, known))?;
        if !value.is_empty() {
            self.0.insert(key(argument).to_owned(), Given { value, origin: name.to_owned() });
        }
        Ok(())
    }

    fn add_file(&mut self, path: &Path, known: &[Arg]) -> Result<(), Failure> {
        let text = std::fs::read_to_string(path).map_err(|error| {
            let failure = Failure::file("read the configuration file", path.display(), &error);
            // Also if the file does not exist: the setting `config-file` is wrong.
            Failure { exit: Exit::Usage, ..failure }
        })?;
        let place = |at: &Marker| format!("{}:{}:{}", path.display(), at.line(), at.col() + 1);
        let entries = file::parse(&text, |name| find(known, name).is_some_and(is_list)).map_err(|error| {
            Failure::usage(format!("{}: {}", place(error.marker()), error.info()))
                .hint("write one `key: value` per line")
        })?;
        for Entry { key: name, at, value } in entries {
            let place = place(&at);
            if name == CONFIG_FILE || find(known, &name).is_none() {
                return Err(unknown(&place, &name, known));
            }
            let origin = format!("{place}: {name}");
            let value = value.ok_or_else(|| Failure::usage(format!("{origin}: it has no value")))?;
            self.0.entry(name).or_insert(Given { value: value.into(), origin });
        }
        Ok(())
    }
}

fn find<'a>(known: &'a [Arg], name: &str) -> Option<&'a Arg> {
    known.iter().find(|argument| key(argument) == name)
}

fn unknown(place: &str, name: &str, known: &[Arg]) -> Failure {
    let similar = similar_name(name, known.iter().map(key).filter(|key| *key != CONFIG_FILE));
    let similar = similar.map_or_else(String::new, |similar| format!(": did you mean {similar:?}?"));
    Failure::usage(format!("{place}: unknown setting {name:?}{similar}"))
        .hint("`varve server --help` lists the settings")
}

/// Whether Kubernetes set a variable. It describes a service called `varve` to each container as `VARVE_SERVICE_HOST`,
/// `VARVE_SERVICE_PORT_GRPC`, `VARVE_PORT=tcp://...`, `VARVE_PORT_8400_TCP_ADDR` and so on.
fn is_service_link(name: &str, value: &str) -> bool {
    let is_url = ["tcp://", "udp://", "sctp://"].iter().any(|scheme| value.starts_with(scheme));
    let begins_with_port = |(_, rest): (&str, &str)| rest.starts_with(|c: char| c.is_ascii_digit());
    name.ends_with("_SERVICE_HOST")
        || name.ends_with("_SERVICE_PORT")
        || name.contains("_SERVICE_PORT_")
        || (name.ends_with("_PORT") && is_url)
        || name.split_once("_PORT_").is_some_and(begins_with_port)
}

impl Args for ServerFlags {
    fn augment_args(command: Command) -> Command {
        // A required setting can also come from the environment or the file.
        command.args(arguments().into_iter().map(|argument| argument.required(false)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl FromArgMatches for ServerFlags {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut flags = Self::default();
        flags.update_from_arg_matches(matches)?;
        Ok(flags)
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        for argument in arguments() {
            let id = argument.get_id().as_str();
            if matches.value_source(id) == Some(ValueSource::CommandLine) {
                self.0.insert(key(&argument).to_owned(), join(matches.get_raw(id).unwrap_or_default()));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
impl ServerFlags {
    /// Flags for tests.
    pub(crate) fn of(flags: &[(&str, &str)]) -> Self {
        Self(flags.iter().map(|(key, value)| ((*key).to_owned(), value.into())).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(variables: &[(&str, &str)]) -> Result<Vec<String>, String> {
        let variables = variables.iter().map(|(name, value)| (name.into(), value.into()));
        let sources = Sources::collect(&ServerFlags::default(), variables);
        sources.map(|sources| sources.0.into_keys().collect()).map_err(|failure| failure.message)
    }

    fn read(text: &str) -> Result<Vec<(String, String)>, String> {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("v.yaml");
        std::fs::write(&path, text).expect("written");
        let mut sources = Sources::default();
        let read = sources.add_file(&path, &arguments());
        read.map_err(|failure| failure.message.replace(&format!("{}/", dir.path().display()), ""))?;
        let text = |(key, given): (String, Given)| (key, given.value.into_string().expect("text"));
        Ok(sources.0.into_iter().map(text).collect())
    }

    #[test]
    fn variables_of_the_server_are_read() {
        let variables = [
            ("HOME", "/"),
            ("VARVE_DATA_DIR", "/tmp/v"),
            ("VARVE_SERVER", "varve://x"),
            ("VARVE_TLS_CA_FILE", "ca.pem"),
            ("VARVE_NODE_NAME", ""),
        ];
        assert_eq!(keys(&variables), Ok(vec!["data-dir".to_owned()]));
    }

    #[test]
    fn unknown_variables_are_refused() {
        let error = keys(&[("VARVE_DATADIR", "/tmp/v")]).expect_err("unknown");
        assert_eq!(error, "VARVE_DATADIR: unknown setting \"datadir\": did you mean \"data-dir\"?");
    }

    #[test]
    fn variables_of_kubernetes_services_are_ignored() {
        let links = [
            ("VARVE_SERVICE_HOST", "10.0.0.1"),
            ("VARVE_SERVICE_PORT", "8400"),
            ("VARVE_SERVICE_PORT_GRPC", "8400"),
            ("VARVE_PORT", "tcp://10.0.0.1:8400"),
            ("VARVE_PORT_8400_TCP", "tcp://10.0.0.1:8400"),
            ("VARVE_PORT_8400_TCP_ADDR", "10.0.0.1"),
            ("VARVE_HEADLESS_PORT_8400_TCP_PROTO", "tcp"),
        ];
        assert_eq!(keys(&links), Ok(vec![]));
        assert!(keys(&[("VARVE_PORT", "8400")]).is_err());
    }

    #[test]
    fn values_in_a_file_are_read_as_they_are_written() {
        let pairs = |pairs: &[(&str, &str)]| {
            Ok(pairs.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect())
        };
        let text = "# mine\nbootstrap: true\nnode-name: \"null\"\nrack: 0x10\nrpc-port: 8400\n";
        let expected = [("bootstrap", "true"), ("node-name", "null"), ("rack", "0x10"), ("rpc-port", "8400")];
        assert_eq!(read(text), pairs(&expected));
        for empty in ["", "# nothing yet\n", "---\n", "start-join-addrs: []\n"] {
            assert_eq!(read(empty), pairs(&[]));
        }
        for list in
            ["[\"a:1\", \"b:2\"]", "\n  - a:1\n  - b:2", "a:1,b:2", "[\n  a:1,\n  b:2\n]", "\ta:1,b:2"]
        {
            assert_eq!(
                read(&format!("start-join-addrs: {list}\n")),
                pairs(&[("start-join-addrs", "a:1,b:2")])
            );
        }
    }

    #[test]
    fn errors_in_a_file_have_line_and_column() {
        for (text, expected) in [
            ("data-dir: /tmp/v\nlog-level:\n  a: b\n", "v.yaml:3:3: expected a single value"),
            ("log-level: [a]\n", "v.yaml:1:12: expected a single value"),
            ("start-join-addrs:\n  - [a]\n", "v.yaml:2:5: expected a value or a list of values"),
            ("rack: 1\nrack: 2\n", "v.yaml:2:1: duplicate"),
            ("data-dir: a\nrack:\n", "v.yaml:2:1: rack: it has no value"),
            ("just words\n", "v.yaml:1:1: expected"),
            ("- a\n", "v.yaml:1:1: expected"),
            ("rack: 'x\n", "v.yaml:1:7: unclosed quote"),
            ("rack: 'x\nnode-name: a\n", "v.yaml:1:7: unclosed quote"),
            ("rack: a\n---\nnode-name: a\n", "v.yaml:3:1: expected only one document"),
            (
                "data-dir: /file\n\nretention-byte: 5\n",
                "v.yaml:3:1: unknown setting \"retention-byte\": did you mean \"retention-bytes\"?",
            ),
            ("config-file: a\n", "v.yaml:1:1: unknown setting \"config-file\""),
        ] {
            let error = read(text).expect_err(text);
            assert!(error.starts_with(expected), "{text:?} gives {error:?}");
        }
    }
}
