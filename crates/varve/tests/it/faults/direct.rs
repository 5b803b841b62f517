//! Requests to one server, without the routing and retries of the client library.

use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinHandle;
use tokio::time::timeout;
use tonic::transport::{Channel, Endpoint};
use varve_client::unstable::api::status::from_status;
use varve_client::unstable::api::v1;
use varve_client::unstable::api::v1::log_service_client::LogServiceClient;
use varve_sim::check::{Outcome, Request};

use super::TOPIC;
use super::load::{FREE_SESSION, Load, tail_read, text_of};
use super::recorder::Recorder;
use crate::support::DEADLINE;

/// First value of appends by the test itself, not by the load.
const OWN_VALUES: u64 = 1 << 48;

/// Connection to one server.
pub(super) type Server = LogServiceClient<Channel>;

/// Sends requests of the test to single servers, and adds them to the history of the load.
pub(super) struct DirectClient<'a> {
    load: &'a Load,
    /// Number of requests so far. Each gets a value or session of its own.
    requests: u64,
}

/// Running and completed requests.
pub(super) struct Calls(Vec<JoinHandle<bool>>);

impl<'a> DirectClient<'a> {
    pub(super) fn new(load: &'a Load) -> Self {
        Self { load, requests: 0 }
    }

    /// Connects to a server.
    pub(super) fn connect(&self, addr: &str) -> Server {
        let endpoint = Endpoint::from_shared(format!("http://{addr}")).unwrap();
        LogServiceClient::new(self.load.runtime().block_on(endpoint.connect()).unwrap())
    }

    /// Sends this number of linearizable reads and appends at the same time, each with a time limit. Their results are
    /// recorded.
    pub(super) fn send(&mut self, server: &Server, times: u64, time_limit: Duration) -> Calls {
        let numbers = self.requests..self.requests + times;
        self.requests = numbers.end;
        let runtime = self.load.runtime();
        let calls = numbers.flat_map(|number| {
            let recorder = || self.load.recorder().clone();
            let read = read(server.clone(), recorder(), FREE_SESSION + number, time_limit);
            let append = append(server.clone(), recorder(), OWN_VALUES + number, time_limit);
            [runtime.spawn(read), runtime.spawn(append)]
        });
        Calls(calls.collect())
    }

    /// Waits for all requests, and returns how many succeeded.
    pub(super) fn count_successes(&self, calls: Calls) -> usize {
        let answered = |call: JoinHandle<bool>| async move {
            timeout(DEADLINE, call).await.expect("an answer").unwrap()
        };
        let answers = calls.0.into_iter().map(|call| self.load.runtime().block_on(answered(call)));
        answers.filter(|succeeded| *succeeded).count()
    }
}

async fn read(mut server: Server, recorder: Arc<Recorder>, session: u64, time_limit: Duration) -> bool {
    let op = recorder.begin(Request::Read { session, linearizable: true });
    let consistency = v1::ReadConsistency::Linearizable.into();
    let mut request =
        tonic::Request::new(v1::GetTailRequest { topic: TOPIC.into(), partition: 0, consistency });
    request.set_timeout(time_limit);
    let tail = server.get_tail(request).await;
    let succeeded = tail.is_ok();
    let outcome = tail.map(|tail| tail_read(tail.into_inner().high_watermark));
    recorder.end(op, outcome.unwrap_or(Outcome::Failed));
    succeeded
}

async fn append(mut server: Server, recorder: Arc<Recorder>, value: u64, time_limit: Duration) -> bool {
    let op = recorder.begin(Request::Append { value });
    let record = v1::ProduceRecord { value: Some(text_of(value).into()), ..Default::default() };
    let mut request = tonic::Request::new(v1::ProduceRequest {
        topic: TOPIC.into(),
        partition: Some(0),
        records: vec![record],
        ..Default::default()
    });
    request.set_timeout(time_limit);
    let outcome = match server.produce(request).await {
        Ok(appended) => Outcome::Appended { offset: appended.into_inner().first_offset.unwrap() },
        Err(status) if from_status(&status).may_have_happened() => Outcome::Unknown,
        Err(_) => Outcome::Failed,
    };
    let succeeded = matches!(outcome, Outcome::Appended { .. });
    recorder.end(op, outcome);
    succeeded
}
