//! Calls to one server, for diagnosis.

use std::time::Duration;

use http::{StatusCode, Uri};
use http_body_util::{BodyExt, Limited};
use tonic::body::Body;
use tonic::{Response, Status};
use tower::ServiceExt;
use varve_api::limits::MESSAGE_BYTES_MAX;
use varve_api::status::to_status;
use varve_api::v1::debug_service_client::DebugServiceClient;
use varve_api::{Rpc, v1};
use varve_types::{ApiError, Reason};

use super::Requests;
use crate::ClientError;
use crate::call_channel::CallChannel;

/// Time limit of a call to the debug service. A CPU profile takes its duration in addition.
const DEBUG_TIMEOUT: Duration = Duration::from_secs(30);
/// Limit of collected bytes from one server. The rest is dropped.
const COLLECTED_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Limit of the metrics of one server, in bytes.
const METRICS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// A file collected from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectedFile {
    /// Its name.
    pub name: String,
    /// Its content.
    pub data: Vec<u8>,
}

impl Requests<'_> {
    /// Reads the metrics of the server at `addr` (HOST:PORT), in Prometheus' text format. `docs/metrics.md` lists them.
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, `UNIMPLEMENTED` if the server collects no metrics, or as for any call. The call is not
    /// retried.
    pub async fn metrics(self, addr: &str) -> Result<String, ClientError> {
        self.attempt(addr, self.client.attempt_timeout(), read_metrics).await
    }

    /// Sends a request to the server at `addr` (HOST:PORT), such as one of `DebugService`.
    ///
    /// # Errors
    /// Those that the proto lists for the RPC, or as for any call. The call is not retried.
    pub async fn call_server<R: Rpc>(self, addr: &str, request: R) -> Result<R::Response, ClientError> {
        self.attempt(addr, self.client.attempt_timeout(), |channel| channel.send(request)).await
    }

    /// Changes the log filter of the server at `addr` (HOST:PORT) until it restarts. An empty filter changes
    /// nothing.
    ///
    /// # Errors
    /// `INVALID_REQUEST` if the filter is invalid, `PERMISSION_DENIED`, or as for any call. The call is not
    /// retried.
    pub async fn set_log_filter(
        self,
        addr: &str,
        filter: &str,
    ) -> Result<v1::SetLogFilterResponse, ClientError> {
        let request = v1::SetLogFilterRequest { filter: filter.to_owned() };
        self.attempt(addr, DEBUG_TIMEOUT, |channel| channel.send(request)).await
    }

    /// Collects diagnostic files from the server at `addr` (HOST:PORT).
    ///
    /// # Errors
    /// `PERMISSION_DENIED`, or as for any call. The call is not retried.
    pub async fn collect(self, addr: &str) -> Result<Vec<CollectedFile>, ClientError> {
        let collect = |channel: CallChannel| async move {
            let mut debug = DebugServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
            let mut parts = debug.collect(v1::CollectRequest {}).await?.into_inner();
            let mut files = Vec::<CollectedFile>::new();
            let mut bytes = 0;
            while let Some(part) = parts.message().await? {
                bytes += part.data.len();
                if bytes > COLLECTED_BYTES_MAX {
                    break;
                }
                match files.last_mut().filter(|file| file.name == part.name) {
                    Some(file) => file.data.extend_from_slice(&part.data),
                    None => files.push(CollectedFile { name: part.name, data: part.data.to_vec() }),
                }
            }
            Ok(Response::new(files))
        };
        self.attempt(addr, DEBUG_TIMEOUT, collect).await
    }

    /// Takes a CPU profile of the server at `addr` (HOST:PORT), as folded stacks.
    ///
    /// # Errors
    /// `INVALID_REQUEST`, `OVERLOADED` if another profile is being taken, `UNIMPLEMENTED` if the server was built
    /// without CPU profiles, `PERMISSION_DENIED`, or as for any call. The call is not retried.
    pub async fn profile(self, addr: &str, seconds: u32, frequency: u32) -> Result<String, ClientError> {
        let timeout = DEBUG_TIMEOUT + Duration::from_secs(seconds.into());
        let request = v1::ProfileRequest { seconds, frequency };
        Ok(self.attempt(addr, timeout, |channel| channel.send(request)).await?.folded)
    }

    async fn attempt<T, F, Fut>(self, addr: &str, timeout: Duration, call: F) -> Result<T, ClientError>
    where
        F: FnOnce(CallChannel) -> Fut,
        Fut: Future<Output = Result<Response<T>, Status>>,
    {
        let addr = self.client.resolver().connected_addr(addr);
        Ok(self.client.attempt(&addr, timeout, call).await?.0)
    }
}

/// Requests `/metrics`, which a server answers on its connections for gRPC too.
async fn read_metrics(channel: CallChannel) -> Result<Response<String>, Status> {
    let mut request = http::Request::new(Body::empty());
    *request.uri_mut() = Uri::from_static("/metrics");
    let answer = channel.oneshot(request).await.map_err(|error| Status::from_error(error.into()))?;
    let status = answer.status();
    let body = Limited::new(answer.into_body(), METRICS_BYTES_MAX).collect().await;
    let text = String::from_utf8_lossy(&body.map_err(Status::from_error)?.to_bytes()).into_owned();
    let reason = match status {
        StatusCode::OK => return Ok(Response::new(text)),
        StatusCode::FORBIDDEN => Reason::PermissionDenied,
        StatusCode::UNAUTHORIZED => Reason::Unauthenticated,
        StatusCode::NOT_FOUND => Reason::Unimplemented,
        StatusCode::MISDIRECTED_REQUEST => Reason::WrongCluster,
        StatusCode::SERVICE_UNAVAILABLE => Reason::Overloaded,
        _ => Reason::Internal,
    };
    Err(to_status(ApiError::new(reason, text.trim_end())))
}
