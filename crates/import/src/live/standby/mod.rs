//! A standby: a live import from another Miraft that never ends by itself (ADR 98).
//!
//! ```text
//! in a proxy, as a Job      origin ─► feed ─► copy ─► spool ─► follow ─► steps ─► cluster
//!                                       └───► users, settings ──────────────────► cluster
//!                           origin ─► compare ◄──────────────────────────────── cluster
//! in `miraft standby`       attach, switch, promote
//! ```
//!
//! The marker has all that a proxy needs to take the work over, also the login at the origin.

mod attach;
mod compare;
mod copy;
mod feed;
mod line;
mod promote;
mod settings;
mod switch;
mod users;

use bytes::Bytes;
use proto::v1::ImportPlan;

pub(super) use self::copy::run;
pub use self::{
    attach::{Attachment, Route, has_same_users, yield_to_earlier},
    feed::{client_of, probe},
    line::Line,
    promote::{detach, origin_answers, promote},
    switch::{confirm_switched, switch},
};
use super::machine::{Notes, Refusal};

/// The certificate and the key that a proxy has for its own clients, in PEM.
#[derive(Default)]
pub struct OwnTls {
    pub certificate: Bytes,
    pub key: Bytes,
}

impl OwnTls {
    /// Returns the plan by which this proxy reaches the origin that the notes describe.
    pub(super) fn plan(self, notes: &Notes) -> ImportPlan {
        let (certificate, key) =
            if notes.needs_certificate { (self.certificate, self.key) } else { Default::default() };
        ImportPlan {
            origin: notes.origin.clone(),
            user: notes.user.clone(),
            password: notes.password.clone().into(),
            authorities: notes.authorities.clone().into(),
            certificate,
            key,
            ..ImportPlan::default()
        }
    }
}

/// Returns the sentence about a standby that has stopped. The steps that are only open to an import are left out.
pub(super) fn advice(error: &anyhow::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(": ") {
        _ if error.is::<Refusal>() => text,
        Some((cause, next)) if next.contains("--skip") || next.contains("import") => format!(
            "{cause}: give the standby the origin's version of Miraft and enough room, and repeat `miraft standby follow URL`"
        ),
        _ => format!("{text}; then repeat `miraft standby follow URL`"),
    }
}
