//! Parses and formats values with units: durations (`500ms`, `1h 30m`), sizes (`64MiB`, `1GB`) and rates (`16MiB/s`).
//!
//! A duration needs a unit, because no default unit suits both a Raft tick and a retention period. A size without a
//! unit is in bytes. Each error gives the valid range and an example.

use std::time::Duration;

use bytesize::{ByteSize, GIB, KIB, MIB, TIB};
use humantime::{format_duration, parse_duration};

pub(super) const MILLISECOND: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const DAY: Duration = Duration::from_secs(86_400);
/// A hundred years of 365.25 days.
pub(super) const CENTURY: Duration = Duration::from_secs(3_155_760_000);

/// Maximum number of digits in a duration. A century has 13 in milliseconds.
const DIGITS_MAX: usize = 16;

/// Parses a whole number of milliseconds in `min..=max`.
pub(super) fn duration(text: &str, min: Duration, max: Duration) -> Result<Duration, String> {
    let has_unit = text.ends_with(char::is_alphabetic);
    // `parse_duration` panics if a sum of components overflows by less than a second.
    let is_short = text.matches(|c: char| c.is_ascii_digit()).count() <= DIGITS_MAX;
    let parsed = (has_unit && is_short).then(|| parse_duration(text).ok()).flatten();
    match parsed.filter(|value| (min..=max).contains(value)) {
        Some(value) if value.subsec_nanos() % 1_000_000 == 0 => Ok(value),
        Some(_) => Err("expected a whole number of milliseconds".to_owned()),
        None => {
            let [example, min, max] =
                [(30 * SECOND).clamp(min, max), min, max].map(format_duration);
            Err(format!(
                "expected a duration with a unit, such as `{example}`, from {min} to {max}"
            ))
        }
    }
}

/// Parses a size from `min` bytes to 1 TiB, and returns it in bytes.
pub(super) fn size<T: TryFrom<u64>>(text: &str, min: u64) -> Result<T, String> {
    let bytes = bytes_from(text, min).and_then(|bytes| T::try_from(bytes).ok());
    bytes.ok_or_else(|| {
        format!("expected a size such as `64MiB`, from {} to 1TiB", format_size(min))
    })
}

/// Parses the size of a cache or another memory budget, which is at least 1 MiB.
pub(super) fn memory_size<T: TryFrom<u64>>(text: &str) -> Result<T, String> {
    size(text, MIB)
}

/// Parses a rate from `min` bytes to 1 TiB per second, and returns it in bytes per second. The `/s` is optional.
pub(super) fn rate(text: &str, min: u64) -> Result<u64, String> {
    bytes_from(text.strip_suffix("/s").unwrap_or(text), min).ok_or_else(|| {
        format!("expected a rate such as `16MiB/s`, from {}/s to 1TiB/s", format_size(min))
    })
}

fn bytes_from(text: &str, min: u64) -> Option<u64> {
    let ByteSize(bytes) = text.parse().ok()?;
    (min..=TIB).contains(&bytes).then_some(bytes)
}

/// Formats a size with the largest binary unit that divides it. Unlike `ByteSize`, it never rounds, so the result
/// parses to the same size.
pub(super) fn format_size(bytes: u64) -> String {
    let units = [(TIB, "TiB"), (GIB, "GiB"), (MIB, "MiB"), (KIB, "KiB")];
    let exact = units.into_iter().find(|&(unit, _)| bytes >= unit && bytes.is_multiple_of(unit));
    let (unit, name) = exact.unwrap_or((1, "B"));
    format!("{}{name}", bytes / unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_needs_a_unit_and_whole_milliseconds() {
        let parse = |text| duration(text, Duration::ZERO, DAY);
        for (text, millis) in [("0s", 0), ("500ms", 500), ("30s", 30_000), ("1h 30m", 5_400_000)] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)));
        }
        for text in [
            "",
            "0",
            "30",
            "1m 30",
            "-1s",
            "2d",
            "soon",
            "99999999999999999999s",
            "18446744073709551615s 1000ms",
        ] {
            let expected = "expected a duration with a unit, such as `30s`, from 0s to 1day";
            assert_eq!(parse(text), Err(expected.to_owned()), "{text}");
        }
        assert!(parse("1500us").is_err());
    }

    #[test]
    fn size_accepts_binary_and_decimal_units() {
        for (text, bytes) in
            [("64MiB", 64 * MIB), ("1Gi", GIB), ("2MB", 2_000_000), ("1048576", MIB)]
        {
            assert_eq!(memory_size(text), Ok(bytes), "{text}");
        }
        for text in ["", "64", "-1MiB", "2TiB", "99999999999EiB", "1MiB/s", "large"] {
            let expected = "expected a size such as `64MiB`, from 1MiB to 1TiB";
            assert_eq!(memory_size::<u64>(text), Err(expected.to_owned()), "{text}");
        }
        assert_eq!(["2MiB/s", "2MiB"].map(|text| rate(text, 1)), [Ok(2 * MIB), Ok(2 * MIB)]);
    }

    #[test]
    fn size_formatting_round_trips() {
        for (bytes, text) in [(0, "0B"), (1025, "1025B"), (1536 * MIB, "1536MiB"), (TIB, "1TiB")] {
            assert_eq!((format_size(bytes), size(text, 0)), (text.to_owned(), Ok(bytes)));
        }
    }
}
