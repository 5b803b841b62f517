//! The `varve` program: the server and its command line.
//!
//! `cli` defines the command line, and each command is a module of `commands`. `config` reads the configuration of a
//! server. `failure` defines errors and exit codes. Commands write data to standard output, and everything else to
//! standard error.

mod cli;
mod commands;
mod config;
mod context;
#[cfg(feature = "cpu-profile")]
mod cpu_profile;
mod failure;
mod inspection;
mod interrupt;
mod logging;
mod ops_console;
mod output;
mod record_json;
#[cfg(test)]
mod reference;
mod telemetry;
mod tls;

use std::process::ExitCode;

use varve_console::display::{text, time};

/// Runs the command that the process was started with, and returns its exit code.
#[must_use]
pub fn main() -> ExitCode {
    commands::completion::complete_if_requested();
    match commands::run(cli::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            if !failure.message.is_empty() {
                output::print_error(&failure.message, failure.hint.as_deref());
            }
            failure.exit.into()
        }
    }
}
