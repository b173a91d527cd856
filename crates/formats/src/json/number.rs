//! Writes floating-point numbers. JSON has no NaN and no infinities, so they become strings.

use super::write_string;

pub(crate) fn write_double(out: &mut Vec<u8>, number: f64) {
    write_finite_or_name(out, &number, number);
}

/// Writes the fewest digits that identify the float, which are fewer than those of its double.
pub(crate) fn write_float(out: &mut Vec<u8>, number: f32) {
    write_finite_or_name(out, &number, number.into());
}

fn write_finite_or_name(out: &mut Vec<u8>, number: &impl serde::Serialize, value: f64) {
    match value {
        f64::INFINITY => write_string(out, "Infinity"),
        f64::NEG_INFINITY => write_string(out, "-Infinity"),
        _ if value.is_nan() => write_string(out, "NaN"),
        // Writing a number to a vector cannot fail.
        _ => drop(serde_json::to_writer(out, number)),
    }
}
