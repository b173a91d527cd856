//! Parses limits on requests or bytes per second.

use std::str::FromStr;

use bytesize::ByteSize;

/// A number of requests or bytes per second, at least 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rate {
    per_second: u64,
}

/// The error for a text that is not a number of requests or bytes per second.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a number per second, such as \"200/s\" or \"20MiB/s\"")]
pub struct InvalidRate;

impl Rate {
    /// Returns the number of requests or bytes per second.
    pub fn per_second(self) -> u64 {
        self.per_second
    }

    /// Returns this rate or the given one, whichever is higher.
    #[must_use]
    pub fn at_least(self, per_second: u64) -> Self {
        let per_second = self.per_second.max(per_second);
        Self { per_second }
    }
}

impl FromStr for Rate {
    type Err = InvalidRate;

    fn from_str(text: &str) -> Result<Self, InvalidRate> {
        let amount = text.strip_suffix("/s").ok_or(InvalidRate)?;
        let amount: ByteSize = amount.trim().parse().map_err(|_| InvalidRate)?;
        match amount.as_u64() {
            0 => Err(InvalidRate),
            per_second => Ok(Self { per_second }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_has_a_number_and_can_have_a_unit_of_bytes() {
        let per_second = |text: &str| text.parse::<Rate>().map(Rate::per_second);
        assert_eq!(per_second("200/s"), Ok(200));
        assert_eq!(per_second("20MiB/s"), Ok(20 << 20));
        for text in ["200", "0/s", "/s", "-1/s", "20/min"] {
            assert_eq!(per_second(text), Err(InvalidRate), "{text}");
        }
    }
}
