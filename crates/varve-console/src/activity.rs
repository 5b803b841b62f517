//! The activity of the cluster in the last hour: the sum of the histories that its servers keep.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::display::groups::GroupLag;
use futures::future::join_all;
use varve_api::time::duration_from_proto;
use varve_api::v1::{GetHistoryRequest, GetHistoryResponse, HistoryInterval, Server};
use varve_client::Client;

use crate::chart::Series;
use crate::view::Problem;

/// The histories of the servers that have answered, by their ids.
#[derive(Debug, Default)]
pub(crate) struct Activity(BTreeMap<u64, GetHistoryResponse>);

/// Records per second of a topic.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct TopicRates {
    pub(crate) produced: f64,
    pub(crate) consumed: f64,
}

/// Sum and number of durations in seconds.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Mean {
    pub(crate) sum: f64,
    pub(crate) count: f64,
}

impl Mean {
    pub(crate) fn get(self) -> Option<f64> {
        (self.count > 0.0).then(|| self.sum / self.count)
    }
}

impl Activity {
    /// Asks all live servers. `group` is the consumer group for [`Activity::lag`], or empty.
    ///
    /// # Errors
    /// That of one server if none returns its history, for example because the user may not read it.
    pub(crate) async fn read(client: &Client, servers: &[Server], group: &str) -> Result<Self, Problem> {
        let alive: Vec<&Server> = servers.iter().filter(|server| server.alive).collect();
        let request = GetHistoryRequest { group: group.to_owned() };
        let reads: Vec<_> = alive
            .iter()
            .map(|server| client.unstable().call_server(&server.rpc_addr, request.clone()))
            .collect();
        let mut histories = BTreeMap::new();
        let mut problem = None;
        for (server, history) in alive.iter().zip(join_all(reads).await) {
            match history {
                Ok(history) => drop(histories.insert(server.id, history)),
                Err(error) => problem = Some(error),
            }
        }
        match problem {
            Some(problem) if histories.is_empty() => Err(problem.into()),
            _ => Ok(Self(histories)),
        }
    }

    /// The history of a server; `None` if it has not answered.
    pub(crate) fn server(&self, id: u64) -> Option<&GetHistoryResponse> {
        self.0.get(&id)
    }

    /// Whether the charts lack the share of one of these servers, because it has not answered or was started later.
    pub(crate) fn is_partial(&self, servers: &[Server]) -> bool {
        // Servers that are started together can differ by an interval.
        let is_whole = |history: &GetHistoryResponse| history.intervals.len() + 1 >= self.interval_count();
        !servers.iter().all(|server| self.server(server.id).is_some_and(is_whole))
    }

    /// Records per second.
    pub(crate) fn records(&self) -> [Series; 2] {
        let rate = |name, records: fn(&HistoryInterval) -> u64| {
            let sum = |parts: &[&HistoryInterval]| parts.iter().map(|part| records(part) as f64).sum::<f64>();
            self.series(name, |parts| Some(sum(parts) / self.interval_s()))
        };
        [rate("produced", |part| part.produced_records), rate("consumed", |part| part.consumed_records)]
    }

    /// The median and the 99th percentile of commits, in seconds.
    pub(crate) fn latency(&self) -> [Series; 2] {
        [("median", 0.5), ("p99", 0.99)].map(|(name, share)| {
            self.series(name, |parts| self.quantile(parts.iter().map(|part| &part.commits), share))
        })
    }

    /// The lag of the consumer group in records and in seconds. The newest point is `current`, as on the rest of its
    /// page.
    pub(crate) fn lag(&self, current: Option<GroupLag>) -> [Series; 2] {
        // The former and the new coordinator of a group can both report it.
        let series = |value: fn(&HistoryInterval) -> Option<f64>, current: Option<f64>| {
            let mut series =
                self.series("lag", |parts| parts.iter().filter_map(|part| value(part)).reduce(f64::max));
            series.points.pop();
            series.points.push((0.0, current));
            series
        };
        [
            series(|part| Some(part.lag_records? as f64), current.map(|lag| lag.records as f64)),
            series(|part| seconds(part.lag_time.as_ref()), current.map(|lag| lag.ms as f64 / 1000.0)),
        ]
    }

    /// The time within which this share of the recent commits was complete, in seconds; `None` without commits.
    pub(crate) fn recent_quantile(&self, share: f64) -> Option<f64> {
        self.quantile(self.0.values().map(|history| &history.recent_commits), share)
    }

    /// The stages of the recent commits, by name.
    pub(crate) fn recent_stages(&self) -> BTreeMap<String, Mean> {
        let mut stages = BTreeMap::<String, Mean>::new();
        for stage in self.0.values().flat_map(|history| &history.recent_stages) {
            let mean = stages.entry(stage.name.clone()).or_default();
            mean.sum += seconds(stage.duration.as_ref()).unwrap_or_default();
            mean.count += stage.count as f64;
        }
        stages
    }

    /// The rates of a topic in the newest interval; `None` if there is none.
    pub(crate) fn topic(&self, name: &str) -> Option<TopicRates> {
        let mut rates = TopicRates::default();
        for topic in self.0.values().flat_map(|history| &history.topics).filter(|topic| topic.name == name) {
            rates.produced += topic.produced_records as f64 / self.interval_s();
            rates.consumed += topic.consumed_records as f64 / self.interval_s();
        }
        (self.interval_count() > 0).then_some(rates)
    }

    fn interval_count(&self) -> usize {
        self.0.values().map(|history| history.intervals.len()).max().unwrap_or(0)
    }

    fn interval_s(&self) -> f64 {
        self.0.values().filter_map(|history| seconds(history.interval.as_ref())).fold(1.0, f64::max)
    }

    /// A point for each interval. `value` gets the parts that the servers had in it.
    fn series(&self, name: &'static str, value: impl Fn(&[&HistoryInterval]) -> Option<f64>) -> Series {
        let point = |at: usize| {
            let parts: Vec<_> = self.0.values().filter_map(|history| history.intervals.get(at)).collect();
            (at as f64 * self.interval_s(), value(&parts))
        };
        Series { name, points: (0..self.interval_count()).rev().map(point).collect() }
    }

    /// The duration below which this share of the commits in all histograms is, interpolated within its bucket.
    fn quantile<'a>(&self, histograms: impl Iterator<Item = &'a Vec<u64>>, share: f64) -> Option<f64> {
        let bounds = &self.0.values().next()?.commit_bounds;
        let mut counts = vec![0.0; bounds.len() + 1];
        for histogram in histograms {
            counts.iter_mut().zip(histogram).for_each(|(sum, count)| *sum += *count as f64);
        }
        let mut rank = Some(share * counts.iter().sum::<f64>()).filter(|rank| *rank > 0.0)?;
        let mut lower = 0.0;
        for (bound, count) in bounds.iter().zip(counts) {
            if rank <= count {
                return Some(lower + (bound - lower) * rank / count);
            }
            rank -= count;
            lower = *bound;
        }
        Some(lower)
    }
}

fn seconds(duration: Option<&varve_api::prost_types::Duration>) -> Option<f64> {
    duration.and_then(duration_from_proto).as_ref().map(Duration::as_secs_f64)
}

#[cfg(test)]
mod tests {
    use varve_api::time::duration_to_proto;

    use super::*;

    fn history(intervals: Vec<HistoryInterval>) -> GetHistoryResponse {
        GetHistoryResponse {
            interval: Some(duration_to_proto(Duration::from_secs(10))),
            intervals,
            commit_bounds: vec![1.0, 2.0],
            ..GetHistoryResponse::default()
        }
    }

    #[test]
    fn histories_of_servers_are_added() {
        let part = |produced_records, commits: [u64; 3]| HistoryInterval {
            produced_records,
            commits: commits.to_vec(),
            ..HistoryInterval::default()
        };
        let older = history(vec![part(10, [1, 0, 0]), part(20, [0, 0, 0]), part(30, [0, 0, 7])]);
        let restarted = history(vec![part(40, [0, 3, 0])]);
        let activity = Activity(BTreeMap::from([(1, older), (2, restarted)]));
        assert_eq!(activity.records()[0].points, [(20.0, Some(3.0)), (10.0, Some(2.0)), (0.0, Some(5.0))]);
        let medians = [(20.0, Some(2.0)), (10.0, None), (0.0, Some(1.0 + 1.0 / 3.0))];
        assert_eq!(activity.latency()[0].points, medians);
        let is_partial = |id| activity.is_partial(&[Server { id, ..Server::default() }]);
        assert_eq!([1, 2, 3].map(is_partial), [false, true, true]);
    }

    #[test]
    fn lag_ends_with_the_current_one() {
        let part = |lag_records| HistoryInterval { lag_records, ..HistoryInterval::default() };
        let former = history(vec![part(None), part(Some(5)), part(Some(4))]);
        let new = history(vec![part(Some(7)), part(Some(6)), part(None)]);
        let activity = Activity(BTreeMap::from([(1, former), (2, new)]));
        let [records, _] = activity.lag(Some(GroupLag { records: 9, ms: 0, is_complete: true }));
        assert_eq!(records.points, [(20.0, Some(4.0)), (10.0, Some(6.0)), (0.0, Some(9.0))]);
    }
}
