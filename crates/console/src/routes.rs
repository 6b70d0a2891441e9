//! Checks every request in one place, and passes it to its page, asset or action.

use std::net::SocketAddr;
use std::sync::Arc;

use althing::health::Part;
use bytes::Bytes;
use http::header::{self, HeaderName};
use http::request::Parts;
use http::{HeaderValue, Method, Request, StatusCode};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::Incoming;
use maud::Html;
use tokio::time::{Instant, timeout};

use crate::actions::{self, Actor, Ending};
use crate::fields::Fields;
use crate::html::layout;
use crate::html::sign_in::{self, SIGN_IN};
use crate::language::Language;
use crate::listener::CLIENT_TIMEOUT;
use crate::view::View;
use crate::{App, access, cache, health, pages};

type Response = http::Response<Full<Bytes>>;

const POLICY: &str =
    "default-src 'self'; frame-ancestors 'none'; form-action 'self'; base-uri 'none'";
const METRICS_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const FORM_BYTES_MAX: usize = 2 << 20;
/// Anybody can send this form.
const SIGN_IN_BYTES_MAX: usize = 4 << 10;
const THEMES: [&str; 3] = ["auto", "light", "dark"];

const ASSETS: [(&str, &str, &str); 4] = [
    ("style.css", "text/css; charset=utf-8", include_str!("../assets/style.css")),
    ("live.js", "text/javascript; charset=utf-8", include_str!("../assets/live.js")),
    ("idiomorph.js", "text/javascript", include_str!("../assets/vendor/idiomorph.min.js")),
    ("icon.svg", "image/svg+xml", include_str!("../assets/icon.svg")),
];

pub(crate) async fn respond(
    app: Arc<App>,
    request: Request<Incoming>,
    peer: SocketAddr,
) -> Response {
    let (head, body) = request.into_parts();
    let mut response = check_and_respond(view(app, &head), &head, body, peer).await;
    // A browser would repeat this address in `Referer`, which proxies log too.
    if Fields::parse(head.uri.query().unwrap_or_default().as_bytes()).find("token").is_some() {
        response = with(response, header::REFERRER_POLICY, "strict-origin");
    }
    for (name, value) in [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        // With `no-referrer`, a browser would send its forms with `Origin: null`.
        (header::REFERRER_POLICY, "same-origin"),
        (header::CACHE_CONTROL, "no-store"),
    ] {
        response.headers_mut().entry(name).or_insert(HeaderValue::from_static(value));
    }
    response
}

fn view(app: Arc<App>, head: &Parts) -> View {
    let cookie = |name| app.access.cookies(&head.headers, name).next();
    let lists = cookie("lang").into_iter().chain(access::header(&head.headers, "accept-language"));
    let language = lists.filter_map(Language::find).next().unwrap_or(Language::English);
    let theme = THEMES.into_iter().find(|it| cookie("theme") == Some(it)).unwrap_or(THEMES[0]);
    let route = Some(app.access.route(head.uri.path()))
        .filter(|it| access::is_plain_route(it))
        .unwrap_or("unknown");
    let query = Fields::parse(head.uri.query().unwrap_or_default().as_bytes());
    let route = route.to_owned();
    let began = Instant::now();
    let freshness = Default::default();
    View { app, route, query, language, theme, began, freshness }
}

async fn check_and_respond(view: View, head: &Parts, body: Incoming, peer: SocketAddr) -> Response {
    let access = &view.app.access;
    let is_read = matches!(head.method, Method::GET | Method::HEAD);
    if is_read && let Some(response) = for_programs(&view, head).await {
        return response;
    }
    if !access.is_own_host(&head.uri, &head.headers) {
        let text = "the console does not have this name; start it with --public-url";
        return refuse(StatusCode::MISDIRECTED_REQUEST, text);
    }
    if is_read && access.is_token(view.query.get("token")) {
        return admit(&view);
    }
    if head.method == Method::POST && view.route != "act" && view.query.find(SIGN_IN).is_some() {
        let form = read_form(body, SIGN_IN_BYTES_MAX).await.unwrap_or_default();
        let is_right = access.is_token(form.get("token"));
        return if is_right { admit(&view) } else { ask_for_token(&view, true) };
    }
    if !access.has_token(&head.headers) {
        return ask_for_token(&view, view.query.find("token").is_some());
    }
    if is_read {
        read(&view).await
    } else if !view.app.can_write {
        refuse(StatusCode::METHOD_NOT_ALLOWED, "the console is read-only; start it with --write")
    } else if !access.is_own_origin(&head.headers) {
        let text = "only the console's own pages may write; behind a proxy, pass --public-url";
        refuse(StatusCode::FORBIDDEN, text)
    } else if head.method != Method::POST || view.route != "act" {
        refuse(StatusCode::METHOD_NOT_ALLOWED, "this address can only be read")
    } else {
        match access.user(&head.headers) {
            Ok(user) => write(&view, body, Actor { address: peer.ip(), user }).await,
            Err(name) => {
                refuse(StatusCode::FORBIDDEN, &format!("the proxy must name one user in {name}"))
            }
        }
    }
}

/// Probes and scrapers use any name of the host. The probes tell nothing, so they need no token.
async fn for_programs(view: &View, head: &Parts) -> Option<Response> {
    let app = &view.app;
    let ok = |kind, body: String| respond_with(StatusCode::OK, kind, body);
    Some(match &*view.route {
        "readyz" if health::current(app, Part::Engine).await.is_err() => {
            refuse(StatusCode::SERVICE_UNAVAILABLE, "the engine cannot be read")
        }
        "livez" | "readyz" => ok("text/plain", "ok\n".to_owned()),
        _ if !app.access.has_token(&head.headers) => return None,
        "metrics" => ok(METRICS_TYPE, health::report(app.clone()).await.to_prometheus()),
        "health.json" => {
            ok("application/json", health::report(app.clone()).await.to_json().to_string())
        }
        _ => return None,
    })
}

fn admit(view: &View) -> Response {
    let target = sign_in::target(view);
    let response = page(StatusCode::OK, sign_in::accepted(view, &target));
    let response = with(response, header::SET_COOKIE, &view.app.access.set_token_cookie());
    with(response, header::REFRESH, &format!("0; url={target}"))
}

fn ask_for_token(view: &View, was_wrong: bool) -> Response {
    let nonce = format!("{:032x}", rand::random::<u128>());
    let response = page(StatusCode::UNAUTHORIZED, sign_in::form(view, &nonce, was_wrong));
    let policy = format!("{POLICY}; style-src 'nonce-{nonce}'");
    let response = with(response, header::CONTENT_SECURITY_POLICY, &policy);
    with(response, header::WWW_AUTHENTICATE, "Bearer")
}

async fn read_form(body: Incoming, bytes_max: usize) -> Option<Fields> {
    let body = timeout(CLIENT_TIMEOUT, Limited::new(body, bytes_max).collect()).await.ok()?.ok()?;
    Some(Fields::parse(&body.to_bytes()))
}

async fn read(view: &View) -> Response {
    if let Some((_, kind, content)) = ASSETS.iter().find(|it| it.0 == view.route) {
        return respond_with(StatusCode::OK, kind, *content);
    }
    for (name, values) in [("lang", &["en", "zh"][..]), ("theme", &THEMES)] {
        if let Some(value) = values.iter().find(|it| **it == view.query.get(name)) {
            let cookie = view.app.access.set_cookie(name, value);
            return with(redirect(&view.link_here(&[(name, "")])), header::SET_COOKIE, &cookie);
        }
    }
    if view.route == "download" {
        return match cache::in_time(pages::key::value(view)).await {
            Ok(value) => {
                let response = respond_with(StatusCode::OK, "application/octet-stream", value);
                with(response, header::CONTENT_DISPOSITION, "attachment; filename=value.bin")
            }
            Err(error) => refuse(actions::status_of(&error), &error.to_string()),
        };
    }
    match pages::render(view).await {
        Some(content) => page(StatusCode::OK, layout::document(view, &content)),
        None => page(StatusCode::NOT_FOUND, layout::document(view, &pages::not_found(view))),
    }
}

async fn write(view: &View, body: Incoming, actor: Actor) -> Response {
    let Some(form) = read_form(body, FORM_BYTES_MAX).await else {
        return refuse(StatusCode::PAYLOAD_TOO_LARGE, "the form is incomplete, or exceeds 2 MiB");
    };
    match actions::submit(view, &form, actor).await {
        Ending::Invalid => refuse(StatusCode::BAD_REQUEST, "the form names no action"),
        Ending::Done(target) => redirect(&target),
        Ending::Failed(status, content) => page(status, layout::document(view, &content)),
    }
}

fn page(status: StatusCode, document: Html) -> Response {
    respond_with(status, "text/html; charset=utf-8", document.into_string())
}

fn refuse(status: StatusCode, reason: &str) -> Response {
    respond_with(status, "text/plain; charset=utf-8", format!("{reason}\n"))
}

fn redirect(target: &str) -> Response {
    with(respond_with(StatusCode::SEE_OTHER, "text/plain", ""), header::LOCATION, target)
}

fn respond_with(status: StatusCode, kind: &str, body: impl Into<Bytes>) -> Response {
    let mut response = Response::new(Full::new(body.into()));
    *response.status_mut() = status;
    with(response, header::CONTENT_TYPE, kind)
}

fn with(mut response: Response, name: HeaderName, value: &str) -> Response {
    let value = value.parse().expect("links are percent-encoded, and the rest is validated");
    response.headers_mut().insert(name, value);
    response
}
