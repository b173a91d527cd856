//! Serves the console, a web page for operators and teams: `/console`. Its files in `page/` are served
//! as they are. They are public, because they hold no data: the page asks the API of its port.

use actix_web::http::StatusCode;
use actix_web::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, HeaderValue, LOCATION, REFERRER_POLICY,
    X_CONTENT_TYPE_OPTIONS,
};
use sluice_access::AccessMode;
use sluice_http::route::Route;

use crate::prelude::*;

pub(crate) static API: ApiDefinition =
    ApiDefinition::new(&[PortKind::Admin], "operations", &[&PAGE, ROOT, FILE]);

/// The console on the client port, with `http.console`. The document does not list it.
pub(crate) static TEAM_API: ApiDefinition =
    ApiDefinition::new(&[PortKind::Client], "operations", &[TEAM_PAGE, FILE]);

/// The page shows names and records from strangers. With this policy, the browser runs only the
/// page's own files, contacts no other host, and turns no text into markup (Trusted Types).
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

const RUNBOOK: (&str, &str) = (
    "runbook.md",
    include_str!("../../../../docs/operate/runbook.md"),
);

macro_rules! files {
    ($($name:literal),*) => {
        &[$(($name, include_str!(concat!("page/", $name))),)* RUNBOOK]
    };
}

const FILES: &[(&str, &str)] = files![
    "app.js",
    "data.js",
    "dead-letters.js",
    "dialog.js",
    "durations.js",
    "groups.js",
    "icon.svg",
    "message.js",
    "messages.js",
    "moving.js",
    "overview.js",
    "parts.js",
    "preact.js",
    "queue.js",
    "queues.js",
    "reading.js",
    "record.js",
    "repair.js",
    "replays.js",
    "runbook.js",
    "selector.js",
    "sessions.js",
    "sign-in.js",
    "streams.js",
    "style.css",
    "team.js",
    "topic-readers.js",
    "topic-records.js",
    "topic-settings.js",
    "topics.js",
    "usage.js",
    "write-record.js",
    "alerts.js"
];

operation! {
    /// Returns the console, a web page that shows the data of this API.
    PAGE: GET "/console" => serve_here(page),
    access: Public,
    response_type: Other,
    errors: &[],
    openapi: {
        operation_id = "console",
        responses((status = 200, description = "The web page", body = String, content_type = "text/html")),
    }
}

async fn page(_: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    Ok(reply("text/html", include_str!("page/index.html")))
}

const TEAM_PAGE: &Route =
    operation!(GET "/console", Read View, serve_here(team_page), access: Public);

async fn team_page(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    if request.state().access.mode() != AccessMode::Enforce {
        let detail = "The client port serves the console only with enforced access rules. Use the admin port.";
        return Err(Problem::new(Code::RouteNotFound, detail));
    }
    page(request, NoParameters).await
}

/// The route that leads from the address of the port to the page. The document does not list it.
const ROOT: &Route = operation!(GET "/", Read View, serve_here(root), access: Public);

async fn root(_: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    Ok(redirect("console"))
}

/// The target is relative, so that it also works behind a proxy that adds a prefix.
fn redirect(target: &'static str) -> Reply {
    let reply = reply("text/plain", "").with_status(StatusCode::FOUND);
    reply.header(LOCATION, HeaderValue::from_static(target))
}

/// The route for the files that the page loads. The document does not list it.
const FILE: &Route =
    operation!(GET "/console/{file:.*}", Read View, serve_here(file), access: Public);

async fn file(request: &RequestContext, _: NoParameters) -> Result<Reply, Problem> {
    let name = request.path_param("file");
    if name.is_empty() {
        // The page finds its files and the API relative to a path without a slash at its end.
        return Ok(redirect("../console"));
    }
    let Some((_, text)) = FILES.iter().find(|file| file.0 == name) else {
        let detail = "There is no such file under /console.";
        return Err(Problem::new(Code::RouteNotFound, detail));
    };
    let media_type = match name.rsplit('.').next() {
        Some("css") => "text/css",
        Some("md") => "text/markdown",
        Some("svg") => "image/svg+xml",
        _ => "text/javascript",
    };
    Ok(reply(media_type, text))
}

fn reply(media_type: &str, text: &'static str) -> Reply {
    Reply::new(&format!("{media_type}; charset=utf-8"), text)
        .header(CONTENT_SECURITY_POLICY, HeaderValue::from_static(POLICY))
        .header(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"))
        .header(REFERRER_POLICY, HeaderValue::from_static("no-referrer"))
        // After an upgrade, the files must not be from different releases.
        .header(CACHE_CONTROL, HeaderValue::from_static("no-cache"))
}
