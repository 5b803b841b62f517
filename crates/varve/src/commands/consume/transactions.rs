//! The notes of `varve consume` about open transactions, which hold back the records behind them.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use tokio::time::sleep;
use varve_api::v1::Topic;
use varve_client::Client;
use varve_console::display::position::{EndPosition, to_offset};
use varve_console::transactions::{HeldPartition, describe_transactions};

use super::{ConsumeArgs, IsolationLevel};
use crate::cli::Verbosity;

/// The time until a command that follows a topic looks for transactions again. It doubles each time.
const CHECK_PAUSE_MIN: Duration = Duration::from_secs(1);

/// The longest such time. Each check asks all leaders of the topic.
const CHECK_PAUSE_MAX: Duration = Duration::from_secs(15);

/// Finds and names the transactions for which a command waits.
pub(super) struct TransactionNotes<'a> {
    pub(super) client: Client,
    pub(super) args: &'a ConsumeArgs,
    /// Start of the command, in milliseconds since 1970.
    pub(super) started_ms: i64,
    pub(super) verbosity: Verbosity,
}

impl TransactionNotes<'_> {
    /// The partitions in which a transaction holds back records that the command would print.
    pub(super) fn held_partitions<'t>(&self, topic: &'t Topic) -> Vec<HeldPartition<'t>> {
        if self.args.isolation == IsolationLevel::Uncommitted {
            return Vec::new();
        }
        let is_read = |held: &HeldPartition<'_>| {
            let is_before_end = match self.args.until {
                None | Some(EndPosition::End) => true,
                Some(EndPosition::Offset(end)) => held.open.first_offset < to_offset(end).get(),
                Some(EndPosition::Time(end)) => held.since_ms() < end.unix_ms(self.started_ms),
            };
            is_before_end && self.args.partition.is_none_or(|partition| held.partition == partition)
        };
        HeldPartition::of_topic(topic).filter(is_read).collect()
    }

    pub(super) async fn print(&self, held: Vec<HeldPartition<'_>>) {
        for transaction in describe_transactions(&self.client, held).await {
            self.verbosity.status(&format!("{transaction}: later records wait until it ends"));
        }
    }

    /// Names each transaction once that is open at two checks in a row. Shorter ones are no news.
    pub(super) async fn watch(&self, topic: &Topic) -> Infallible {
        let key = |held: &HeldPartition<'_>| (held.partition, held.open.first_offset);
        let mut seen: BTreeSet<_> = self.held_partitions(topic).iter().map(key).collect();
        let mut named = BTreeSet::new();
        let mut pause = CHECK_PAUSE_MIN;
        loop {
            sleep(pause).await;
            pause = (pause * 2).min(CHECK_PAUSE_MAX);
            // The consumer reports the errors that matter.
            let Ok(topic) = self.client.unstable().describe_topic(&topic.name).await else { continue };
            let mut held = self.held_partitions(&topic);
            let open: BTreeSet<_> = held.iter().map(key).collect();
            held.retain(|held| seen.contains(&key(held)) && !named.contains(&key(held)));
            named = &open & &seen;
            seen = open;
            self.print(held).await;
        }
    }
}
