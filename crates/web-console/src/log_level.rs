//! `PUT /log-level`, behind the console's checks, because a reverse proxy makes every caller look local.

use axum::{
    http::{HeaderMap, StatusCode, header},
    response::{IntoResponse as _, Response},
};
use commands::Id;
use daemon::{
    attempts::Verdict,
    env::Env,
    http::{Peer, put_log_level},
    logins::{KnownUsers, Logins},
};
use topology::{User, Users};

use crate::{
    access::{self, Refusal, Viewer},
    source::Source,
    trail,
};

/// Changes this process's log filter for a local caller who may run CONFIG SET. A token serves too.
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
    let has_token = token.is_some_and(|token| env.security.accepts_token(token.as_bytes(), &env.clock));
    let user =
        if has_token { b"(token)".to_vec() } else { access::credentials(headers).unwrap_or_default().0 };
    let record = |verdict| trail::record(env, peer, &user, ("PUT /log-level", filter.trim()), verdict);
    if !has_token && let Err(refusal) = admit(source, headers).await {
        record(if refusal == Refusal::NoLogin { Verdict::FailedLogin } else { Verdict::Denied });
        return (refusal.status(), format!("{refusal}\n")).into_response();
    }
    let response = put_log_level(peer, filter);
    record(if response.status().is_success() { Verdict::Done } else { Verdict::Failed });
    response
}

async fn admit(source: &Source, headers: &HeaderMap) -> Result<(), Refusal> {
    let users = match source.observe().await {
        Ok(observation) => observation.overview.snapshot.state.users.clone(),
        Err(cause) => last_known(&source.env.local.logins).ok_or(Refusal::NoMeta(Some(cause)))?,
    };
    let viewer = Viewer::admit(&users, true, headers)?;
    viewer.may_run(Id::ConfigSet).then_some(()).ok_or(Refusal::Forbidden(Id::ConfigSet))
}

/// Returns the users that count while meta is down, or `None` if only a token will do.
fn last_known(logins: &Logins) -> Option<Users> {
    let users = logins.users().map_or_else(Users::default, |KnownUsers { revision, rules }| {
        let by_name = rules.into_iter().map(|(name, rules)| (name, User { id: revision, rules })).collect();
        Users { revision, by_name }
    });
    // A configuration or an older log without a password proves nothing, since a client may have set one.
    let needs_login = Viewer::admit(&users, true, &HeaderMap::new()).is_err();
    (needs_login || logins.has_password() == Some(false)).then_some(users)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_users_do_not_lift_the_password_of_the_cluster() {
        let logins = Logins::default();
        logins.learn_users(0, [(&"app".to_owned(), &"on".to_owned())].into_iter());
        assert_eq!(last_known(&logins), None);
        logins.learn_password(false);
        assert!(last_known(&logins).is_some());
        logins.learn_password(true);
        assert_eq!(last_known(&logins), None);
    }

    #[test]
    fn without_meta_the_last_known_users_count() {
        let logins = Logins::default();
        assert_eq!(last_known(&logins), None);
        logins.learn_password(false);
        assert_eq!(last_known(&logins), Some(Users::default()));
        logins.learn_password(true);
        assert_eq!(last_known(&logins), None);
        for (revision, rules, in_force) in
            [(0, "configured", "configured"), (2, "new", "new"), (1, "old", "new")]
        {
            logins.learn_users(revision, [(&"default".to_owned(), &rules.to_owned())].into_iter());
            assert_eq!(last_known(&logins).unwrap().by_name["default"].rules, in_force);
        }
    }
}
