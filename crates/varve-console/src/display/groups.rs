//! Consumer groups: their state and lag.

use std::time::Duration;

use varve_api::time::duration_from_proto;
use varve_api::v1;

use crate::display::text::{human_count, human_duration};

/// The state of a consumer group in one word.
#[must_use]
pub fn state_name(state: v1::GroupState) -> &'static str {
    match state {
        v1::GroupState::Unspecified => "unknown",
        v1::GroupState::Empty => "empty",
        v1::GroupState::Rebalancing => "rebalancing",
        v1::GroupState::Stable => "stable",
    }
}

/// How long the first record that is not processed has waited, in milliseconds; `None` if that is unknown.
#[must_use]
pub fn lag_ms(position: &v1::GroupPosition) -> Option<u64> {
    let time = position.lag_time.as_ref().and_then(duration_from_proto)?;
    u64::try_from(time.as_millis()).ok()
}

/// Why the lag of a consumer group can be unknown.
pub const UNKNOWN_LAG: &str = "a partition has no committed offset, or its leader does not answer";

/// How far a consumer group is behind, in all of its partitions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct GroupLag {
    /// Records that are not processed yet, in the partitions with a known lag.
    pub records: u64,
    /// How long the oldest of them has waited, in milliseconds.
    pub ms: u64,
    /// Whether the lag of every partition is known. Otherwise, there can be more records.
    pub is_complete: bool,
}

impl GroupLag {
    /// Adds up the partitions of a group; `None` if it is unknown whether the group is behind ([`UNKNOWN_LAG`]).
    #[must_use]
    pub fn of(positions: &[v1::GroupPosition]) -> Option<Self> {
        let lag = Self {
            records: positions.iter().filter_map(lag_records).sum(),
            ms: positions.iter().filter_map(lag_ms).max().unwrap_or_default(),
            is_complete: positions.iter().all(|position| lag_records(position).is_some()),
        };
        Some(lag).filter(|lag| lag.is_complete || lag.records > 0)
    }

    /// The text before the number of records: `at least ` if there can be more.
    #[must_use]
    pub fn at_least(&self) -> &'static str {
        if self.is_complete { "" } else { "at least " }
    }

    /// The number of records for a table: `1,234`, or `at least 5`.
    #[must_use]
    pub fn records_cell(self) -> String {
        format!("{}{}", self.at_least(), human_count(self.records))
    }
}

/// Records of a partition that are not processed yet; `None` if that is unknown.
fn lag_records(position: &v1::GroupPosition) -> Option<u64> {
    // Without a committed offset, it is only known for an empty partition.
    let is_empty = position.end_offset.is_some() && position.end_offset == position.log_start_offset;
    position.lag_records.or(is_empty.then_some(0))
}

/// Formats a lag, without the milliseconds if it is a second or longer: `1m30s`, `250ms`.
#[must_use]
pub fn format_lag(ms: u64) -> String {
    let lag = if ms < 1_000 { Duration::from_millis(ms) } else { Duration::from_secs(ms / 1_000) };
    human_duration(lag)
}

/// The name of a static member, or else the end of its random id, which is enough to tell the members of a group
/// apart. Many clients begin their ids with a name.
#[must_use]
pub fn member_name<'a>(id: &'a str, instance_id: &'a str) -> &'a str {
    if !instance_id.is_empty() {
        return instance_id;
    }
    id.get(id.len().saturating_sub(8)..).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lags_are_formatted() {
        assert_eq!((format_lag(90_400), format_lag(250)), ("1m30s".to_owned(), "250ms".to_owned()));
    }

    #[test]
    fn unknown_lag_is_not_zero() {
        let of = |lags: &[Option<u64>]| {
            let position = |lag_records: &Option<u64>| v1::GroupPosition {
                lag_records: *lag_records,
                ..v1::GroupPosition::default()
            };
            GroupLag::of(&lags.iter().map(position).collect::<Vec<_>>()).map(GroupLag::records_cell)
        };
        assert_eq!(of(&[Some(5), Some(7)]).as_deref(), Some("12"));
        assert_eq!(of(&[Some(5), None]).as_deref(), Some("at least 5"));
        assert_eq!((of(&[Some(0), None]), of(&[None])), (None, None));
        assert_eq!(of(&[]).as_deref(), Some("0"));
        let empty =
            v1::GroupPosition { log_start_offset: Some(3), end_offset: Some(3), ..Default::default() };
        assert_eq!(GroupLag::of(&[empty]), Some(GroupLag { records: 0, ms: 0, is_complete: true }));
    }

    #[test]
    fn ids_are_shortened_to_their_end() {
        assert_eq!((member_name("rdkafka-01234567", ""), member_name("abc", "")), ("01234567", "abc"));
        assert_eq!(member_name("rdkafka-01234567", "static-member"), "static-member");
    }
}
