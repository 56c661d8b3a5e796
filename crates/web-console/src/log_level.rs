//! `PUT /log-level`, behind the console's checks, because a reverse proxy makes every caller look local.

use axum::{
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use commands::Id;
use daemon::{
    env::Env,
    http::{Peer, put_log_level},
};

use crate::{
    access::{self, Refusal, Viewer},
    source::Source,
};

/// Changes this process's log filter for a local caller who may run CONFIG SET. A token serves too, also without meta.
pub async fn change(
    env: &Env,
    source: &Source,
    (peer, headers): (Peer, &HeaderMap),
    filter: &str,
) -> Response {
    if !access::is_local(peer, headers) {
        return (StatusCode::FORBIDDEN, "the log level can be changed only from localhost\n").into_response();
    }
    let token = headers.get(header::AUTHORIZATION);
    if !token.is_some_and(|token| env.security.accepts_token(token.as_bytes(), &env.clock))
        && let Err(refusal) = admit(source, headers).await
    {
        return (refusal.status(), format!("{refusal}\n")).into_response();
    }
    put_log_level(peer, filter)
}

async fn admit(source: &Source, headers: &HeaderMap) -> Result<(), Refusal> {
    let observation = source.observe().await.map_err(|cause| Refusal::NoMeta(Some(cause)))?;
    let viewer = Viewer::admit(&observation.overview.snapshot.state.users, true, headers)?;
    viewer.may_run(Id::ConfigSet).then_some(()).ok_or(Refusal::Forbidden(Id::ConfigSet))
}
