//! The web console on the operations address of a server.

use std::sync::OnceLock;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use http::{Request, Response, StatusCode};
use tokio::sync::OnceCell;
use varve_client::{ClientTls, ClientTlsSettings};
use varve_console::{ATTEMPT_TIMEOUT, CALL_TIMEOUT, Console, Settings};
use varve_server::{OpsPages, SecurityConfig};

use crate::tls::client_builder;

/// Connects to its own server when the first page is opened.
#[derive(Debug)]
pub(crate) struct OpsConsole {
    /// The certificates of the server.
    security: Option<SecurityConfig>,
    /// The address of the server, once it has started.
    address: OnceLock<String>,
    console: OnceCell<Console>,
}

impl OpsConsole {
    pub(crate) fn new(security: Option<SecurityConfig>) -> Self {
        Self { security, address: OnceLock::new(), console: OnceCell::new() }
    }

    /// Serves the pages from now on. `address` is that of the server for clients, as `host:port`.
    pub(crate) fn open(&self, address: String) {
        // A server starts once.
        drop(self.address.set(address));
    }

    async fn connect(&self) -> Result<Console, String> {
        let address = self.address.get().ok_or("the server is starting")?;
        let tls = match &self.security {
            None => None,
            Some(security) => {
                // The console identifies itself with the certificate that this node shows to other nodes. It connects
                // as a client, and therefore checks the server's certificate with the CA for clients.
                let mut files = security.tls.peer.clone();
                files.ca.clone_from(&security.tls.server.ca);
                let settings = ClientTlsSettings { files, server_name: None };
                let opened = tokio::task::spawn_blocking(move || ClientTls::open(settings)).await;
                Some(opened.map_err(|error| error.to_string())?.map_err(|error| error.to_string())?)
            }
        };
        // Everyone who reaches the address can open the pages, so they must not have the rights of this node.
        let builder =
            client_builder(tls).describe_only().call_timeout(CALL_TIMEOUT).attempt_timeout(ATTEMPT_TIMEOUT);
        let connected = builder.connect(&format!("varve://{address}")).await;
        let client = connected.map_err(|error| error.to_string())?;
        let settings = Settings { target: address.clone(), ..Settings::default() };
        Console::public(client, settings).map_err(|error| error.to_string())
    }
}

impl OpsPages for OpsConsole {
    fn answer(&self, request: Request<Bytes>) -> BoxFuture<'_, Response<Bytes>> {
        async move {
            match self.console.get_or_try_init(|| self.connect()).await {
                Ok(console) => {
                    // Only `varve console` refuses other users of the machine.
                    let is_other_user = false;
                    console.answer(request, is_other_user).await
                }
                Err(error) => {
                    let mut response = Response::new(format!("the console cannot connect: {error}\n").into());
                    *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
                    response
                }
            }
        }
        .boxed()
    }
}
