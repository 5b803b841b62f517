//! Starts servers as separate processes.

use crate::Failure;
use std::net::{TcpListener, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use varve_client::{Client, ProducerRecord, unstable::api::v1};

/// Time limit until the servers have formed a healthy cluster.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// Interval of health checks with few partitions.
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Interval of health checks with many partitions, which make them expensive.
const POLL_INTERVAL_MANY: Duration = Duration::from_millis(100);
/// Up to this number of partitions, [`POLL_INTERVAL`] applies.
const PARTITIONS_FEW_MAX: u32 = 10;
/// Time limit of a health check during the start.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which a stopping server is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);
/// Number of attempts to find a port that is free for TCP and UDP.
const FREE_PORT_ATTEMPTS: usize = 100;

/// The running servers of a cluster. They stop when this is dropped.
#[derive(Debug)]
pub(crate) struct Servers {
    children: Vec<Child>,
    address: String,
}

/// The resources that the servers have used since their start.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    /// Processor time of all servers.
    pub(crate) cpu: Duration,
    /// Resident memory of the largest server.
    pub(crate) memory_bytes_max: u64,
    /// The largest resident memory of a server without the pages of files. Most of these are the program itself, and
    /// the operating system can free them.
    pub(crate) own_memory_bytes_max: u64,
    /// Resident memory of all servers.
    pub(crate) memory_bytes: u64,
    /// Number of threads of all servers.
    pub(crate) threads: u64,
}

/// The ports of a server.
struct Ports {
    rpc: u16,
    gossip: u16,
}

impl Servers {
    /// Starts `count` servers with empty directories and these additional flags, and produces a record. Returns the time
    /// from the start to its acknowledgement.
    pub(crate) async fn start(
        binary: &Path,
        dir: &Path,
        count: usize,
        flags: &[&str],
    ) -> Result<(Self, Client, Duration), Failure> {
        let ports = free_ports(count)?;
        let key = if count > 1 { Some(create_gossip_key(binary, dir)?) } else { None };
        let members: Vec<_> = ports.iter().map(|ports| format!("127.0.0.1:{}", ports.rpc)).collect();
        let mut servers = Self { children: Vec::new(), address: format!("varve://{}", members.join(",")) };
        let started = Instant::now();
        let mut first_gossip: Option<String> = None;
        for (number, Ports { rpc, gossip }) in (1..).zip(ports) {
            let name = format!("node-{number}");
            let mut command = Command::new(binary);
            command.args(["--quiet", "server", "--stop-with-stdin", "--node-name", &name]).args(flags);
            command.arg("--data-dir").arg(dir.join(&name)).args(["--rpc-port", &rpc.to_string()]);
            let gossip = format!("127.0.0.1:{gossip}");
            if let Some(key) = &key {
                command.arg("--gossip-key-file").arg(key).args(["--bind-addr", &gossip]);
            }
            match &first_gossip {
                None => command.arg("--bootstrap"),
                Some(first) => command.args(["--start-join-addrs", first]),
            };
            first_gossip.get_or_insert(gossip);
            servers.children.push(spawn(command, binary)?);
        }
        let client = servers.produce_first_record(started).await?;
        Ok((servers, client, started.elapsed()))
    }

    /// Connects a client with this time limit for each request.
    pub(crate) async fn client(&self, call_timeout: Duration) -> Result<Client, Failure> {
        Ok(Client::builder()
            .call_timeout(call_timeout)
            .attempt_timeout(call_timeout)
            .connect(&self.address)
            .await?)
    }

    /// The address for clients, with all servers.
    pub(crate) fn address(&self) -> &str {
        &self.address
    }

    /// The number of servers.
    pub(crate) fn count(&self) -> usize {
        self.children.len()
    }

    /// The resources that the servers have used so far.
    pub(crate) fn usage(&self) -> Result<Usage, Failure> {
        let mut usage = Usage {
            cpu: Duration::ZERO,
            memory_bytes_max: 0,
            own_memory_bytes_max: 0,
            memory_bytes: 0,
            threads: 0,
        };
        for child in &self.children {
            let memory_bytes = status(child.id(), "VmRSS:")? * 1024;
            usage.cpu += cpu(child.id())?;
            usage.memory_bytes_max = usage.memory_bytes_max.max(memory_bytes);
            let own_memory_bytes = status(child.id(), "RssAnon:")? * 1024;
            usage.own_memory_bytes_max = usage.own_memory_bytes_max.max(own_memory_bytes);
            usage.memory_bytes += memory_bytes;
            usage.threads += status(child.id(), "Threads:")?;
        }
        Ok(usage)
    }

    /// Kills the first server, which usually leads the controller.
    pub(crate) fn kill_first(&mut self) -> Result<(), Failure> {
        let first = self.children.first_mut().ok_or("no server is running")?;
        first.kill()?;
        first.wait()?;
        Ok(())
    }

    /// Waits until the cluster is healthy, and all servers vote in the controller.
    async fn wait_until_healthy(
        &self,
        client: &Client,
        interval: Duration,
        time_max: Duration,
    ) -> Result<(), Failure> {
        let started = Instant::now();
        loop {
            let health = client.unstable().cluster_health().await?;
            let servers = client.unstable().servers().await?.servers;
            let voting = servers.iter().filter(|server| server.alive && server.controller_voter).count();
            if health.healthy && voting == self.count() {
                return Ok(());
            }
            if started.elapsed() > time_max {
                return Err(format!("{voting} servers vote; problems: {:?}", health.problems).into());
            }
            tokio::time::sleep(interval).await;
        }
    }

    async fn produce_first_record(&self, started: Instant) -> Result<Client, Failure> {
        loop {
            match self.try_produce_first_record().await {
                Ok(client) => return Ok(client),
                Err(error) if started.elapsed() > START_TIMEOUT => return Err(error),
                Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
            }
        }
    }

    async fn try_produce_first_record(&self) -> Result<Client, Failure> {
        // Fails at once while a server does not listen yet.
        for member in self.address.trim_start_matches("varve://").split(',') {
            drop(tokio::net::TcpStream::connect(member).await?);
        }
        // Each attempt uses a new client, because a client backs off after a failed connection.
        let client = Client::builder().call_timeout(HEALTH_TIMEOUT).connect(&self.address).await?;
        self.wait_until_healthy(&client, POLL_INTERVAL, START_TIMEOUT).await?;
        let client = Client::connect(&self.address).await?;
        let producer = client.producer("first").build().await?;
        producer.send(ProducerRecord::new("x")).await?.await?;
        producer.close().await?;
        Ok(client)
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        // Each server stops when its standard input is closed.
        self.children.iter_mut().for_each(|child| drop(child.stdin.take()));
        let deadline = Instant::now() + STOP_TIMEOUT;
        for child in &mut self.children {
            while Instant::now() < deadline && matches!(child.try_wait(), Ok(None)) {
                std::thread::sleep(POLL_INTERVAL);
            }
            // Has no effect if the server has exited.
            drop(child.kill());
            drop(child.wait());
        }
    }
}

/// Returns free ports for these servers.
fn free_ports(servers: usize) -> Result<Vec<Ports>, Failure> {
    // Keeps all ports open until the end, so that they differ.
    let mut listeners = Vec::new();
    let mut ports = Vec::new();
    for _ in 0..servers {
        let rpc = TcpListener::bind("127.0.0.1:0")?;
        let gossip = bind_gossip_port()?;
        ports.push(Ports { rpc: rpc.local_addr()?.port(), gossip: gossip.local_addr()?.port() });
        listeners.extend([rpc, gossip]);
    }
    Ok(ports)
}

/// Binds a TCP port that is also free for UDP.
fn bind_gossip_port() -> Result<TcpListener, Failure> {
    for _ in 0..FREE_PORT_ATTEMPTS {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        if UdpSocket::bind(listener.local_addr()?).is_ok() {
            return Ok(listener);
        }
    }
    Err("cannot find a port that is free for TCP and UDP".into())
}

/// Creates a topic with a replica on each server, and waits until the cluster is healthy.
pub(crate) async fn create_topic(
    servers: &Servers,
    client: &Client,
    name: &str,
    partitions: u32,
) -> Result<(), Failure> {
    create_topic_within(servers, client, name, partitions, START_TIMEOUT).await
}

/// Like [`create_topic`], with a time limit.
pub(crate) async fn create_topic_within(
    servers: &Servers,
    client: &Client,
    name: &str,
    partitions: u32,
    time_max: Duration,
) -> Result<(), Failure> {
    let replication_factor = u32::try_from(servers.count())?;
    let request =
        v1::CreateTopicRequest { name: name.to_owned(), partitions, replication_factor, settings: None };
    client.unstable().create_topic(request).await?;
    let interval = if partitions > PARTITIONS_FEW_MAX { POLL_INTERVAL_MANY } else { POLL_INTERVAL };
    servers.wait_until_healthy(client, interval, time_max).await
}

fn spawn(mut command: Command, binary: &Path) -> Result<Child, Failure> {
    let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
    child.map_err(|error| {
        format!("cannot start {}: {error} (build `varve` with the same profile)", binary.display()).into()
    })
}

fn create_gossip_key(binary: &Path, dir: &Path) -> Result<PathBuf, Failure> {
    std::fs::create_dir_all(dir)?;
    let path = dir.join("gossip.key");
    let output = Command::new(binary).args(["--quiet", "gossip", "keygen"]).arg(&path).output()?;
    if !output.status.success() {
        return Err(format!("cannot create a gossip key: {}", String::from_utf8_lossy(&output.stderr)).into());
    }
    Ok(path)
}

/// Returns the processor time of the threads that a process has now. Threads that have exited are not included.
fn cpu(process: u32) -> Result<Duration, Failure> {
    let mut nanos = 0;
    for thread in std::fs::read_dir(format!("/proc/{process}/task"))? {
        // The thread may have exited.
        let Ok(stat) = std::fs::read_to_string(thread?.path().join("schedstat")) else { continue };
        let on_cpu = stat.split_whitespace().next().ok_or("schedstat is empty")?;
        nanos += on_cpu.parse::<u64>()?;
    }
    Ok(Duration::from_nanos(nanos))
}

/// Returns a number from the status file of a process.
fn status(process: u32, name: &str) -> Result<u64, Failure> {
    let status = std::fs::read_to_string(format!("/proc/{process}/status"))?;
    let line = status.lines().find(|line| line.starts_with(name)).ok_or("a line is missing in /proc")?;
    Ok(line.split_whitespace().nth(1).ok_or("a line of /proc has no value")?.parse()?)
}
