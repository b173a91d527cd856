//! Finds the routes of a path, and the parameters in it.
//!
//! The path of a route consists of texts and parameters: `/api/consumers/{id}`. A parameter is one
//! segment of the path, and not empty. Only one at the end, like `{file:.*}`, is all that follows.

use actix_web::dev::Url;
use actix_web::http::{Method, Uri};
use matchit::Router;

use crate::api_definition::{ApiDefinition, Dialect};
use crate::metrics::RouteMetrics;
use crate::route::Route;
use crate::state::AppState;

/// The end of a parameter that is the rest of the path. Templates are labels of metrics, so they
/// keep this syntax.
const REST: &str = ":.*}";

/// The routes of a port, by their paths.
pub(crate) struct RouteTable {
    /// The router, whose values are indices into `paths`.
    router: Router<usize>,
    paths: Vec<PathRoutes>,
    unknown_path: PathRoutes,
    dialects: Vec<&'static Dialect>,
}

/// The routes of one path; none if the path does not exist.
pub(crate) struct PathRoutes {
    pub(crate) template: &'static str,
    pub(crate) dialect: &'static Dialect,
    pub routes: Vec<&'static Route>,
    pub metrics: RouteMetrics,
    /// The routes that a later API has at the same path.
    pub(crate) other: Option<Box<PathRoutes>>,
}

impl RouteTable {
    pub(crate) fn new(
        apis: impl Iterator<Item = &'static ApiDefinition>,
        state: &AppState,
    ) -> Self {
        let mut paths: Vec<PathRoutes> = Vec::new();
        let mut dialects = Vec::new();
        for api in apis {
            let dialect = (api.dialect.configured)(state).unwrap_or(api.dialect);
            dialects.push(dialect);
            for &route in api.routes {
                match paths.iter_mut().find(|known| known.template == route.path) {
                    Some(known) if known.dialect.error_type == dialect.error_type => {
                        known.routes.push(route)
                    }
                    Some(known) => {
                        let new = || Box::new(PathRoutes::new(route.path, dialect, Vec::new()));
                        known.other.get_or_insert_with(new).routes.push(route);
                    }
                    None => paths.push(PathRoutes::new(route.path, dialect, vec![route])),
                }
            }
        }
        dialects.dedup_by_key(|dialect| dialect.error_type);
        let mut router = Router::new();
        for (index, path) in paths.iter().enumerate() {
            let rest = path.template.strip_suffix(REST);
            let patterns = match rest.and_then(|start| start.rsplit_once('{')) {
                // For matchit, the rest cannot be empty.
                Some((start, name)) => vec![start.to_owned(), format!("{start}{{*{name}}}")],
                None => vec![path.template.to_owned()],
            };
            for pattern in patterns {
                let inserted = router.insert(pattern, index);
                inserted.expect("the templates of a port do not conflict");
            }
        }
        Self {
            router,
            paths,
            dialects,
            unknown_path: PathRoutes::new("unmatched", &Dialect::SLUICE, Vec::new()),
        }
    }

    /// Returns the routes of a path. A text in a template wins over a parameter.
    pub(crate) fn find(&self, path: &str) -> &PathRoutes {
        match self.router.at(path) {
            Ok(found) if found.params.iter().all(|(_, value)| !value.is_empty()) => {
                &self.paths[*found.value]
            }
            _ => &self.unknown_path,
        }
    }

    /// Returns the routes of an API that also accepts this path, and the path as they have it.
    pub(crate) fn find_corrected<'p>(&self, path: &'p str) -> Option<(&PathRoutes, &'p str)> {
        self.dialects.iter().find_map(|dialect| {
            let corrected = (dialect.correct_path)(path)?;
            let found = self.find(corrected);
            let found = found.other.as_deref().unwrap_or(found);
            let is_own = (found.dialect.correct_path)(path) == Some(corrected);
            is_own.then_some((found, corrected))
        })
    }
}

impl PathRoutes {
    fn new(template: &'static str, dialect: &'static Dialect, routes: Vec<&'static Route>) -> Self {
        Self {
            template,
            dialect,
            routes,
            metrics: RouteMetrics::new(template),
            other: None,
        }
    }

    /// A HEAD request has the route of GET.
    pub(crate) fn route(&self, method: &Method) -> Option<&'static Route> {
        let wanted = match method {
            &Method::HEAD => &Method::GET,
            method => method,
        };
        self.routes
            .iter()
            .copied()
            .find(|route| route.method == *wanted)
    }
}

/// Returns the path of a URL without percent-encoding, except for `%`, `/` and `+`, which stay
/// encoded. Returns `None` if there is nothing to decode.
pub(crate) fn decoded_path(url: &Uri) -> Option<String> {
    let has_encoding = url.path().contains('%');
    has_encoding.then(|| Url::new(url.clone()).path().to_owned())
}

/// Returns a parameter of a request path that fits this template; `None` if the template does not
/// have the parameter.
pub(crate) fn parameter<'a>(template: &str, path: &'a str, name: &str) -> Option<&'a str> {
    let mut rest = path;
    for expected in template.split('/') {
        let parameter = expected.strip_prefix('{').unwrap_or_default();
        if parameter.strip_suffix(REST) == Some(name) {
            return Some(rest);
        }
        let (segment, following) = rest.split_once('/').unwrap_or((rest, ""));
        if parameter.strip_suffix('}') == Some(name) {
            return Some(segment);
        }
        rest = following;
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reply::Reply;

    const fn route(method: Method, path: &'static str) -> Route {
        Route::for_tests(method, path, |_| {
            Box::pin(async { Ok(Reply::no_content()) })
        })
    }

    static ROUTES: [Route; 7] = [
        route(Method::GET, "/"),
        route(Method::POST, "/things/new"),
        route(Method::GET, "/things/{id}"),
        route(Method::DELETE, "/things/{id}"),
        route(Method::GET, "/things/{id}/parts/{part}"),
        route(Method::GET, "/docs"),
        route(Method::GET, "/docs/{file:.*}"),
    ];

    static API: ApiDefinition = ApiDefinition {
        ports: &[],
        tag: "things",
        dialect: &Dialect::SLUICE,
        routes: &ROUTES.each_ref(),
    };

    #[actix_web::test]
    async fn a_path_has_the_routes_of_the_template_that_fits_it_best() {
        let table = RouteTable::new([&API].into_iter(), &AppState::for_tests());
        for (path, template, methods) in [
            ("/", "/", 1),
            ("/things/new", "/things/new", 1),
            ("/things/newer", "/things/{id}", 2),
            ("/things/new/parts/a b", "/things/{id}/parts/{part}", 1),
            ("/docs", "/docs", 1),
            ("/docs/", "/docs/{file:.*}", 1),
            ("/docs/a/b.css", "/docs/{file:.*}", 1),
        ] {
            let found = table.find(path);
            assert_eq!((found.template, found.routes.len()), (template, methods));
        }
        for path in [
            "",
            "*",
            "//",
            "/things",
            "/things/",
            "/things//parts/1",
            "/things/1/",
            "/things/1/parts",
            "/Docs",
            "/docss",
        ] {
            assert!(table.find(path).routes.is_empty(), "{path}");
        }
    }

    #[test]
    fn parameters_are_found_by_name() {
        let path = "/things/1/parts/a b";
        let part = |name| parameter("/things/{id}/parts/{part}", path, name);
        assert_eq!(part("id"), Some("1"));
        assert_eq!(part("part"), Some("a b"));
        for other in ["", "things", "part}", "file"] {
            assert_eq!(part(other), None, "{other}");
        }
        for (path, file) in [("/docs/", ""), ("/docs/a/b.css", "a/b.css")] {
            assert_eq!(parameter("/docs/{file:.*}", path, "file"), Some(file));
        }
    }

    #[test]
    fn a_path_is_decoded_except_for_what_would_change_its_segments() {
        let decoded = |path: &'static str| decoded_path(&Uri::from_static(path));
        assert_eq!(decoded("/things/1?a=%20"), None);
        let encoded = decoded("/a%20b/%C3%A9/%2Fc%2B%25?d=%20");
        assert_eq!(encoded.as_deref(), Some("/a b/é/%2Fc%2B%25"));
    }
}
