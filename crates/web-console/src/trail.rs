//! The view of the audit trail, and the console's own records in it.

use audit::{Class, Found, Query};
use daemon::{
    attempts::{Attempt, Verdict},
    env::Env,
    http::Peer,
};
use topology::Users;

use crate::{browser::parameter, source::Source};

/// The most records in the view.
pub const RECORDS_MAX: u32 = 200;

/// A search of the trail, and what it has found.
#[derive(Default)]
pub struct Searched {
    pub query: Query,
    pub found: Found,
}

impl Searched {
    /// Searches for what the parameters `text`, `user` and `class` of a query ask for.
    pub async fn fetch(source: &Source, query: &str) -> Self {
        let text =
            |name| String::from_utf8_lossy(&parameter(query, name).unwrap_or_default()).trim().to_owned();
        let classes = Vec::from_iter(Some(text("class")).filter(|class| !class.is_empty()));
        let query =
            Query { text: text("text"), user: text("user"), classes, limit: RECORDS_MAX, ..Query::default() };
        Self { found: source.search_trail(&query).await, query }
    }

    /// Returns the name of each class, and true if it is the chosen one.
    pub fn classes(&self) -> [(&'static str, bool); Class::ALL.len()] {
        Class::ALL.map(|class| (class.name(), self.query.classes.iter().any(|name| name == class.name())))
    }
}

/// Returns the name under which a login is recorded: its own only if that user exists.
pub fn name_among<'a>(users: &Users, name: &'a [u8]) -> &'a [u8] {
    let exists = name == acl::DEFAULT || users.by_name.contains_key(&acl::latin1(name));
    if exists { name } else { audit::UNKNOWN_USER }
}

/// Records a request to the console.
pub fn record(env: &Env, peer: Peer, user: &[u8], (action, details): (&str, &str), verdict: Verdict) {
    let user = audit::text_of(user);
    let action = action.to_owned();
    let details = details.to_owned();
    env.local.attempts.report(Attempt {
        is_of_console: true,
        address: peer.remote,
        user,
        action,
        details,
        verdict,
    });
}
