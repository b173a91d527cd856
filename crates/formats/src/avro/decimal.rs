//! Converts decimals between JSON, where they have digits and a decimal point, and Avro's integers
//! of many bytes.

use std::borrow::Cow;

use num_bigint::{BigInt, Sign};

use super::schema::Decimal;
use crate::SchemaMismatch;
use crate::schema::{JsonValue, without_exponent};

/// The maximum number of bytes in a decimal. Converting more of them to digits takes long.
const MAX_BYTES: usize = 1024;

impl Decimal {
    /// Encodes a JSON text such as `"12.34"`, or a JSON number, as the bytes of an Avro decimal.
    pub(super) fn encode(self, json: &JsonValue<'_>) -> Result<Vec<u8>, SchemaMismatch> {
        let digits;
        let text = match json {
            JsonValue::String(text) => Cow::Borrowed(&**text),
            JsonValue::Number(number) => {
                digits = number.text();
                without_exponent(&digits).ok_or_else(not_a_decimal)?
            }
            other => {
                return Err(SchemaMismatch::expected(
                    "a decimal such as \"12.34\"",
                    other,
                ));
            }
        };
        let unscaled = self.unscaled(&text)?;
        let bytes = unscaled.to_signed_bytes_be();
        let Some(size) = self.fixed_size else {
            return Ok(bytes);
        };
        if size > MAX_BYTES {
            let message = format!("is a decimal of more than {MAX_BYTES} bytes in its schema");
            return Err(SchemaMismatch::new(message));
        }
        let Some(missing) = size.checked_sub(bytes.len()) else {
            return Err(SchemaMismatch::new(format!(
                "does not fit into {size} bytes"
            )));
        };
        let sign = match unscaled.sign() {
            Sign::Minus => 0xff,
            Sign::NoSign | Sign::Plus => 0,
        };
        let mut extended = vec![sign; missing];
        extended.extend_from_slice(&bytes);
        Ok(extended)
    }

    /// Returns the number without its decimal point.
    fn unscaled(self, text: &str) -> Result<BigInt, SchemaMismatch> {
        let Self {
            precision, scale, ..
        } = self;
        let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let is_number = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
        if whole.is_empty() || !is_number(whole) || !is_number(fraction) {
            return Err(not_a_decimal());
        }
        let whole = whole.trim_start_matches('0');
        let fraction = fraction.trim_end_matches('0');
        if fraction.len() > scale {
            let message = format!("must have at most {scale} digits after the decimal point");
            return Err(SchemaMismatch::new(message));
        }
        // A decimal digit needs less than half a byte.
        if whole.len() + scale > precision || precision > 2 * MAX_BYTES {
            let most = precision.min(2 * MAX_BYTES).saturating_sub(scale);
            let message = format!("must have at most {most} digits before the decimal point");
            return Err(SchemaMismatch::new(message));
        }
        let padding = scale - fraction.len();
        let digits = format!("{whole}{fraction}{}", "0".repeat(padding));
        let number = if digits.is_empty() {
            BigInt::ZERO
        } else {
            digits.parse::<BigInt>().map_err(|_| not_a_decimal())?
        };
        Ok(if text.starts_with('-') {
            -number
        } else {
            number
        })
    }

    /// Returns an Avro decimal as text, or `None` if it has too many bytes. No bytes mean zero. The
    /// precision is not checked, because other programs do not check it either when they write or
    /// read.
    pub(super) fn decode(self, bytes: &[u8]) -> Option<String> {
        if bytes.len() > MAX_BYTES || self.scale > 2 * MAX_BYTES {
            return None;
        }
        let number = BigInt::from_signed_bytes_be(bytes);
        let digits = number.magnitude().to_string();
        let sign = match number.sign() {
            Sign::Minus => "-",
            Sign::NoSign | Sign::Plus => "",
        };
        if self.scale == 0 {
            return Some(format!("{sign}{digits}"));
        }
        let digits = format!("{digits:0>width$}", width = self.scale + 1);
        let (whole, fraction) = digits.split_at(digits.len() - self.scale);
        Some(format!("{sign}{whole}.{fraction}"))
    }
}

fn not_a_decimal() -> SchemaMismatch {
    SchemaMismatch::new("must be a decimal such as \"12.34\"")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::schema::JsonTree;

    const MONEY: Decimal = Decimal {
        precision: 6,
        scale: 2,
        fixed_size: None,
    };

    fn encode(decimal: Decimal, json: &Value) -> Result<Vec<u8>, SchemaMismatch> {
        decimal.encode(&JsonValue::from(json))
    }

    #[track_caller]
    fn check_decoded(decimal: Decimal, json: Value, expected: &str) {
        let bytes = encode(decimal, &json).unwrap();
        assert_eq!(decimal.decode(&bytes).as_deref(), Some(expected), "{json}");
    }

    #[test]
    fn a_decimal_has_as_many_digits_behind_the_point_as_its_schema_says() {
        for (json, expected) in [
            (json!("12.34"), "12.34"),
            (json!("-0.05"), "-0.05"),
            (json!("+7"), "7.00"),
            (json!("0007.1000"), "7.10"),
            (json!("0"), "0.00"),
            (json!("9999.99"), "9999.99"),
            (json!(12.34), "12.34"),
            (json!(-12), "-12.00"),
            (json!(0.1), "0.10"),
        ] {
            check_decoded(MONEY, json.clone(), expected);
            let fixed = Decimal {
                fixed_size: Some(8),
                ..MONEY
            };
            assert_eq!(encode(fixed, &json).unwrap().len(), 8);
            check_decoded(fixed, json, expected);
        }
        let whole = Decimal { scale: 0, ..MONEY };
        check_decoded(whole, json!("-120"), "-120");
    }

    #[test]
    fn what_would_be_rounded_is_refused() {
        for json in [
            json!("12.345"),
            json!("10000"),
            json!("1e3"),
            json!(1e300),
            json!(".5"),
            json!("0x1"),
            json!(""),
            json!("-"),
            json!("1.2.3"),
            json!(true),
            json!(null),
            json!(0.1234567890123456),
        ] {
            assert!(encode(MONEY, &json).is_err(), "{json}");
        }
        let narrow = Decimal {
            precision: 6,
            scale: 0,
            fixed_size: Some(1),
        };
        assert_eq!(encode(narrow, &json!(-128)).unwrap(), [0x80]);
        assert!(encode(narrow, &json!(128)).is_err());
    }

    #[test]
    fn a_number_is_as_exact_as_a_string() {
        let precise = Decimal {
            precision: 38,
            scale: 18,
            fixed_size: None,
        };
        let encode =
            |number: &'static str| precise.encode(&JsonTree::parse(number.as_bytes())?.root);
        for (number, expected) in [
            ("1.000000000000000001", "1.000000000000000001"),
            (
                "-12345678901234567890.1",
                "-12345678901234567890.100000000000000000",
            ),
            ("1e-7", "0.000000100000000000"),
            ("1.5E+3", "1500.000000000000000000"),
            ("-0", "0.000000000000000000"),
        ] {
            let bytes = encode(number).unwrap();
            assert_eq!(precise.decode(&bytes).as_deref(), Some(expected));
        }
        for number in ["1.0000000000000000001", "1e-19", "1e20", "1e-5000"] {
            assert!(encode(number).is_err(), "{number}");
        }
    }

    #[test]
    fn too_long_decimals_are_not_decoded() {
        let large = Decimal {
            precision: 10 * MAX_BYTES,
            ..MONEY
        };
        assert_eq!(large.decode(&[1; MAX_BYTES + 1]), None);
        assert!(large.decode(&[1; MAX_BYTES]).is_some());
    }

    #[test]
    fn decimals_are_read_as_their_writers_meant_them() {
        assert_eq!(MONEY.decode(&[]).as_deref(), Some("0.00"));
        let beyond = Decimal {
            precision: 3,
            ..MONEY
        };
        assert_eq!(beyond.decode(&[0x04, 0xe2]).as_deref(), Some("12.50"));
    }
}
