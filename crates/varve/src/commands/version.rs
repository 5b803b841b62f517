//! `varve version`.

use clap::Args;
use serde::Serialize;

use crate::failure::Failure;
use crate::output::{Format, Output, table_or_json};

/// The version of this program.
pub(crate) const VERSION: &str = env!("CARGO_PKG_VERSION");

/// The commit that this program was built from, if known.
pub(crate) const COMMIT: Option<&str> = option_env!("BUILT_FROM_COMMIT");

/// Arguments of `version`.
#[derive(Debug, Args)]
pub(crate) struct VersionArgs {
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
}

#[derive(Debug, Serialize)]
struct Version {
    version: &'static str,
    commit: Option<&'static str>,
    target: &'static str,
}

/// Prints the version.
pub(crate) fn run(args: &VersionArgs) -> Result<(), Failure> {
    let version = Version { version: VERSION, commit: COMMIT, target: env!("BUILT_FOR_TARGET") };
    Output::new().print(args.output, &version, |out| {
        let commit = version.commit.map_or_else(String::new, |commit| format!("{commit}, "));
        out.line(&format!("varve {} ({commit}{})", version.version, version.target))
    })
}
