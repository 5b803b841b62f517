//! Free disk space, and an estimate of when the disk will be full.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::time::{Instant, interval};
use varve_env::Env;
use varve_env::disk::DiskSpace;
use varve_storage::Storage;

/// How often the free space is measured.
const MEASURE_INTERVAL: Duration = Duration::from_secs(10);

/// Measurements that the estimate is based on: those of 15 minutes.
const MEASUREMENTS_MAX: usize = 90;

/// Shortest time between the first and the last measurement for an estimate.
const ESTIMATE_TIME_MIN: Duration = Duration::from_secs(60);

/// The free space of the data directory's disk. A clone is another handle.
#[derive(Clone, Debug, Default)]
pub(crate) struct SpaceWatch(Arc<Mutex<Trend>>);

impl SpaceWatch {
    /// Measures the free space periodically. Never returns.
    pub(crate) async fn run(self, env: Env, storage: Storage) {
        let mut ticks = interval(MEASURE_INTERVAL);
        loop {
            ticks.tick().await;
            let storage = storage.clone();
            if let Ok(space) = env.blocking.run(move || storage.space()).await {
                self.0.lock().unwrap_or_else(PoisonError::into_inner).note(Instant::now(), space);
            }
        }
    }

    /// The last measurement.
    pub(crate) fn latest(&self) -> Option<DiskSpace> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).measurements.back().map(|(_, space)| *space)
    }

    /// When the disk will be full if it keeps filling at the same rate.
    pub(crate) fn time_to_full(&self) -> Option<Duration> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).time_to_full()
    }
}

/// The last measurements, oldest first.
#[derive(Debug, Default)]
struct Trend {
    measurements: VecDeque<(Instant, DiskSpace)>,
}

impl Trend {
    fn note(&mut self, at: Instant, space: DiskSpace) {
        if self.measurements.len() == MEASUREMENTS_MAX {
            self.measurements.pop_front();
        }
        self.measurements.push_back((at, space));
    }

    fn time_to_full(&self) -> Option<Duration> {
        let (first_at, first) = self.measurements.front()?;
        let (last_at, last) = self.measurements.back()?;
        let passed = last_at.duration_since(*first_at);
        let used = first.available_bytes.checked_sub(last.available_bytes).filter(|used| *used > 0)?;
        if passed < ESTIMATE_TIME_MIN {
            return None;
        }
        let seconds = passed.as_secs_f64() * last.available_bytes as f64 / used as f64;
        Duration::try_from_secs_f64(seconds).ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn trend(available: &[u64]) -> Trend {
        let mut trend = Trend::default();
        let begun = Instant::now();
        for (at, available_bytes) in (0..).zip(available) {
            let space = DiskSpace { available_bytes: *available_bytes, total_bytes: 10_000 };
            trend.note(begun + MEASURE_INTERVAL * at, space);
        }
        trend
    }

    #[tokio::test]
    async fn full_disk_is_predicted_from_the_rate() {
        let filling: Vec<u64> = (0..10).map(|at| 1000 - at * 10).collect();
        // 90 bytes in 90 s, and 910 are left.
        assert_eq!(trend(&filling).time_to_full().map(|left| left.as_secs()), Some(910));
    }

    #[tokio::test]
    async fn there_is_no_prediction_without_a_steady_rate() {
        assert_eq!(trend(&[]).time_to_full(), None);
        assert_eq!(trend(&[5; 20]).time_to_full(), None);
        assert_eq!(trend(&[5, 6, 7, 8, 9, 10, 11, 12]).time_to_full(), None);
        assert_eq!(trend(&[100, 50]).time_to_full(), None);
    }
}
