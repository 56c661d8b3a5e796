//! The roles of a process as an HTTP listener shows them: their readiness, their metrics and their certificates.

use std::{
    fmt,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, Ordering},
    },
};

use parking_lot::Mutex;
use prometheus_client::{encoding::text::encode_registry, registry::Registry};

use crate::{
    host::Clock,
    security::Security,
    tls::{self, Expiry, Role},
};

/// A shared flag that says whether the process is ready to serve (`/readyz`). It is initially false.
#[derive(Debug, Clone, Default)]
pub struct Readiness(Arc<Mutex<Degree>>);

/// The share of its work that a role can do.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Degree {
    #[default]
    Nothing,
    Partly,
    Fully,
}

impl Readiness {
    pub fn set(&self, ready: bool) {
        *self.0.lock() = if ready { Degree::Fully } else { Degree::Nothing };
    }

    /// Records that a proxy is not ready, but serves some keys (`/readyz?partly`).
    pub fn set_partly(&self) {
        *self.0.lock() = Degree::Partly;
    }

    pub fn get(&self) -> bool {
        *self.0.lock() == Degree::Fully
    }
}

/// One running role. It is shown for as long as the role keeps it.
pub struct Part {
    pub role: Role,
    pub registry: Registry,
    pub readiness: Readiness,
    pub security: Security,
}

/// A set of running roles. Clones share the set.
#[derive(Clone, Default)]
pub struct Parts {
    parts: Arc<Mutex<Vec<Weak<Part>>>>,
    /// True once a listener that other machines reach shows the set.
    is_public: Arc<AtomicBool>,
}

impl Parts {
    /// Adds a role, until the result is dropped.
    pub fn add(&self, part: impl Into<Arc<Part>>) -> Arc<Part> {
        let part = part.into();
        let mut parts = self.parts.lock();
        parts.retain(|known| known.strong_count() > 0);
        parts.push(Arc::downgrade(&part));
        part
    }

    /// Returns true if other machines can ask for the readiness of these roles.
    pub fn is_public(&self) -> bool {
        self.is_public.load(Ordering::Relaxed)
    }

    /// Returns true if the role runs and can do its work.
    pub fn is_ready(&self, role: Role) -> bool {
        self.all().iter().any(|part| part.role == role && part.readiness.get())
    }

    /// Returns the metrics of a role in the text format, if it runs.
    pub fn metrics(&self, role: Role) -> Option<String> {
        let part = self.all().into_iter().rfind(|part| part.role == role)?;
        let mut text = String::new();
        encode_registry(&mut text, &part.registry).ok()?;
        Some(text)
    }

    pub(super) fn set_public(&self) {
        self.is_public.store(true, Ordering::Relaxed);
    }

    pub(super) fn all(&self) -> Vec<Arc<Part>> {
        self.parts.lock().iter().filter_map(Weak::upgrade).collect()
    }
}

/// The roles that one listener shows. A role that has not started yet, or has ended, is not ready.
#[derive(Clone)]
pub(super) struct Shown {
    pub parts: Parts,
    pub roles: Vec<Role>,
    pub clock: Arc<dyn Clock>,
}

impl Shown {
    /// Returns the reply that says why a role is not ready, or `None` if it is. Without a role, the proxy decides if
    /// there is one, because clients go by it, and otherwise all roles do.
    pub fn obstacle(&self, role: Option<Role>, wanted: Degree) -> Option<String> {
        let role = role.or(self.roles.contains(&Role::Proxy).then_some(Role::Proxy));
        let parts = self.parts.all();
        let now_s = self.clock.now_ms() / 1000;
        self.roles.iter().filter(|&&own| role.is_none_or(|role| role == own)).find_map(|&role| {
            let part = parts.iter().rfind(|part| part.role == role);
            let mut expiries = part.into_iter().flat_map(|part| part.security.expiries());
            match expiries.find(|expiry| !expiry.is_authority && now_s > expiry.not_after_s) {
                Some(Expiry { file, not_after_s, .. }) => Some(format!(
                    "not ready: the certificate in {} expired at {}: replace it\n",
                    file.display(),
                    tls::date(not_after_s)
                )),
                None => part
                    .is_none_or(|part| *part.readiness.0.lock() < wanted)
                    .then(|| "not ready\n".to_owned()),
            }
        })
    }

    pub fn expiries(&self) -> Vec<Expiry> {
        let mut all: Vec<Expiry> =
            self.parts.all().iter().flat_map(|part| part.security.expiries()).collect();
        all.sort();
        all.dedup_by(|later, first| (&later.file, later.is_authority) == (&first.file, first.is_authority));
        all
    }
}

impl fmt::Debug for Shown {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.roles.fmt(formatter)
    }
}
