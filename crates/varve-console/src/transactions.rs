//! The open transactions for which consumers wait, with their names, for the console and the command line.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::timeout;
use varve_api::time::ms_from_timestamp;
use varve_api::v1;
use varve_client::Client;

use crate::display::groups::format_lag;
use crate::display::text::plural;
use crate::display::time::now_ms;

/// Transactions that are described. The others are newer.
const DESCRIBED_MAX: usize = 5;

/// After this time, transactions are described without their names.
const NAMES_TIMEOUT: Duration = Duration::from_secs(2);

/// A partition whose committed records end at an open transaction.
#[derive(Debug, Clone, Copy)]
pub struct HeldPartition<'a> {
    /// Its topic.
    pub topic: &'a str,
    /// Its number.
    pub partition: u32,
    /// The transaction.
    pub open: v1::OpenTransaction,
}

impl<'a> HeldPartition<'a> {
    /// Those of a topic.
    pub fn of_topic(topic: &'a v1::Topic) -> impl Iterator<Item = Self> {
        topic.partitions.iter().filter_map(|found| {
            Some(Self { topic: &topic.name, partition: found.partition, open: found.open_transaction? })
        })
    }

    /// Those of a consumer group.
    pub fn of_group(group: &'a v1::DescribeGroupResponse) -> impl Iterator<Item = Self> {
        group.positions.iter().filter_map(|found| {
            Some(Self { topic: &found.topic, partition: found.partition, open: found.open_transaction? })
        })
    }

    /// The append time of the first record of the transaction, in milliseconds since 1970.
    #[must_use]
    pub fn since_ms(&self) -> i64 {
        self.open.start_time.as_ref().and_then(ms_from_timestamp).unwrap_or_default()
    }
}

/// Describes the oldest transactions of these partitions, each in a line such as `transaction "payments" has been open for
/// 12s in orders/0 from offset 100`. Only calls the cluster if there are any. A transaction that the user may not describe
/// has its producer id instead of its name.
pub async fn describe_transactions(client: &Client, held: Vec<HeldPartition<'_>>) -> Vec<String> {
    if held.is_empty() {
        return Vec::new();
    }
    let listed = timeout(NAMES_TIMEOUT, client.admin().list_transactions()).await;
    let listed = listed.ok().and_then(Result::ok).unwrap_or_default();
    let names = listed.into_iter().map(|transaction| (transaction.producer_id, transaction.name)).collect();
    describe(held, &names, now_ms())
}

fn describe(mut held: Vec<HeldPartition<'_>>, names: &BTreeMap<i64, String>, now_ms: i64) -> Vec<String> {
    held.sort_by_key(HeldPartition::since_ms);
    let mut lines = Vec::new();
    while let Some(oldest) = held.first().copied()
        && lines.len() < DESCRIBED_MAX
    {
        let HeldPartition { topic, partition, open } = oldest;
        let count = held.len();
        held.retain(|other| other.open.producer_id != open.producer_id);
        let others = match count - held.len() - 1 {
            0 => String::new(),
            others => format!(", and in {}", plural(others, "other partition")),
        };
        let name = match names.get(&open.producer_id) {
            Some(name) => format!("transaction {name:?}"),
            None => format!("a transaction of producer {}", open.producer_id),
        };
        let age = format_lag(u64::try_from(now_ms.saturating_sub(oldest.since_ms())).unwrap_or_default());
        let offset = open.first_offset;
        lines.push(format!(
            "{name} has been open for {age} in {topic}/{partition} from offset {offset}{others}"
        ));
    }
    if !held.is_empty() {
        lines.push(format!("newer transactions are open in {}", plural(held.len(), "other partition")));
    }
    lines
}

#[cfg(test)]
mod tests {
    use varve_api::time::timestamp_from_ms;

    use super::*;

    fn held(partition: u32, producer_id: i64, since_ms: i64) -> HeldPartition<'static> {
        let start_time = Some(timestamp_from_ms(since_ms));
        let open = v1::OpenTransaction { producer_id, first_offset: 100, start_time };
        HeldPartition { topic: "orders", partition, open }
    }

    #[test]
    fn each_of_the_oldest_transactions_has_one_line() {
        let names = BTreeMap::from([(7, "payments".to_owned())]);
        let expected = [
            "transaction \"payments\" has been open for 12s in orders/2 from offset 100, and in 1 other partition",
            "a transaction of producer 8 has been open for 11s in orders/0 from offset 100",
        ];
        let few = vec![held(0, 8, 2_000), held(1, 7, 3_000), held(2, 7, 1_000)];
        assert_eq!(describe(few, &names, 13_000), expected);
        let many = describe((0..1_000).map(|number| held(number, number.into(), 0)).collect(), &names, 0);
        assert_eq!(many[DESCRIBED_MAX..], ["newer transactions are open in 995 other partitions"]);
    }
}
