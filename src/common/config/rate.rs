//! Parses and formats download rates: `500kB/s`, `2MiB/s`, `10Mbit/s`.

/// Rate units and their values in bytes per second, largest first within each family.
const DOWNLOAD_RATE_UNITS: [(&str, u64); 7] = [
    ("GiB/s", 1 << 30),
    ("MiB/s", 1 << 20),
    ("KiB/s", 1 << 10),
    ("GB/s", 1_000_000_000),
    ("MB/s", 1_000_000),
    ("kB/s", 1_000),
    ("Mbit/s", 125_000),
];
/// The lowest allowed download rate. At a lower rate, downloads would be outdated before they
/// finish.
const MIN_DOWNLOAD_BYTES_PER_SECOND: u64 = 64 << 10;

/// A download rate in bytes per second; at least 64 KiB/s.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DownloadRate(u64);

/// The reason why a string is not a valid download rate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DownloadRateError {
    /// The string is not an integer followed by a known unit.
    #[error("is not a valid rate")]
    Malformed,
    /// The rate is below the minimum of 64 KiB/s.
    #[error("is below the minimum of \"64KiB/s\"")]
    TooSlow,
    /// The rate overflows a `u64` of bytes per second.
    #[error("is too large")]
    Overflow,
}

impl DownloadRate {
    /// Parses an integer followed by a unit, such as `2MiB/s`.
    pub fn parse(text: &str) -> Result<Self, DownloadRateError> {
        let text = text.trim_ascii();
        let digits = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
        let (number, unit) = text.split_at(digits);
        let unit = unit.trim_ascii_start();
        let (_, size) = DOWNLOAD_RATE_UNITS
            .iter()
            .find(|(name, _)| *name == unit)
            .ok_or(DownloadRateError::Malformed)?;
        if number.is_empty() {
            return Err(DownloadRateError::Malformed);
        }
        let number = number.parse::<u64>().map_err(|_| DownloadRateError::Overflow)?;
        match number.checked_mul(*size).ok_or(DownloadRateError::Overflow)? {
            bytes if bytes < MIN_DOWNLOAD_BYTES_PER_SECOND => Err(DownloadRateError::TooSlow),
            bytes => Ok(Self(bytes)),
        }
    }

    #[must_use]
    pub const fn bytes_per_second(self) -> u64 {
        self.0
    }
}

/// Formats the rate in the largest unit that divides it exactly.
impl std::fmt::Display for DownloadRate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match DOWNLOAD_RATE_UNITS.iter().find(|(_, size)| self.0.is_multiple_of(*size)) {
            Some((unit, size)) => write!(f, "{}{unit}", self.0 / size),
            None => write!(f, "{}B/s", self.0),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_must_be_an_integer_with_a_known_unit() {
        for (text, bytes, shown) in [
            ("2MiB/s", 2 << 20, "2MiB/s"),
            (" 500 kB/s ", 500_000, "500kB/s"),
            ("2048KiB/s", 2 << 20, "2MiB/s"),
            ("10Mbit/s", 1_250_000, "1250kB/s"),
            ("1GB/s", 1_000_000_000, "1GB/s"),
            ("64KiB/s", 64 << 10, "64KiB/s"),
        ] {
            let rate = DownloadRate::parse(text).unwrap();
            assert_eq!(
                (rate.bytes_per_second(), rate.to_string().as_str()),
                (bytes, shown),
                "{text}"
            );
            assert_eq!(DownloadRate::parse(shown), Ok(rate), "{text}");
        }
        for text in ["", "2", "MiB/s", "2M", "2MiB", "2mib/s", "-2MiB/s", "2.5MiB/s"] {
            assert_eq!(DownloadRate::parse(text), Err(DownloadRateError::Malformed), "{text}");
        }
        assert_eq!(DownloadRate::parse("64kB/s"), Err(DownloadRateError::TooSlow));
        let many = "9".repeat(30) + "MB/s";
        assert_eq!(DownloadRate::parse(&many), Err(DownloadRateError::Overflow));
        assert_eq!(DownloadRate::parse("99999999999999GB/s"), Err(DownloadRateError::Overflow));
    }
}
