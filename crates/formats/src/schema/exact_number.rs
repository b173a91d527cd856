//! Reads JSON numbers from their digits, because a double would round them.

use std::borrow::Cow;

use super::JsonValue;

/// The largest exponent of a number that is read exactly. Those of doubles are smaller.
const MAX_EXPONENT: usize = 400;

impl JsonValue<'_> {
    /// Returns a JSON integer, which may also be written as `10.0` or `1e3`.
    pub(crate) fn as_integer(&self) -> Option<i64> {
        let number = self.as_number()?;
        if let Some(integer) = number.value.as_i64() {
            return Some(integer);
        }
        let text = number.text();
        let text = without_exponent(&text)?;
        let (whole, fraction) = text.split_once('.').unwrap_or((&*text, ""));
        let is_whole = fraction.bytes().all(|digit| digit == b'0');
        whole.parse().ok().filter(|_| is_whole)
    }

    /// Returns a JSON integer that is written without fraction and exponent.
    pub(crate) fn as_plain_integer(&self) -> Option<i64> {
        self.as_number()?.text().parse().ok()
    }
}

/// Writes a JSON number without exponent: `1.5e3` becomes `1500.`. Returns `None` if the exponent
/// is too large.
pub(crate) fn without_exponent(number: &str) -> Option<Cow<'_, str>> {
    let Some((digits, exponent)) = number.split_once(['e', 'E']) else {
        return Some(Cow::Borrowed(number));
    };
    let exponent: i32 = exponent.parse().ok()?;
    let shift = usize::try_from(exponent.unsigned_abs()).ok()?;
    if shift > MAX_EXPONENT {
        return None;
    }
    let (sign, digits) = match digits.strip_prefix('-') {
        Some(digits) => ("-", digits),
        None => ("", digits),
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    Some(Cow::Owned(if exponent < 0 {
        let whole = format!("{whole:0>width$}", width = shift + 1);
        let (whole, moved) = whole.split_at(whole.len() - shift);
        format!("{sign}{whole}.{moved}{fraction}")
    } else {
        let fraction = format!("{fraction:0<width$}", width = shift);
        let (moved, fraction) = fraction.split_at(shift);
        format!("{sign}{whole}{moved}.{fraction}")
    }))
}

#[cfg(test)]
mod tests {
    use crate::schema::JsonTree;

    #[test]
    fn integers_are_exact_in_every_notation() {
        for (text, expected) in [
            ("-7", Some(-7)),
            ("10.0", Some(10)),
            ("1e3", Some(1_000)),
            ("-1.25E+2", Some(-125)),
            ("1200e-2", Some(12)),
            ("9007199254740993.0", Some(9_007_199_254_740_993)),
            ("-9223372036854775808.00", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("7.00000000000000000001", None),
            ("12e-1", None),
            ("1e300", None),
            ("1e-5000", None),
        ] {
            let parsed = JsonTree::parse(text.as_bytes()).unwrap().root;
            assert_eq!(parsed.as_integer(), expected, "{text}");
        }
    }
}
