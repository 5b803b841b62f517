//! `varve console`.

use std::io;
use std::net::SocketAddr;
use std::process::Stdio;

use clap::Args;
use tokio::net::TcpListener;
use tokio::process::Command;
use varve_console::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, Console, Settings};

use crate::cli::{ConnectArgs, Verbosity};
use crate::commands::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::output::Output;
use crate::text::shell_quote;

/// Used if it is free.
const DEFAULT_PORT: u16 = 8404;

const EXAMPLES: &str = "\
Examples:
  varve console
  varve console --context prod --listen 127.0.0.1:9000
  ssh -t -L 8404:127.0.0.1:8404 HOST varve console --no-open     use the console of another machine";
const NOTES: &str = "\
Prints the address of the console, and opens it in a browser if there is one. Do not share the \
address: it contains a secret that gives access with your permissions. It is valid until the command ends.";

/// Arguments of `console`.
#[derive(Debug, Args)]
#[command(before_help = EXAMPLES, after_help = NOTES)]
pub(crate) struct ConsoleArgs {
    /// Address on this machine at which the console is served [default: 127.0.0.1:8404, or a free port if that is in
    /// use]
    #[arg(long, value_name = "IP:PORT", value_parser = loopback)]
    listen: Option<SocketAddr>,
    /// Do not open a browser
    #[arg(long)]
    no_open: bool,
    #[command(flatten)]
    connect: ConnectArgs,
}

fn loopback(text: &str) -> Result<SocketAddr, String> {
    match text.parse::<SocketAddr>() {
        Ok(addr) if addr.ip().is_loopback() => Ok(addr),
        Ok(_) => {
            Err("other machines could then use your rights; use 127.0.0.1, and `ssh -L` from other machines"
                .into())
        }
        Err(_) => Err("use IP:PORT, for example 127.0.0.1:8404".into()),
    }
}

/// Serves the console until it is interrupted.
pub(crate) async fn run(args: ConsoleArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let timeout = args.connect.timeout.min(CALL_TIMEOUT);
    let connection =
        Connection::open_with(&args.connect, timeout, |client| client.attempt_timeout(ATTEMPT_TIMEOUT))
            .await?;
    // Only after connecting: until then, a signal ends the process at once.
    let interrupt = Interrupt::install(1)?;
    let listener = listen(args.listen).await?;
    let failure =
        |error: io::Error| Failure::new(Exit::General, format!("cannot start the console: {error}"));
    let addr = listener.local_addr().map_err(failure)?;
    let flags: Vec<String> = args.connect.to_flags().iter().map(|flag| shell_quote(flag)).collect();
    let settings = Settings { target: connection.name(), command_flags: flags.join(" ") };
    let (console, url) = Console::for_user(connection.client.clone(), settings, addr).map_err(failure)?;
    let mut out = Output::new();
    out.line(&url)?;
    out.flush()?;
    drop(out);
    let is_opened = !args.no_open && open_browser(&url);
    let prefix = if is_opened { "" } else { "Open this address in a browser. " };
    verbosity.status(&format!("{prefix}Ctrl-C stops the console."));
    tokio::select! {
        () = interrupt.wait() => {}
        () = varve_console::serve(listener, console) => {}
    }
    Ok(())
}

async fn listen(addr: Option<SocketAddr>) -> Result<TcpListener, Failure> {
    let wanted = addr.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], DEFAULT_PORT)));
    let bound = match TcpListener::bind(wanted).await {
        Err(error) if addr.is_none() && error.kind() == io::ErrorKind::AddrInUse => {
            TcpListener::bind(SocketAddr::from(([127, 0, 0, 1], 0))).await
        }
        bound => bound,
    };
    bound.map_err(|error| Failure::file("listen on", wanted, &error).hint("use another --listen address"))
}

/// Opens a page in the browser of a graphical session. Without one, `xdg-open` could start a browser in this terminal.
/// Returns whether a browser starts.
fn open_browser(url: &str) -> bool {
    let is_set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
    if !is_set("DISPLAY") && !is_set("WAYLAND_DISPLAY") {
        return false;
    }
    let mut command = Command::new("xdg-open");
    // In its own process group: Ctrl-C stops the console, but must not close a browser that starts now.
    command.process_group(0).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    // The address is printed in any case.
    let started = command.arg(url).spawn();
    if let Err(error) = &started {
        tracing::debug!(%error, "cannot open a browser");
    }
    started.is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_can_connect() {
        assert!(loopback("127.0.0.1:0").is_ok() && loopback("[::1]:80").is_ok());
        for refused in ["0.0.0.0:8404", "10.0.0.1:8404", "127.0.0.1", "localhost:80"] {
            assert!(loopback(refused).is_err(), "{refused}");
        }
    }
}
