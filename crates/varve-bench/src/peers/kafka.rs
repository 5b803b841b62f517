//! Apache Kafka 4: a topic with one partition and three replicas, and a client.

use super::processes::{Processes, eventually, find, free_ports, run};
use super::{Connection, Target};
use crate::Failure;
use crate::loads::batch;
use bytes::{BufMut, Bytes, BytesMut};
use std::path::Path;
use std::process::Command;
use std::time::Instant;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use varve_client::types::Batch;
use varve_kafka::{
    CreatableTopic, CreatableTopicConfig, CreateTopicsRequest, ErrorCode, FetchPartition, FetchRequest,
    FetchTopic, Frame, Message, MetadataRequest, MetadataRequestTopic, PartitionProduceData, ProduceRequest,
    Request, RequestHeader, ResponseHeader, TopicProduceData,
};

const TOPIC: &str = "records";
/// The options of `kafka-server-start.sh`.
const JVM_OPTIONS: [&str; 5] =
    ["-Xms1G", "-Xmx1G", "-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"];
const CLUSTER_ID: &str = "AAAAAAAAAAAAAAAAAAAAAQ";
/// Largest answer to a fetch request.
const FETCH_BYTES: i32 = 8 * 1024 * 1024;
const TIMEOUT_MS: i32 = 30_000;

/// Three servers.
pub(super) struct Kafka {
    _servers: Processes,
    /// Port of the server that leads the partition.
    leader: u16,
}

/// Starts the servers, and creates the topic. `synced` makes each server sync a batch before it acknowledges it.
pub(super) async fn start(dir: &Path, synced: bool) -> Result<Kafka, Failure> {
    let java = find("java").ok_or("java is not installed")?;
    let jars = find("kafka").ok_or("kafka is not installed")?.join("*");
    let ports = free_ports()?;
    let voters: Vec<_> = (1..).zip(ports).map(|(id, [_, port])| format!("{id}@127.0.0.1:{port}")).collect();
    let voters = voters.join(",");
    let mut servers = Processes::default();
    for (id, [client, controller]) in (1..).zip(ports) {
        let config = format!(
            "process.roles=broker,controller\n\
             node.id={id}\n\
             controller.quorum.voters={voters}\n\
             controller.listener.names=CONTROLLER\n\
             listeners=PLAINTEXT://127.0.0.1:{client},CONTROLLER://127.0.0.1:{controller}\n\
             log.dirs={data}\n",
            data = dir.join(id.to_string()).display(),
        );
        let path = dir.join(format!("{id}.properties"));
        std::fs::write(&path, config)?;
        let mut formatter = Command::new(&java);
        formatter.arg("-cp").arg(&jars);
        formatter
            .args(["kafka.tools.StorageTool", "format", "--cluster-id", CLUSTER_ID, "--config"])
            .arg(&path);
        run(&mut formatter, dir)?;
        let mut server = Command::new(&java);
        server.args(JVM_OPTIONS).arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=error");
        servers.start(server.arg("-cp").arg(&jars).arg("kafka.Kafka").arg(path), dir)?;
    }
    let any = ports[0][0];
    eventually(|| create_topic(any, synced)).await?;
    let leader = eventually(|| find_leader(any)).await?;
    Ok(Kafka { _servers: servers, leader })
}

async fn create_topic(port: u16, synced: bool) -> Result<(), Failure> {
    // The records have the create time 0, which retention must not delete.
    let mut settings = vec![("min.insync.replicas", "2"), ("retention.ms", "-1")];
    if synced {
        settings.push(("flush.messages", "1"));
    }
    let config = |(name, value): (&str, &str)| {
        let name = name.to_owned();
        let value = Some(value.to_owned());
        CreatableTopicConfig { name, value }
    };
    let topic = CreatableTopic {
        name: TOPIC.to_owned(),
        num_partitions: 1,
        replication_factor: 3,
        configs: settings.into_iter().map(config).collect(),
        ..Default::default()
    };
    let request = CreateTopicsRequest { topics: vec![topic], ..Default::default() };
    let response = KafkaConnection::open(port).await?.call(&request).await?;
    match response.topics.first().ok_or("an answer has no topic")?.error_code {
        ErrorCode::NONE | ErrorCode::TOPIC_ALREADY_EXISTS => Ok(()),
        error => Err(format!("the topic was not created: {error:?}").into()),
    }
}

/// Returns the port of the partition's leader, once all replicas are in sync.
async fn find_leader(port: u16) -> Result<u16, Failure> {
    let topic = MetadataRequestTopic { name: Some(TOPIC.to_owned()), ..Default::default() };
    let request = MetadataRequest { topics: Some(vec![topic]), ..Default::default() };
    let response = KafkaConnection::open(port).await?.call(&request).await?;
    let partition = response.topics.first().and_then(|topic| topic.partitions.first());
    let partition = partition.ok_or("the topic has no partition yet")?;
    if partition.isr_nodes.len() != 3 {
        return Err("a replica is not in sync".into());
    }
    let leader = response.brokers.iter().find(|server| server.node_id == partition.leader_id);
    Ok(u16::try_from(leader.ok_or("the partition has no leader")?.port)?)
}

impl Target for Kafka {
    type Connection = KafkaConnection;
    // A server handles the requests of a connection one after another.
    const SHARES_CONNECTION: bool = false;

    async fn connect(&self) -> Result<KafkaConnection, Failure> {
        KafkaConnection::open(self.leader).await
    }
}

/// A connection to a server.
pub(super) struct KafkaConnection {
    stream: BufReader<TcpStream>,
    /// The buffer for answers. Its memory is reused after a response was dropped.
    answer: BytesMut,
}

impl KafkaConnection {
    async fn open(port: u16) -> Result<Self, Failure> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self { stream: BufReader::new(stream), answer: BytesMut::new() })
    }

    /// Sends a request in the oldest version, which is the simplest, and returns the response.
    async fn call<R: Request>(&mut self, request: &R) -> Result<R::Response, Failure> {
        let version = *R::API.versions().start();
        let header = RequestHeader { api_key: R::API as i16, api_version: version, ..Default::default() };
        self.stream.write_all_buf(&mut Frame::request(&header, request)).await?;
        let len = usize::try_from(self.stream.read_i32().await?)?;
        self.answer.reserve(len);
        let mut answer = (&mut self.answer).limit(len);
        while answer.has_remaining_mut() {
            if self.stream.read_buf(&mut answer).await? == 0 {
                return Err("the server has closed the connection".into());
            }
        }
        let mut answer = self.answer.split().freeze();
        ResponseHeader::decode(&mut answer, R::API, version)?;
        Ok(R::Response::decode(&mut answer, version)?)
    }
}

impl Connection for KafkaConnection {
    async fn append(&mut self, in_flight: usize, until: Instant) -> Result<usize, Failure> {
        let partition = PartitionProduceData { index: 0, records: Some(batch(in_flight)?.into_bytes()) };
        let topic = TopicProduceData {
            name: TOPIC.to_owned(),
            partition_data: vec![partition],
            ..Default::default()
        };
        // -1: all replicas in sync acknowledge the batch.
        let request = ProduceRequest {
            acks: -1,
            timeout_ms: TIMEOUT_MS,
            topic_data: vec![topic],
            ..Default::default()
        };
        let mut count = 0;
        loop {
            let response = self.call(&request).await?;
            let partition = response.responses.first().and_then(|topic| topic.partition_responses.first());
            let error = partition.ok_or("an answer has no partition")?.error_code;
            if error != ErrorCode::NONE {
                return Err(format!("a batch was rejected: {error:?}").into());
            }
            count += in_flight;
            if Instant::now() >= until {
                return Ok(count);
            }
        }
    }

    async fn read(&mut self, count: usize) -> Result<(), Failure> {
        let mut next_offset = 0;
        while next_offset < count as u64 {
            let partition = FetchPartition {
                fetch_offset: next_offset as i64,
                partition_max_bytes: FETCH_BYTES,
                ..Default::default()
            };
            let topic =
                FetchTopic { topic: TOPIC.to_owned(), partitions: vec![partition], ..Default::default() };
            let request = FetchRequest {
                max_wait_ms: 500,
                min_bytes: 1,
                max_bytes: FETCH_BYTES,
                topics: vec![topic],
                ..Default::default()
            };
            let response = self.call(&request).await?;
            let partition = response.responses.first().and_then(|topic| topic.partitions.first());
            let partition = partition.ok_or("an answer has no partition")?;
            let end = partition.records.first().map(|batches| end_offset(batches.clone())).transpose()?;
            next_offset = end
                .flatten()
                .ok_or_else(|| format!("no records at offset {next_offset}: {:?}", partition.error_code))?;
        }
        Ok(())
    }
}

/// Returns the offset after the last complete batch. Another batch, which is incomplete, can follow.
fn end_offset(mut batches: Bytes) -> Result<Option<u64>, Failure> {
    let mut end = None;
    while let Some(len) = Batch::peek_len(&batches)?.filter(|len| *len <= batches.len()) {
        // Without verifying the checksum, which would take most of the time.
        end = Some(Batch::from_trusted(batches.split_to(len))?.last_offset().get() + 1);
    }
    Ok(end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use varve_client::types::Offset;

    #[test]
    fn complete_batches_are_counted() {
        let batch = batch(5).unwrap();
        let later = batch.clone().with_base_offset(Offset::new(5));
        let bytes = [&batch.as_bytes()[..], later.as_bytes(), &batch.as_bytes()[..100]].concat();
        assert_eq!(end_offset(bytes.into()).unwrap(), Some(10));
        assert_eq!(end_offset(Bytes::new()).unwrap(), None);
    }
}
