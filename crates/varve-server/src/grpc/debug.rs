//! `varve.v1.DebugService`: diagnostics for administrators, and the history for the console.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt;
use serde_json::{Value, json};
use tonic::codegen::BoxStream;
use tonic::{Request, Response};
use varve_api::time::duration_to_proto;
use varve_api::v1;
use varve_api::v1::debug_service_server::DebugService;
use varve_broker::error::{invalid, overloaded};
use varve_broker::topics::Replica;
use varve_broker::{Broker, NodeHealth};
use varve_env::telemetry::TracedStage;
use varve_storage::list_files;
use varve_types::{ApiError, PartitionId, Reason};

use super::convert::{Answer, handle};
use crate::telemetry::History;
use crate::{BuildInfo, Inspection, ProfileError};

/// Bytes of one part of a file.
const PART_BYTES_MAX: usize = 1024 * 1024;

/// Files of the data directory that are listed.
const FILES_MAX: usize = 100_000;

/// Longest duration of a profile.
const PROFILE_SECONDS_MAX: u32 = 60;

/// Highest and default sampling frequency of a profile, in samples per second. The default is no round number, so that
/// it does not coincide with periodic work.
const FREQUENCY_MAX: u32 = 1000;
const FREQUENCY: u32 = 99;

#[derive(Clone, Debug)]
pub(crate) struct DebugApi {
    pub(crate) broker: Arc<Broker>,
    pub(crate) data_dir: PathBuf,
    pub(crate) health: NodeHealth,
    pub(crate) build: BuildInfo,
    pub(crate) node_name: String,
    /// `None` if the process does not support inspection.
    pub(crate) process: Option<Arc<dyn Inspection>>,
    pub(crate) history: History,
}

/// A file of a diagnostic bundle.
struct File {
    name: &'static str,
    data: Bytes,
}

impl DebugApi {
    fn process(&self) -> Result<Arc<dyn Inspection>, ApiError> {
        let none =
            || ApiError::new(Reason::Unimplemented, "the process of this server does not support inspection");
        self.process.clone().ok_or_else(none)
    }

    async fn collect(&self) -> Vec<File> {
        let text = |name, text: String| File { name, data: text.into() };
        let mut files = vec![
            text("server.json", pretty(&self.server())),
            text("replicas.json", pretty(&self.replicas())),
            text("cluster.json", pretty(&self.cluster())),
        ];
        if let Some(process) = &self.process {
            files.push(text("settings.yaml", process.settings()));
            files.push(File { name: "log.txt", data: process.recent_logs().into() });
        }
        let blocking = self.broker.env.blocking;
        if let Some(exposition) = self.broker.env.telemetry.exposition() {
            let metrics = blocking.run(move || exposition.text()).await;
            files.push(text("metrics.txt", metrics.unwrap_or_else(|error| format!("# {error}\n"))));
        }
        let disk = Arc::clone(&self.broker.env.disk);
        let dir = self.data_dir.clone();
        let listed = match blocking.run(move || list_files(&*disk, &dir, FILES_MAX)).await {
            Ok(listed) => listed.into_iter().map(|(path, bytes)| format!("{bytes}\t{path}\n")).collect(),
            Err(error) => format!("{error}\n"),
        };
        files.push(text("files.tsv", listed));
        files
    }

    fn server(&self) -> Value {
        let view = &self.broker.view;
        let checks = self.health.now();
        let checks: Vec<Value> = checks
            .all()
            .iter()
            .map(|check| json!({"check": check.name, "problem": check.problem()}))
            .collect();
        json!({
            "cluster_id": view.identity.cluster_id,
            "node_id": view.this().get(),
            "node_name": self.node_name,
            "version": self.build.version,
            "revision": self.build.revision,
            "time_unix_ms": self.broker.env.clock.now_unix_ms(),
            "controller_leader": view.controller_leader().map(u64::from),
            "disk_full": view.metadata.is_disk_full(),
            "checks": checks,
            "streams": {
                "producing": self.broker.streams.producing(),
                "consuming": self.broker.streams.consuming(),
            },
        })
    }

    fn cluster(&self) -> Value {
        let view = &self.broker.view;
        let servers: Vec<Value> = view
            .info()
            .servers
            .into_iter()
            .map(|server| {
                json!({
                    "id": server.id.get(), "name": server.name, "rpc_addr": server.rpc_addr, "gossip_addr": server.gossip_addr,
                    "rack": server.rack, "alive": server.alive, "state": format!("{:?}", server.state),
                    "controller_voter": server.controller_voter, "leads_controller": server.leads_controller,
                    "replicas": server.replicas, "leads": server.leaders,
                })
            })
            .collect();
        let state = view.state();
        let placements: Vec<Value> = state
            .placements()
            .map(|(id, placement)| json!({"partition": id.get(), "placement": format!("{placement:?}")}))
            .collect();
        json!({"servers": servers, "placements": placements})
    }

    /// The node's replicas, that of the controller first.
    fn replicas(&self) -> Value {
        let controller = self.broker.view.metadata.progress();
        let mut replicas = vec![json!({"group": "controller", "progress": format!("{controller:?}")})];
        for topic in self.broker.topics.all().values() {
            replicas.extend(
                topic
                    .replicas()
                    .filter_map(|(number, id, local)| replica(topic.name.as_str(), number, id, local)),
            );
        }
        Value::Array(replicas)
    }
}

fn replica(topic: &str, number: u32, id: PartitionId, local: &Replica) -> Option<Value> {
    let partition = match local {
        Replica::Elsewhere => return None,
        Replica::Failed(error) => {
            return Some(
                json!({"topic": topic, "partition": number, "id": id.get(), "failed": error.to_string()}),
            );
        }
        Replica::Open(partition) => partition,
    };
    let status = partition.status();
    let followers: Vec<Value> = partition.followers()
        .into_iter()
        .map(|(node, state)| {
            json!({
                "node": node.get(), "matched": state.matched.map(|index| index.get()), "lag_entries": state.lag_entries,
                "silent_ms": state.silent_for.map(|silent| silent.as_millis() as u64),
            })
        })
        .collect();
    let progress = status.progress;
    Some(json!({
        "topic": topic, "partition": number, "id": id.get(), "leader": progress.leader.map(u64::from), "term": progress.term.get(),
        "log_start_offset": progress.log_start_offset.get(), "high_watermark": progress.high_watermark.get(),
        "next_offset": status.next_offset.get(), "last_entry": status.last.map(|last| last.to_string()),
        "last_append_time_ms": status.last_append_time.get(), "size_bytes": status.size_bytes,
        "damage": status.damage.map(|damage| damage.to_string()), "disk_full": status.disk_full, "stopped": status.stopped,
        "members": format!("{:?}", partition.members()), "followers": followers,
    }))
}

fn pretty(value: &Value) -> String {
    format!("{value:#}\n")
}

/// Splits a file into messages.
fn parts(file: File) -> Vec<v1::CollectResponse> {
    let File { name, mut data } = file;
    let mut parts = Vec::new();
    loop {
        let part = data.split_to(data.len().min(PART_BYTES_MAX));
        parts.push(v1::CollectResponse { name: name.to_owned(), data: part });
        if data.is_empty() {
            return parts;
        }
    }
}

#[tonic::async_trait]
#[deny(clippy::missing_trait_methods)]
impl DebugService for DebugApi {
    async fn set_log_filter(
        &self,
        request: Request<v1::SetLogFilterRequest>,
    ) -> Answer<v1::SetLogFilterResponse> {
        handle(&self.broker, request, |_, request| async move {
            let process = self.process()?;
            let filter = request.filter.as_str();
            let previous = process.log_filter();
            if !filter.is_empty() {
                process.set_log_filter(filter).map_err(|problem| invalid("filter", problem))?;
                tracing::warn!(target: "varve::audit", filter, previous, "the log filter was changed");
            }
            Ok(v1::SetLogFilterResponse { filter: process.log_filter(), previous })
        })
        .await
    }

    async fn collect(&self, _: Request<v1::CollectRequest>) -> Answer<BoxStream<v1::CollectResponse>> {
        let files = DebugApi::collect(self).await;
        let parts = files.into_iter().flat_map(parts).map(Ok);
        Ok(Response::new(futures::stream::iter(parts).boxed()))
    }

    async fn profile(&self, request: Request<v1::ProfileRequest>) -> Answer<v1::ProfileResponse> {
        handle(&self.broker, request, |_, request| async move {
            let process = self.process()?;
            if !(1..=PROFILE_SECONDS_MAX).contains(&request.seconds) {
                return Err(invalid("seconds", format!("it must be 1 to {PROFILE_SECONDS_MAX}")));
            }
            let frequency = if request.frequency == 0 { FREQUENCY } else { request.frequency };
            if frequency > FREQUENCY_MAX {
                return Err(invalid("frequency", format!("it must be at most {FREQUENCY_MAX}")));
            }
            let duration = Duration::from_secs(request.seconds.into());
            let profile = self.broker.env.blocking.run(move || process.profile(duration, frequency)).await;
            let folded = profile.map_err(|error| match error {
                ProfileError::Unsupported(_) => ApiError::new(Reason::Unimplemented, error.to_string()),
                ProfileError::Busy => overloaded("profiles", error.to_string()),
                ProfileError::Failed(_) => ApiError::new(Reason::Internal, error.to_string()),
            })?;
            Ok(v1::ProfileResponse { folded })
        })
        .await
    }

    async fn get_trace(&self, request: Request<v1::GetTraceRequest>) -> Answer<v1::GetTraceResponse> {
        handle(&self.broker, request, |_, request| async move {
            let trace_id =
                u128::from_str_radix(&request.trace_id, 16).map_err(|error| invalid("trace_id", error))?;
            let stages = self.broker.env.telemetry.stages.of_trace(trace_id);
            let start = |stage: &TracedStage| stage.end.checked_sub(stage.duration).unwrap_or(stage.end);
            let first = stages.iter().map(start).min();
            let stages = stages.iter().map(|stage| v1::TraceStage {
                name: stage.stage.name().to_owned(),
                follower: stage.is_follower,
                start: first.map(|first| duration_to_proto(start(stage).duration_since(first))),
                duration: Some(duration_to_proto(stage.duration)),
            });
            Ok(v1::GetTraceResponse { stages: stages.collect() })
        })
        .await
    }

    async fn get_history(&self, request: Request<v1::GetHistoryRequest>) -> Answer<v1::GetHistoryResponse> {
        Ok(Response::new(self.history.read(&request.get_ref().group)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_split_into_messages_without_loss() {
        for len in [0, 1, PART_BYTES_MAX, 2 * PART_BYTES_MAX + 1] {
            let data = Bytes::from(vec![7; len]);
            let parts = parts(File { name: "f", data: data.clone() });
            assert_eq!(parts.len(), len.div_ceil(PART_BYTES_MAX).max(1));
            let whole: Vec<u8> = parts.iter().flat_map(|part| part.data.iter().copied()).collect();
            assert_eq!(whole, data);
        }
    }
}
