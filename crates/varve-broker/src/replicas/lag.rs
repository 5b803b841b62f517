//! The lag of followers behind the leaders on this node.

use std::cmp::Reverse;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::time::interval;
use varve_env::Env;
use varve_replica::LaggingFollower;
use varve_types::{NodeId, Timestamp};

use crate::cluster::ClusterView;
use crate::local_topics::LocalTopics;

/// How often the lags are measured for the metrics.
const MEASURE_INTERVAL: Duration = Duration::from_secs(5);

/// Followers in the metrics: those with the longest lag.
const REPORTED_MAX: usize = 100;

/// How far a follower is behind the leader of a partition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FollowerLag {
    /// The topic.
    pub topic: String,
    /// The partition.
    pub partition: u32,
    /// The follower.
    pub follower: NodeId,
    /// Entries of the Raft log that it lacks.
    pub entries: u64,
    /// Records that it lacks.
    pub records: u64,
    /// How long it has lacked the first of them, in milliseconds; `None` if that is unknown.
    pub lag_ms: Option<u64>,
    /// Whether it has answered the leader yet.
    pub has_answered: bool,
}

/// Measures the lag of all followers of this node.
pub(crate) async fn follower_lags(env: &Env, view: &ClusterView, topics: &LocalTopics) -> Vec<FollowerLag> {
    let now = Timestamp::new(env.clock.now_unix_ms());
    let mut lags = Vec::new();
    for (target, replica) in topics.open_replicas() {
        if replica.progress().leader != Some(view.this()) {
            continue;
        }
        for lagging in replica.lagging_followers().await {
            lags.push(FollowerLag {
                topic: target.topic.name.to_string(),
                partition: target.partition,
                follower: lagging.node,
                entries: lagging.entries,
                records: lagging.records,
                lag_ms: lag_ms(&lagging, now),
                has_answered: lagging.has_answered,
            });
        }
    }
    lags
}

fn lag_ms(lagging: &LaggingFollower, now: Timestamp) -> Option<u64> {
    // An entry from before the first record has no time.
    let since = lagging.missing_since.filter(|since| since.get() > 0)?;
    Some(u64::try_from(now.get().saturating_sub(since.get())).unwrap_or_default())
}

/// The lags as last measured for the metrics. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub struct FollowerLags(Arc<Mutex<Vec<FollowerLag>>>);

impl FollowerLags {
    /// Measures the lags periodically. Never returns.
    pub(crate) async fn run(self, env: Env, view: ClusterView, topics: LocalTopics) {
        let mut ticks = interval(MEASURE_INTERVAL);
        loop {
            ticks.tick().await;
            let mut lags = follower_lags(&env, &view, &topics).await;
            lags.retain(|lag| lag.has_answered);
            lags.sort_by_key(|lag| Reverse((lag.lag_ms.filter(|_| lag.records > 0), lag.entries)));
            lags.truncate(REPORTED_MAX);
            *self.0.lock().unwrap_or_else(PoisonError::into_inner) = lags;
        }
    }

    /// The last measurement.
    #[must_use]
    pub fn latest(&self) -> Vec<FollowerLag> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_unknown_without_a_time_and_never_negative() {
        let lag_of = |since: Option<i64>| {
            let node = NodeId::new(1);
            let missing_since = since.map(Timestamp::new);
            let lagging = LaggingFollower { node, entries: 1, records: 1, missing_since, has_answered: true };
            lag_ms(&lagging, Timestamp::new(100_000))
        };
        assert_eq!((lag_of(Some(95_000)), lag_of(None), lag_of(Some(0))), (Some(5_000), None, None));
        assert_eq!(lag_of(Some(200_000)), Some(0), "the clock was set back");
    }
}
