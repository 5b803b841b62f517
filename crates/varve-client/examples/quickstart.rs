//! Appends three records and reads them back from a server on this machine. `cargo run --release -- dev`
//! starts three.
//!
//! Certificates are configured as for the command line, with `VARVE_TLS_CA_FILE`, `VARVE_TLS_CERT_FILE` and
//! `VARVE_TLS_KEY_FILE` (`varve context show` prints those that `dev` created). Without them connections are
//! plaintext.

use std::error::Error;

use varve_client::{Client, ProducerRecord};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = Client::builder().tls_from_env()?.connect("varve://127.0.0.1:8400").await?;

    let producer = client.producer("greetings").build().await?;
    for value in ["one", "two", "three"] {
        let delivered = producer.send_and_wait(ProducerRecord::new(value)).await?;
        println!("{value} is at offset {:?}", delivered.offset.map(|offset| offset.get()));
    }

    let mut consumer = client.consumer("greetings").until_end().build().await?;
    while let Some(record) = consumer.next().await? {
        println!("{}: {:?}", record.offset, record.value);
    }
    Ok(())
}
