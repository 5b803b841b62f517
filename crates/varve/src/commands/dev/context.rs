//! The context `dev`, which exists while the cluster runs.

use std::net::TcpStream;

use varve_client::ClusterAddress;

use super::node::DevNode;
use super::ready::cluster_address;
use crate::context::{CLIENT_VARIABLES, Context, ContextFile, ContextName};
use crate::failure::Failure;
use crate::tls::{TlsArgs, TlsSettings};

/// How other commands connect to the cluster.
pub(super) struct DevContext {
    /// `varve://127.0.0.1:8400,...`.
    pub(super) address: String,
    /// The flags that other commands need for the cluster. Empty if the context `dev` is selected.
    pub(super) flags: Vec<String>,
    /// Explains to the user how commands find the cluster.
    pub(super) note: String,
    file: Option<ContextFile>,
    /// The context of another `varve dev`, which this one has replaced.
    replaced: Option<Context>,
}

impl DevContext {
    /// Creates the context, and selects it if no other one is selected. Contexts of the user are not changed. If no
    /// context can be created, commands need flags. `tls` is `None` with `--insecure`.
    pub(super) fn create(nodes: &[DevNode], tls: Option<TlsSettings>) -> Self {
        let address = cluster_address(nodes);
        Self::create_in_file(&address, tls.as_ref()).unwrap_or_else(|failure| {
            let note = format!("The context dev cannot be created: {}.", failure.message);
            Self::with_flags_only(&address, tls.as_ref(), &note)
        })
    }

    /// For a cluster that is in no context.
    fn with_flags_only(address: &str, tls: Option<&TlsSettings>, note: &str) -> Self {
        let mut flags = vec!["--server".into(), address.to_owned()];
        match tls {
            Some(tls) => flags.extend(TlsArgs::from(tls.clone()).to_flags()),
            // Otherwise a command would use the certificates of the selected context.
            None => flags.push("--no-context".into()),
        }
        let address = address.to_owned();
        let note = note.to_owned();
        Self { address, flags, note, file: None, replaced: None }
    }

    fn create_in_file(address: &str, tls: Option<&TlsSettings>) -> Result<Self, Failure> {
        let name = ContextName::dev();
        let file = ContextFile::require()?;
        let updated = file.update(|contexts| {
            let replaced = contexts.find(&name).cloned();
            if replaced.as_ref().is_some_and(|context| !context.made_by_dev) {
                return Ok(None);
            }
            contexts.insert(name.clone(), Context::by_dev(address.to_owned(), tls.cloned()));
            let selected = match contexts.selected() {
                Some((selected, _)) => selected.clone(),
                None => {
                    contexts.select(Some(name.clone()))?;
                    name.clone()
                }
            };
            Ok(Some((selected, replaced)))
        })?;
        let Some((selected, replaced)) = updated else {
            let note = "There is already a context dev, which is not changed.";
            return Ok(Self::with_flags_only(address, tls, note));
        };
        let named = vec!["--context".into(), name.to_string()];
        let (flags, note) = if selected != name {
            let note =
                format!("The context {selected} is selected; `varve context use dev` selects this cluster.");
            (named, note)
        } else if let Some(variable) = overriding_variable() {
            (named, format!("The context dev is selected, but {variable} replaces it in this shell."))
        } else if replaced.as_ref().is_some_and(|replaced| is_other_running(replaced, address)) {
            let note = "Another `varve dev` runs. Until this one stops, commands connect to this one.";
            (Vec::new(), note.to_owned())
        } else {
            (Vec::new(), "The context dev is selected: commands connect to this cluster.".to_owned())
        };
        Ok(Self { address: address.to_owned(), flags, note, file: Some(file), replaced })
    }

    /// Deletes the context if it still belongs to this cluster. Restores the context of another `varve dev` that still
    /// runs.
    pub(super) fn delete(&self) {
        let Some(file) = &self.file else { return };
        let name = ContextName::dev();
        let running = self.replaced.as_ref().filter(|replaced| is_other_running(replaced, &self.address));
        let deleted = file.update(|contexts| {
            let is_own = |context: &Context| context.made_by_dev && context.server == self.address;
            if !contexts.find(&name).is_some_and(is_own) {
                return Ok(());
            }
            match running {
                Some(running) => contexts.insert(name.clone(), running.clone()),
                None => {
                    contexts.remove(&name)?;
                }
            }
            Ok(())
        });
        if let Err(failure) = deleted {
            tracing::warn!(error = failure.message, "cannot delete the context dev");
        }
    }
}

/// Whether the context belongs to another cluster than that at `address`, and a node of it accepts connections.
fn is_other_running(context: &Context, address: &str) -> bool {
    if context.server == address {
        return false;
    }
    let other = context.server.parse::<ClusterAddress>();
    other.is_ok_and(|other| other.members().iter().any(|member| TcpStream::connect(member).is_ok()))
}

/// An environment variable that replaces a value of the selected context.
fn overriding_variable() -> Option<&'static str> {
    CLIENT_VARIABLES.into_iter().find(|name| std::env::var_os(name).is_some_and(|value| !value.is_empty()))
}
