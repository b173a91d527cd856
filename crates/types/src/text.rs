//! Writes numbers for people.

/// Writes a number with its noun, such as `1 record` or `5,000 records`.
pub fn counted(number: u64, noun: &str) -> String {
    let mut digits = number.to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    format!("{digits} {noun}{}", if number == 1 { "" } else { "s" })
}
