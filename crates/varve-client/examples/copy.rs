//! Copies the topic `orders` to `orders-copy`, each record exactly once, even if this program or servers are killed.
//! `quickstart` explains how to connect.

use std::error::Error;

use varve_client::Client;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::builder().tls_from_env()?.connect("varve://127.0.0.1:8400").await?;
    let mut producer = client.transactional_producer("copy").build().await?;
    let mut consumer = client.group("copy").topics(["orders"]).auto_commit(None).join().await?;
    loop {
        // Commits the copies together with the offsets of the originals, or neither.
        let copy = producer.run_with(&mut consumer, async |transaction, consumer| {
            for record in consumer.next_batch().await?.records()? {
                transaction.send("orders-copy", record.into()).await?;
            }
            Ok(())
        });
        copy.await?;
    }
}
