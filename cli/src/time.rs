//! Timestamps and durations on the command line and in output. Timestamps are printed as RFC 3339 in UTC.

use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use ledger_proof::display::rfc3339;
use serde::{Serialize, Serializer};

use crate::failure::Failure;

/// A point in time. RFC 3339 ends with the year 9999, so a later time is printed as `Unix time N`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Timestamp(Duration);

impl Timestamp {
    pub(crate) fn from_seconds(unix_seconds: u64) -> Timestamp {
        Timestamp(Duration::from_secs(unix_seconds))
    }

    pub(crate) fn from_nanos(unix_ns: u64) -> Timestamp {
        Timestamp(Duration::from_nanos(unix_ns))
    }

    /// Converts an expiry time in Unix seconds, where 0 means never.
    pub(crate) fn of_expiry(unix_seconds: u64) -> Option<Timestamp> {
        (unix_seconds != 0).then(|| Timestamp::from_seconds(unix_seconds))
    }

    /// Parses an RFC 3339 time with any UTC offset, or Unix seconds.
    pub(crate) fn parse(text: &str) -> Result<Timestamp, String> {
        let seconds = text.strip_prefix("Unix time ").unwrap_or(text).parse().ok();
        let time = seconds.map(Duration::from_secs).or_else(|| parse_rfc3339(text));
        time.map(Timestamp).ok_or_else(|| {
            "expected an RFC 3339 time such as 2026-03-01T12:00:00Z, or Unix seconds".to_owned()
        })
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = rfc3339(self.0.as_secs());
        match (seconds.strip_suffix('Z'), self.0.subsec_nanos()) {
            (Some(whole), nanos @ 1..) => write!(f, "{whole}.{nanos:09}Z"),
            _ => f.write_str(&seconds),
        }
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

/// Returns the time since the Unix epoch. `humantime` parses only UTC, so the offset is applied separately.
fn parse_rfc3339(text: &str) -> Option<Duration> {
    let text = Some(text).filter(|text| text.is_ascii())?.to_ascii_uppercase();
    let utc = |text: &str| humantime::parse_rfc3339(text).ok()?.duration_since(UNIX_EPOCH).ok();
    if text.ends_with('Z') {
        return utc(&text);
    }
    let (local, offset) = text.split_at(text.len().checked_sub("+00:00".len())?);
    let (sign, offset) = offset.split_at(1);
    let (local, offset) = (utc(&format!("{local}Z"))?, utc(&format!("1970-01-01T{offset}:00Z"))?);
    match sign {
        "+" => local.checked_sub(offset),
        "-" => local.checked_add(offset),
        _ => None,
    }
}

/// Parses an expiry time into Unix seconds. A fraction is rounded up, so that nothing expires early.
pub(crate) fn expiry(text: &str) -> Result<u64, String> {
    let time = Timestamp::parse(text)?.0;
    match time.as_secs() + u64::from(time.subsec_nanos() > 0) {
        // The protocol uses 0 for "never".
        0 => Err("an expiry time must be after 1970-01-01T00:00:00Z".to_owned()),
        seconds => Ok(seconds),
    }
}

/// Parses a duration such as `250ms`, `10s`, `5m` or `2h`. A plain number means seconds.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    let form = "expected a duration such as 250ms, 10s, 5m or 2h";
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let number: u64 = number.parse().map_err(|_| form.to_owned())?;
    let unit_ms = match unit {
        "ms" => 1,
        "" | "s" => 1_000,
        "m" => 60_000,
        "h" => 3_600_000,
        _ => return Err(form.to_owned()),
    };
    number.checked_mul(unit_ms).map(Duration::from_millis).ok_or_else(|| form.to_owned())
}

/// Returns the time since the Unix epoch, by the system clock.
pub(crate) fn unix_time() -> Result<Duration, Failure> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    now.map_err(|_| Failure::failed("the system clock is set before 1970"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamp_round_trips() {
        for (time, text) in [
            (Timestamp::from_seconds(4_102_444_800), "2100-01-01T00:00:00Z"),
            (Timestamp::from_nanos(1_000_000_005), "1970-01-01T00:00:01.000000005Z"),
            (Timestamp::from_seconds(253_402_300_799), "9999-12-31T23:59:59Z"),
            (Timestamp::from_seconds(u64::MAX), "Unix time 18446744073709551615"),
        ] {
            assert_eq!(serde_json::to_value(time).unwrap(), text);
            assert_eq!(Timestamp::parse(text), Ok(time));
        }
    }

    #[test]
    fn expiry_accepts_offsets_and_unix_seconds() {
        for text in [
            "4102444800",
            "2100-01-01t00:00:00z",
            "2100-01-01T05:30:00+05:30",
            "2099-12-31T16:00:00-08:00",
            "2099-12-31T23:59:59.1Z",
        ] {
            assert_eq!(expiry(text), Ok(4_102_444_800), "{text}");
        }
        for text in [
            "",
            "0",
            "-1",
            "2100-01-01",
            "2100-01-01T00:00:00",
            "2100-01-01T00:00:00+25:00",
            "2100-02-30T00:00:00Z",
            "1970-01-01T00:00:00+01:00",
            "\u{e9}\u{e9}\u{e9}x",
        ] {
            assert!(expiry(text).is_err(), "{text}");
        }
    }

    #[test]
    fn duration_accepts_units() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("90"), Ok(Duration::from_secs(90)));
        assert_eq!(duration("2h"), Ok(Duration::from_secs(7200)));
        assert!(duration("s").is_err() && duration("3 days").is_err() && duration("").is_err());
    }
}
