//! Writes numbers and URLs for people.

/// Writes a number with its noun, such as `1 record` or `5,000 records`.
pub fn counted(number: u64, noun: &str) -> String {
    let mut digits = number.to_string();
    for at in (1..digits.len()).rev().skip(2).step_by(3) {
        digits.insert(at, ',');
    }
    format!("{digits} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Returns a text for an error message, without the user, the password and the query of a URL in it.
/// The URL need not be valid, so this may hide more than these.
pub fn hide_url_credentials(text: &str) -> String {
    let Some((scheme, rest)) = text.split_once("://") else {
        return text.to_owned();
    };
    let (user, rest) = match rest.rsplit_once('@') {
        Some((_, after_user)) => ("…@", after_user),
        None => ("", rest),
    };
    match rest.split_once('?') {
        Some((location, _)) => format!("{scheme}://{user}{location}?…"),
        None => format!("{scheme}://{user}{rest}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_credentials_of_a_url_are_hidden() {
        for (text, shown) in [
            ("https://al:p@ss/w?rd@host/path", "https://…@host/path"),
            ("https://host/path?token=secret", "https://host/path?…"),
            ("https://host/path", "https://host/path"),
            ("al@example.com?", "al@example.com?"),
        ] {
            assert_eq!(hide_url_credentials(text), shown);
        }
    }
}
