//! Varve, with its own client.

use super::{Connection, Target};
use crate::Failure;
use crate::loads::{batch, produce_request};
use crate::servers::{Servers, create_topic};
use std::path::Path;
use std::time::Instant;
use varve_client::Client;

const TOPIC: &str = "records";

/// Three servers, with a topic of one partition.
pub(super) struct Varve {
    _servers: Servers,
    client: Client,
}

pub(super) async fn start(binary: &Path, dir: &Path) -> Result<Varve, Failure> {
    let (servers, client, _) = Servers::start(binary, dir, 3, &[]).await?;
    create_topic(&servers, &client, TOPIC, 1).await?;
    Ok(Varve { _servers: servers, client })
}

impl Target for Varve {
    type Connection = Client;
    // `append` waits for each request, so each caller has a clone of the client. Clones share its connections.
    const SHARES_CONNECTION: bool = false;

    async fn connect(&self) -> Result<Client, Failure> {
        Ok(self.client.clone())
    }
}

impl Connection for Client {
    async fn append(&mut self, in_flight: usize, until: Instant) -> Result<usize, Failure> {
        let batch = batch(in_flight)?;
        let mut count = 0;
        loop {
            self.unstable().produce(produce_request(TOPIC, &batch)).await?;
            count += in_flight;
            if Instant::now() >= until {
                return Ok(count);
            }
        }
    }

    async fn read(&mut self, count: usize) -> Result<(), Failure> {
        let mut consumer = self.consumer(TOPIC).build().await?;
        let mut found = 0;
        while found < count {
            let batch = consumer.next_batch().await?.ok_or("the log ends too early")?;
            found += batch.batch.record_count() as usize;
        }
        Ok(())
    }
}
