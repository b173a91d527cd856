//! Defines `[http.cors]`: the web pages of other origins that can use the client port.

use actix_http::header::HeaderValue;
use toml::Value;

use crate::section::section;
use crate::value::list;

section! {
    /// The web pages that may use the client port.
    ["http.cors"]
    pub struct CorsSettings {
        /// Pages of these origins can use the whole API, with credentials. `*` is not allowed.
        pub allowed_origins: Vec<HeaderValue> = list(ORIGINS, parse_origin).default_empty(),
    }
}

const ORIGINS: &str =
    r#"origins as browsers send them, such as "https://app.example" or "http://localhost:3000""#;

/// Parses an origin. Browsers send it in lower case, without a path, and without the default port.
fn parse_origin(value: &Value) -> Option<HeaderValue> {
    let origin = value.as_str()?.trim();
    let (scheme, host) = origin.split_once("://")?;
    let is_host = |letter: char| {
        letter.is_ascii_lowercase() || letter.is_ascii_digit() || ".-_:[]".contains(letter)
    };
    let has_default_port = match scheme {
        "http" => host.ends_with(":80"),
        "https" => host.ends_with(":443"),
        _ => false,
    };
    let is_scheme =
        !scheme.is_empty() && scheme.chars().all(|c| c.is_ascii_lowercase() || c == '-');
    let is_valid = is_scheme && !host.is_empty() && host.chars().all(is_host) && !has_default_port;
    is_valid.then(|| HeaderValue::from_str(origin).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_written_as_browsers_send_it() {
        let is_valid = |text: &str| parse_origin(&Value::String(text.to_owned())).is_some();
        for good in [
            "https://app.example",
            "http://localhost:3000",
            "http://[::1]:8080",
            "capacitor://localhost",
        ] {
            assert!(is_valid(good), "{good}");
        }
        for bad in [
            "*",
            "null",
            "app.example",
            "https://",
            "https://*.example",
            "https://app.example/",
            "https://App.example",
            "https://app.example:443",
            "http://app.example:80",
            "https://a@app.example",
        ] {
            assert!(!is_valid(bad), "{bad}");
        }
    }
}
