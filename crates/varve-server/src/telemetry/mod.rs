//! The node's metrics, request logs and traces. Each part registers what it measures with
//! [`varve_env::telemetry::Telemetry`]; without an exporter all of it is idle.
//!
//! - `rpc`: every request: duration, errors, span.
//! - `report`: values that are read when metrics are collected.
//! - `history`: the activity of the last hour, for the console.
//! - `process`, `space`: memory, files and processor time; free disk space, and when the disk will be full.

mod history;
mod process;
mod report;
mod rpc;
mod space;

pub(crate) use history::History;
pub(crate) use report::{StartupSources, register_broker, register_cluster, register_startup};
pub(crate) use rpc::{Measured, Measurement, REQUEST_LOG, RpcMetrics};
pub(crate) use space::SpaceWatch;
