//! Checks a copy of a partition: a restored backup, or a branch.

use crate::check::Violation;
use varve_types::Offset;

/// Checks that a copy is a prefix of the final log of its source, and reaches `end_min`: the offset after the last record
/// that was acknowledged before the copy began. Both have the value at each offset from 0 on, or `None` in a gap.
#[must_use]
pub fn check_copy(log: &[Option<u64>], copy: &[Option<u64>], end_min: Offset) -> Vec<Violation> {
    let different = log.iter().zip(copy).zip(0..).filter(|((expected, found), _)| expected != found);
    let different = different.map(|((&expected, &found), offset)| Violation::CopyDiffers {
        offset: Offset::new(offset),
        found,
        expected,
    });
    check_end(log, copy, end_min).into_iter().chain(different).collect()
}

pub(super) fn check_end(log: &[Option<u64>], copy: &[Option<u64>], min: Offset) -> Option<Violation> {
    let end = Offset::new(copy.len() as u64);
    let max = Offset::new(log.len() as u64);
    (end < min || end > max).then_some(Violation::CopyEnd { end, min, max })
}
