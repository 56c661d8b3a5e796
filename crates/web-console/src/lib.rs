//! The console: read-only pages and JSON about the whole cluster, on the HTTP listener of any process (ADR 61).
//!
//! ```text
//! request ─► access (who asks) ─► source (meta, the doctor, the archive), browser ─► views ─► templates, chart
//! ```
//!
//! Invariants:
//! - It changes nothing in the cluster, and keeps no session.
//! - Nothing about the cluster is sent before the viewer is admitted by the cluster's current users.
//! - A page loads nothing from elsewhere, and its policy forbids inline scripts.

mod access;
mod browser;
mod chart;
mod findings;
mod format;
mod log_level;
mod logins;
mod source;
mod trail;
mod views;

use std::sync::Arc;

use axum::{
    Router,
    extract::{ConnectInfo, State},
    http::{HeaderMap, HeaderValue, StatusCode, Uri, header},
    middleware::map_response,
    response::{IntoResponse, Response},
    routing::{get, put},
};
use daemon::{
    attempts::Verdict,
    console::{Console, FindingCounts},
    env::Env,
    http::Peer,
    meta_client::MetaClient,
};

use self::{
    access::{Refusal, Viewer},
    source::Source,
    views::{Facts, View},
};

const POLICY: &str = "default-src 'none'; style-src 'self'; script-src 'self'; connect-src 'self'; img-src 'self'; \
                      base-uri 'none'; form-action 'self'; frame-ancestors 'none'";
const ASSETS: [(&str, &str, &str); 3] = [
    ("/console.css", "text/css; charset=utf-8", include_str!("../assets/console.css")),
    ("/console.js", "text/javascript; charset=utf-8", include_str!("../assets/console.js")),
    ("/console.svg", "image/svg+xml", include_str!("../assets/console.svg")),
];

/// The form of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Form {
    Page,
    Json,
}

/// The console, which the program [installs](daemon::console::install) for its servers.
pub struct WebConsole;

impl Console for WebConsole {
    fn pages(&self, env: &Env, meta: &MetaClient) -> Router {
        routes(env, meta)
    }

    fn finding_counts(&self, env: &Env, meta: &MetaClient) -> FindingCounts {
        findings::counts(env, meta)
    }
}

fn routes(env: &Env, meta: &MetaClient) -> Router {
    let mut router = Router::new();
    for view in View::ALL {
        for (form, path) in [(Form::Page, view.path()), (Form::Json, format!("/api/{}", view.name()))] {
            let handler = async move |State(source), ConnectInfo(peer), uri: Uri, headers: HeaderMap| {
                let answer = answer(source, view, form, (peer, &uri, &headers)).await;
                answer.unwrap_or_else(|refusal| refuse(&refusal, view, form))
            };
            router = router.route(&path, get(handler));
        }
    }
    for (path, kind, content) in ASSETS {
        router = router.route(path, get(async move || ([(header::CONTENT_TYPE, kind)], content)));
    }
    let own = env.clone();
    let handler = async move |State(source): State<Arc<Source>>,
                              ConnectInfo(peer),
                              headers: HeaderMap,
                              filter: String| {
        log_level::change(&own, &source, (peer, &headers), &filter).await
    };
    router = router.route("/log-level", put(handler));
    router.route_layer(map_response(with_policy)).with_state(Arc::new(Source::new(env, meta)))
}

async fn answer(
    source: Arc<Source>,
    view: View,
    form: Form,
    (peer, uri, headers): (Peer, &Uri, &HeaderMap),
) -> Result<Response, Refusal> {
    let is_local =
        access::is_local(peer, headers) || source.env.security.has_open_console && access::is_direct(headers);
    let observation = source.observe().await.map_err(|cause| Refusal::NoMeta(is_local.then_some(cause)))?;
    let viewer = Viewer::admit(&observation.overview.snapshot.state.users, is_local, headers);
    if let (Err(Refusal::NoLogin), Some((name, password))) = (&viewer, access::credentials(headers)) {
        let user = trail::name_among(&observation.overview.snapshot.state.users, &name);
        trail::record(&source.env, peer, user, ("login", ""), Verdict::FailedLogin);
        // The proxy refuses this login too, and so has it in its ACL LOG.
        let _ = browser::log_in(&source.env, peer.remote, Some((&name, &password))).await;
    }
    let viewer = viewer?;
    if let Some((name, _)) = viewer.login()
        && logins::are_recorded(&observation.overview.snapshot.state)
        && source.logins.lock().await.is_new(name, peer)
    {
        trail::record(&source.env, peer, name, ("login", ""), Verdict::Login);
    }
    let is_allowed = view.is_open_to(&viewer);
    if !is_allowed && form == Form::Json {
        return Err(Refusal::Forbidden(view.command()));
    }
    let facts = Facts {
        // The headline of every page depends on the findings.
        findings: if View::Overview.is_open_to(&viewer) && (form == Form::Page || view == View::Overview) {
            source.findings(&observation, &viewer.for_doctor()).await
        } else {
            None
        },
        backups: if is_allowed && view == View::Backups { source.backups(&observation).await } else { None },
        browsed: if is_allowed && view == View::Browse {
            browser::Browsed::fetch(&source.env, peer.remote, &viewer, uri.query().unwrap_or_default()).await
        } else {
            browser::Browsed::default()
        },
        searched: if is_allowed && view == View::Audit {
            trail::Searched::fetch(&source, uri.query().unwrap_or_default()).await
        } else {
            trail::Searched::default()
        },
        span_s: uri.query().and_then(|query| query.strip_prefix("span=")?.parse().ok()),
        observation,
        viewer,
    };
    // The listener shares its thread with commands, which must not wait for a page.
    let rendered = tokio::task::spawn_blocking(move || match form {
        Form::Page => facts.page(view).ok(),
        Form::Json => facts.json(view).ok(),
    });
    let status = if is_allowed { StatusCode::OK } else { StatusCode::FORBIDDEN };
    Ok(respond(status, form, rendered.await.ok().flatten()))
}

fn refuse(refusal: &Refusal, view: View, form: Form) -> Response {
    let text = refusal.to_string();
    let body = match form {
        Form::Page => views::message(view, &text).ok(),
        Form::Json => Some(serde_json::json!({ "error": text }).to_string()),
    };
    let mut response = respond(refusal.status(), form, body);
    if refusal.status() == StatusCode::UNAUTHORIZED {
        let challenge = HeaderValue::from_static("Basic realm=\"Miraft\", charset=\"UTF-8\"");
        response.headers_mut().insert(header::WWW_AUTHENTICATE, challenge);
    }
    response
}

fn respond(status: StatusCode, form: Form, body: Option<String>) -> Response {
    let kind = if form == Form::Page { "text/html; charset=utf-8" } else { "application/json" };
    match body {
        Some(body) => (status, [(header::CONTENT_TYPE, kind)], body).into_response(),
        None => (StatusCode::INTERNAL_SERVER_ERROR, "the console cannot draw this view\n").into_response(),
    }
}

async fn with_policy(response: Response) -> impl IntoResponse {
    let headers = [
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (header::CACHE_CONTROL, "no-store"),
    ];
    (headers, response)
}
