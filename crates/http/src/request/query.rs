//! Takes parameters that stand in for headers out of a query, before an operation parses it.

use actix_http::{Request, Uri};

/// Removes a parameter from the query, and returns its last value.
pub(crate) fn take_parameter(http: &mut Request, wanted: &str) -> Option<String> {
    let mut found = None;
    let mut others = Vec::new();
    for parameter in http.uri().query()?.split('&') {
        match form_urlencoded::parse(parameter.as_bytes()).next() {
            Some((name, value)) if name == wanted => found = Some(value.into_owned()),
            _ => others.push(parameter),
        }
    }
    let found = found?;
    let target = format!("{}?{}", http.uri().path(), others.join("&"));
    http.head_mut().uri = target.parse::<Uri>().unwrap_or_default();
    Some(found)
}
