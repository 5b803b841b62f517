//! Logs on standard error.

use std::collections::VecDeque;
use std::fmt;
use std::io::{self, Write, stderr};
use std::sync::{Arc, Mutex, PoisonError};

use tracing_subscriber::field::RecordFields;
use tracing_subscriber::filter::LevelFilter;
use tracing_subscriber::fmt::format::{DefaultFields, Writer};
use tracing_subscriber::fmt::{FormatFields, MakeWriter};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

use crate::cli::Verbosity;
use crate::config::settings::{LogFormat, ObservabilitySettings};
use crate::failure::Failure;
use crate::output::{one_line, stderr_has_color, stderr_is_terminal};

/// Target of the event "ready", which is logged at every log level.
pub(crate) const READY: &str = "varve::ready";

/// Modules that log errors which need no action. Anyone who can send packets can make `memberlist_core` log. openraft's
/// `raft_inner` logs the requests that are in progress when a group stops, for example after the deletion of a topic;
/// their callers get the error, too. serf reports a conflict of names when a server returns at another address. If two
/// servers really have the same name, `varve_gossip` says so. While gossip stops, `memberlist_net` and serf's
/// `internal_query` report the channels that they have just closed. A filter that names the module enables it again.
const FALSE_ALARMS: &str = "memberlist_core=off,memberlist_net=off,openraft::raft::raft_inner=off,\
                            serf_core::serf::base=off,serf_core::serf::internal_query=off,";

/// Rules for libraries that log too much at `info` and `warn`: serf, for example, warns about every stopped node. They
/// apply to these two levels, also in a filter with further rules.
const QUIET_LIBRARIES: &str = "openraft=error,memberlist=off,serf=error,serf_core=error,object_store=warn,";

/// Size of the recent lines that are kept for `varve debug bundle`.
const RECENT_BYTES_MAX: usize = 1024 * 1024;

/// The logs of a server. The filter can change while the server runs.
#[derive(Debug)]
pub(crate) struct Logs {
    filter: Mutex<String>,
    handle: reload::Handle<EnvFilter, Registry>,
    recent: Arc<Mutex<RecentLines>>,
}

impl Logs {
    /// The current filter.
    pub(crate) fn filter(&self) -> String {
        self.filter.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Replaces the filter.
    ///
    /// # Errors
    /// If the filter is invalid.
    pub(crate) fn set_filter(&self, filter: &str) -> Result<(), String> {
        let parsed = parse(filter)?;
        self.handle.reload(parsed).map_err(|error| error.to_string())?;
        filter.clone_into(&mut self.filter.lock().unwrap_or_else(PoisonError::into_inner));
        Ok(())
    }

    /// The most recent lines.
    pub(crate) fn recent(&self) -> Vec<u8> {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.lines.iter().flatten().copied().collect()
    }
}

/// Starts logging for a server.
///
/// # Errors
/// If the filter is invalid.
pub(crate) fn start_server(settings: &ObservabilitySettings, verbosity: Verbosity) -> Result<Logs, Failure> {
    let default_level = match (verbosity.quiet, verbosity.verbose) {
        (true, _) => "warn",
        (false, 0) => "info",
        (false, 1) => "debug",
        (false, _) => "trace",
    };
    let level = settings.log_level.as_deref().unwrap_or(default_level);
    let filter = parse(level).map_err(|problem| Failure::usage(format!("log-level: {problem}")))?;
    let json = match settings.log_format {
        LogFormat::Auto => !stderr_is_terminal(),
        LogFormat::Text => false,
        LogFormat::Json => true,
    };
    let recent = Arc::new(Mutex::new(RecentLines::default()));
    let output = tracing_subscriber::fmt::layer().with_writer(StderrWriter { recent: Arc::clone(&recent) });
    let output = if json {
        output.json().flatten_event(true).boxed()
    } else {
        output.fmt_fields(EscapedFields).with_ansi(stderr_has_color()).boxed()
    };
    let (filter, handle) = reload::Layer::new(filter);
    tracing_subscriber::registry().with(filter).with(output).init();
    Ok(Logs { filter: Mutex::new(level.to_owned()), handle, recent })
}

/// Starts logging for other commands, which log nothing without `--verbose`.
pub(crate) fn start_client(verbosity: Verbosity) {
    let filter = match verbosity.verbose {
        0 => return,
        1 => "varve=debug,varve_client=debug",
        _ => "trace",
    };
    tracing_subscriber::fmt()
        .with_env_filter(EnvFilter::new(filter))
        .fmt_fields(EscapedFields)
        .with_writer(stderr)
        .with_ansi(stderr_has_color())
        // Otherwise, it reports a closed standard error with `eprintln`, which panics.
        .log_internal_errors(false)
        .init();
}

/// Parses a level or a filter by module, and adds the fixed rules.
fn parse(level: &str) -> Result<EnvFilter, String> {
    // `EnvFilter` takes any other word for a module, so that `warning` would disable all logs.
    let is_rule = |rule: &str| rule.contains('=') || rule.parse::<LevelFilter>().is_ok();
    if let Some(word) = level.split(',').map(str::trim).find(|rule| !rule.is_empty() && !is_rule(rule)) {
        return Err(format!("{word:?} is not a level; use error, warn, info, debug, trace or MODULE=LEVEL"));
    }
    let is_quiet = |rule: &str| matches!(rule.trim().parse(), Ok(LevelFilter::INFO | LevelFilter::WARN));
    let quiet = if level.split(',').any(is_quiet) { QUIET_LIBRARIES } else { "" };
    EnvFilter::try_new(format!("{FALSE_ALARMS}{quiet}{level},{READY}=info"))
        .map_err(|error| format!("invalid filter {level:?}: {error}"))
}

/// Formats the message and the fields of an event as text, without control characters. They can contain names that a
/// client has chosen.
struct EscapedFields;

impl<'a> FormatFields<'a> for EscapedFields {
    fn format_fields<R: RecordFields>(&self, mut writer: Writer<'a>, fields: R) -> fmt::Result {
        let mut text = String::new();
        DefaultFields::new().format_fields(Writer::new(&mut text), fields)?;
        writer.write_str(&one_line(&text))
    }
}

/// Writes lines to standard error, and keeps the most recent ones.
#[derive(Debug)]
struct StderrWriter {
    recent: Arc<Mutex<RecentLines>>,
}

#[derive(Debug, Default)]
struct RecentLines {
    lines: VecDeque<Vec<u8>>,
    /// Size of all lines together.
    bytes: usize,
}

impl RecentLines {
    fn push(&mut self, line: &[u8]) {
        self.bytes += line.len();
        self.lines.push_back(line.to_vec());
        while self.bytes > RECENT_BYTES_MAX {
            let Some(oldest) = self.lines.pop_front() else { break };
            self.bytes -= oldest.len();
        }
    }
}

impl Write for &StderrWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.recent.lock().unwrap_or_else(PoisonError::into_inner).push(line);
        stderr().write_all(line)?;
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        stderr().flush()
    }
}

impl<'a> MakeWriter<'a> for StderrWriter {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> &'a Self {
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recent_lines_have_a_size_limit() {
        let mut recent = RecentLines::default();
        let line = [b'x'; 1000];
        (0..3000).for_each(|_| recent.push(&line));
        assert!(recent.bytes <= RECENT_BYTES_MAX && recent.bytes > RECENT_BYTES_MAX - 2000);
        assert_eq!(recent.bytes, recent.lines.iter().map(Vec::len).sum::<usize>());
    }

    #[test]
    fn gossip_logs_no_false_alarms() {
        let _guard = tracing_subscriber::registry().with(parse("info").unwrap()).set_default();
        assert!(!tracing::enabled!(target: "serf_core::serf::base", tracing::Level::ERROR));
        assert!(!tracing::enabled!(target: "serf_core::serf::internal_query", tracing::Level::ERROR));
        assert!(!tracing::enabled!(target: "memberlist_net::packet_processor", tracing::Level::ERROR));
        assert!(tracing::enabled!(target: "serf_core::serf::delegate", tracing::Level::ERROR));
    }

    #[test]
    fn a_rule_for_one_module_keeps_the_others_quiet() {
        let _guard =
            tracing_subscriber::registry().with(parse("info,serf_core=debug").unwrap()).set_default();
        assert!(tracing::enabled!(target: "serf_core::coalesce", tracing::Level::DEBUG));
        assert!(!tracing::enabled!(target: "openraft::core", tracing::Level::INFO));
    }

    #[test]
    fn invalid_filters_are_refused() {
        for valid in ["info", "warn", "debug", "info,varve_server=debug", "off"] {
            assert!(parse(valid).is_ok(), "{valid}");
        }
        for invalid in ["varve=loud", "a=b=c", "warning", "info,verbose"] {
            assert!(parse(invalid).is_err(), "{invalid}");
        }
    }
}
