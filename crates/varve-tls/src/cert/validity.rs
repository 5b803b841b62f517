//! Validity periods of certificates.

use std::time::{Duration, SystemTime};

use time::OffsetDateTime;

/// Certificates are valid from this long before their creation, so that hosts with a slow clock accept them.
const BACKDATE: Duration = Duration::from_secs(5 * 60);

const HOUR: Duration = Duration::from_secs(60 * 60);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Longest validity of a CA: thirty years.
const AUTHORITY_MAX: Duration = days(10_958);

/// A validity period from the time of creation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Validity(Duration);

/// An invalid validity period.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the validity of {what} must be between {min_hours}h and {max_days}d")]
pub struct InvalidValidity {
    what: &'static str,
    min_hours: u64,
    max_days: u64,
}

impl Validity {
    /// Ten years, for a CA.
    pub const AUTHORITY: Self = Self(days(3652));
    /// One year, for other certificates.
    pub const CERTIFICATE: Self = Self(days(365));
    /// Thirty years, for a revocation list, so that it outlives its CA. Once a list has expired, servers reject all
    /// certificates of its CA.
    pub const REVOCATIONS: Self = Self(AUTHORITY_MAX);

    /// For a CA: one day to thirty years.
    ///
    /// # Errors
    ///
    /// If it is out of this range.
    pub fn of_authority(time: Duration) -> Result<Self, InvalidValidity> {
        Self::within("a CA", time, DAY, AUTHORITY_MAX)
    }

    /// For a certificate: one hour to five years.
    ///
    /// # Errors
    ///
    /// If it is out of this range.
    pub fn of_certificate(time: Duration) -> Result<Self, InvalidValidity> {
        Self::within("a certificate", time, HOUR, days(1826))
    }

    /// For a revocation list: one hour to thirty years.
    ///
    /// # Errors
    ///
    /// If it is out of this range.
    pub fn of_revocations(time: Duration) -> Result<Self, InvalidValidity> {
        Self::within("a revocation list", time, HOUR, AUTHORITY_MAX)
    }

    fn within(
        what: &'static str,
        time: Duration,
        min: Duration,
        max: Duration,
    ) -> Result<Self, InvalidValidity> {
        if (min..=max).contains(&time) {
            return Ok(Self(time));
        }
        let min_hours = min.as_secs() / HOUR.as_secs();
        let max_days = max.as_secs() / DAY.as_secs();
        Err(InvalidValidity { what, min_hours, max_days })
    }

    /// Start and end of the validity of a certificate that is created now. `None` if certificates cannot represent
    /// the system time.
    pub(crate) fn period_from(self, now: SystemTime) -> Option<(OffsetDateTime, OffsetDateTime)> {
        Some((to_seconds(now.checked_sub(BACKDATE)?)?, to_seconds(now.checked_add(self.0)?)?))
    }
}

const fn days(days: u64) -> Duration {
    Duration::from_secs(days * DAY.as_secs())
}

/// Rounds down to a second, the resolution of certificates.
pub(crate) fn to_seconds(time: SystemTime) -> Option<OffsetDateTime> {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).ok()?;
    OffsetDateTime::from_unix_timestamp(i64::try_from(since_epoch.as_secs()).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn validity_is_limited() {
        assert_eq!(Validity::of_certificate(days(365)), Ok(Validity::CERTIFICATE));
        assert_eq!(Validity::of_authority(days(3652)), Ok(Validity::AUTHORITY));
        Validity::of_authority(Validity::REVOCATIONS.0 + DAY).expect_err("no CA outlives a list");
        let error = Validity::of_certificate(days(9999)).unwrap_err().to_string();
        assert_eq!(error, "the validity of a certificate must be between 1h and 1826d");
        Validity::of_certificate(Duration::from_secs(3599)).unwrap_err();
        Validity::of_authority(HOUR).unwrap_err();
        Validity::of_revocations(days(11_000)).unwrap_err();
    }

    #[test]
    fn certificates_are_backdated() {
        let now = SystemTime::UNIX_EPOCH + days(20_000);
        let (from, until) = Validity::CERTIFICATE.period_from(now).unwrap();
        assert_eq!(from.unix_timestamp(), 20_000 * 86_400 - 300);
        assert_eq!(until.unix_timestamp(), 20_365 * 86_400);
        assert_eq!(Validity::CERTIFICATE.period_from(SystemTime::UNIX_EPOCH), None, "before the epoch");
    }
}
