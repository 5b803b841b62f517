//! `varve context`.

use clap::{Args, Subcommand};
use serde::Serialize;
use varve_client::ClusterAddress;

use crate::cli::Verbosity;
use crate::commands::completion;
use crate::context::{Context, ContextFile, ContextName, Contexts, SERVER_VARIABLE, server_variable};
use crate::failure::{Exit, Failure};
use crate::output::Column::Text;
use crate::output::{Format, Output, any_format, table_or_json};
use crate::tls::{Identity, TlsArgs, TlsSettings};

const CREATE_EXAMPLES: &str = "\
Examples:
  varve context create prod --server varve://10.0.0.1:8400,10.0.0.2:8400 \\
    --tls-ca-file ca.pem --tls-cert-file alice.pem --tls-key-file alice-key.pem --use";

/// Commands for contexts.
#[derive(Debug, Subcommand)]
pub(crate) enum ContextCommand {
    /// Save the address and certificates of a cluster
    Create(CreateArgs),
    /// Select the context that commands use by default
    Use(UseArgs),
    /// List all contexts
    List(ListArgs),
    /// Show a context
    Show(ShowArgs),
    /// Delete a context. This does not change the cluster
    Delete(DeleteArgs),
}

/// Arguments of `context create`.
#[derive(Debug, Args)]
#[command(before_help = CREATE_EXAMPLES)]
pub(crate) struct CreateArgs {
    /// Name: 1 to 64 letters, digits, '.', '_' and '-'
    name: ContextName,
    // Not a doc comment: rustdoc would take the brackets for a link.
    #[arg(help = "Address of the cluster: one or more servers, as varve://HOST:PORT[,HOST:PORT]")]
    #[arg(short, long, value_name = "ADDRESS", value_parser = parse_address)]
    server: String,
    #[command(flatten)]
    tls: TlsArgs,
    /// Also select the context
    #[arg(long = "use")]
    select: bool,
    /// Replace an existing context with this name
    #[arg(long)]
    replace: bool,
}

/// Arguments of `context use`.
#[derive(Debug, Args)]
pub(crate) struct UseArgs {
    /// Name
    #[arg(required_unless_present = "none", add = completion::contexts())]
    name: Option<ContextName>,
    /// Select no context: commands connect to 127.0.0.1:8400
    #[arg(long, conflicts_with = "name")]
    none: bool,
}

/// Arguments of `context list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    /// Output format; raw prints only the names
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = any_format())]
    output: Format,
}

/// Arguments of `context show`.
#[derive(Debug, Args)]
pub(crate) struct ShowArgs {
    /// Name [default: the selected context]
    #[arg(add = completion::contexts())]
    name: Option<ContextName>,
    /// Output format
    #[arg(short, long, default_value = "table", value_name = "FORMAT", value_parser = table_or_json())]
    output: Format,
}

/// Arguments of `context delete`.
#[derive(Debug, Args)]
pub(crate) struct DeleteArgs {
    /// Name
    #[arg(add = completion::contexts())]
    name: ContextName,
}

#[derive(Debug, Serialize)]
struct ContextRow<'a> {
    name: &'a ContextName,
    server: &'a str,
    selected: bool,
    tls: Option<&'a TlsSettings>,
}

impl<'a> ContextRow<'a> {
    fn new(contexts: &Contexts, (name, context): (&'a ContextName, &'a Context)) -> Self {
        let server = context.server.as_str();
        let tls = context.tls.as_ref();
        Self { name, server, selected: contexts.is_selected(name), tls }
    }
}

pub(crate) fn run(command: ContextCommand, verbosity: Verbosity) -> Result<(), Failure> {
    let file = ContextFile::require()?;
    match command {
        ContextCommand::Create(args) => create(&file, args, verbosity),
        ContextCommand::Use(args) => select(&file, args.name, verbosity),
        ContextCommand::List(args) => list(&file.read()?, args.output),
        ContextCommand::Show(args) => show(&file.read()?, args),
        ContextCommand::Delete(args) => delete(&file, &args.name, verbosity),
    }
}

fn create(file: &ContextFile, args: CreateArgs, verbosity: Verbosity) -> Result<(), Failure> {
    let name = args.name.clone();
    let tls = args.tls.or(TlsArgs::from_environment()).complete()?;
    let tls = tls.map(TlsSettings::absolute).transpose()?;
    // Reports invalid files now, not in a later command.
    tls.as_ref().map(TlsSettings::open).transpose()?;
    file.update(|contexts| {
        if contexts.find(&name).is_some() && !args.replace {
            let failure = Failure::new(Exit::Precondition, format!("context {name} already exists"));
            return Err(failure.hint("add --replace to replace it"));
        }
        contexts.insert(name.clone(), Context::new(args.server, tls));
        if args.select { contexts.select(Some(name.clone())) } else { Ok(()) }
    })?;
    if args.select {
        verbosity.status(&format!("created and selected context {name}"));
        warn_about_variable(verbosity);
    } else {
        verbosity.status(&format!("created context {name}; `varve context use {name}` selects it"));
    }
    Ok(())
}

fn select(file: &ContextFile, name: Option<ContextName>, verbosity: Verbosity) -> Result<(), Failure> {
    file.update(|contexts| contexts.select(name.clone()))?;
    match name {
        Some(name) => verbosity.status(&format!("selected context {name}")),
        None => verbosity.status("no context is selected now"),
    }
    warn_about_variable(verbosity);
    Ok(())
}

fn list(contexts: &Contexts, format: Format) -> Result<(), Failure> {
    let rows: Vec<ContextRow<'_>> =
        contexts.iter().map(|context| ContextRow::new(contexts, context)).collect();
    let columns = [Text("NAME"), Text("SELECTED"), Text("SERVER"), Text("CERTIFICATE")];
    Output::new().print_table(format, &rows, &columns, |row| {
        let selected = if row.selected { "*" } else { "" };
        let certificate = match row.tls.map(|tls| &tls.identity) {
            Some(Identity::Certificate { cert_file, .. }) => cert_file.display().to_string(),
            Some(Identity::User { user }) => format!("(user {user})"),
            None => String::new(),
        };
        [row.name.to_string(), selected.to_owned(), row.server.to_owned(), certificate]
    })
}

fn show(contexts: &Contexts, args: ShowArgs) -> Result<(), Failure> {
    let found = match &args.name {
        Some(name) => (name, contexts.get(name)?),
        None => contexts.selected().ok_or_else(|| {
            let failure = Failure::new(Exit::NotFound, "no context is selected");
            failure.hint("`varve context list` lists the contexts, `varve context use NAME` selects one")
        })?,
    };
    let row = ContextRow::new(contexts, found);
    Output::new().print(args.output, &row, |out| {
        let selected = if row.selected { " (selected)" } else { "" };
        out.line(&format!("context {}{selected}", row.name))?;
        out.line(&format!("server  {}", row.server))?;
        if let Some(tls) = row.tls {
            out.line(&format!("ca      {}", tls.ca_file.display()))?;
            match &tls.identity {
                Identity::Certificate { cert_file, key_file } => {
                    out.line(&format!("cert    {}", cert_file.display()))?;
                    out.line(&format!("key     {}", key_file.display()))?;
                }
                Identity::User { user } => out.line(&format!("user    {user}"))?,
            }
            if let Some(name) = &tls.server_name {
                out.line(&format!("name    {name}"))?;
            }
        }
        Ok(())
    })
}

fn delete(file: &ContextFile, name: &ContextName, verbosity: Verbosity) -> Result<(), Failure> {
    let was_selected = file.update(|contexts| contexts.remove(name))?;
    let selection = if was_selected { "; no context is selected now" } else { "" };
    verbosity.status(&format!("deleted context {name}{selection}"));
    Ok(())
}

/// Warns if an environment variable hides the address of the context.
fn warn_about_variable(verbosity: Verbosity) {
    if let Some(server) = server_variable() {
        verbosity.status(&format!(
            "note: {SERVER_VARIABLE} is set to {server}, which replaces the address of the context"
        ));
    }
}

fn parse_address(text: &str) -> Result<String, String> {
    text.parse::<ClusterAddress>().map(|address| address.to_string()).map_err(|error| error.to_string())
}
