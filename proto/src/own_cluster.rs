//! Attaches the caller's cluster id to gRPC calls, and refuses calls from other clusters.
//!
//! Every cluster uses the same group, replica and meta ids, and an address may be taken over by another
//! cluster. A process learns its cluster id when it joins; until then it sends none and refuses no caller.

use std::sync::{
    Arc, OnceLock,
    atomic::{AtomicU64, Ordering},
};

use tonic::{Request, Status, metadata::AsciiMetadataValue, service::Interceptor};

/// The gRPC metadata key for the caller's cluster id, and in a refusal for that of the refusing node.
const METADATA: &str = "miraft-cluster";
/// The number of refusals for each one that is logged, because a refused node keeps retrying.
const REFUSALS_PER_LOG: u64 = 1_000;

/// The id of this process's cluster, once it is known. Clones share the value.
#[derive(Debug, Clone, Default)]
pub struct OwnCluster(Arc<Inner>);

#[derive(Debug, Default)]
struct Inner {
    id: OnceLock<AsciiMetadataValue>,
    refusals: AtomicU64,
}

/// The caller of an accepted stream. It keeps the caller's cluster id if this process did not know its own
/// yet, for a later check.
#[derive(Debug, Default)]
pub struct Caller(Option<(OwnCluster, AsciiMetadataValue)>);

impl Caller {
    /// Returns true if this process has since learned that it belongs to a different cluster than the caller.
    pub fn is_foreign(&self) -> bool {
        let differs = |(own, theirs): &(OwnCluster, AsciiMetadataValue)| {
            own.0.id.get().is_some_and(|own| own != theirs)
        };
        self.0.as_ref().is_some_and(differs)
    }
}

impl OwnCluster {
    /// Creates the value from a cluster id; an empty `id` means that it is not known yet.
    pub fn of(id: &str) -> Self {
        let own = Self::default();
        own.learn(id);
        own
    }

    /// Sets the cluster id unless one is already set, because a process never changes its cluster. An empty
    /// `id` is ignored.
    pub fn learn(&self, id: &str) {
        if id.is_empty() || self.0.id.get().is_some() {
            return;
        }
        // Cluster ids are hex digits, so they are always valid metadata.
        if let Ok(id) = id.parse::<AsciiMetadataValue>() {
            // Another thread may have set the id first.
            let _ = self.0.id.set(id);
        }
    }

    /// Adds this process's cluster id, if known, to an outgoing request.
    pub fn signed<T>(&self, mut request: Request<T>) -> Request<T> {
        if let Some(id) = self.0.id.get() {
            request.metadata_mut().insert(METADATA, id.clone());
        }
        request
    }

    /// Checks an incoming request, and refuses it with PERMISSION_DENIED if it names another cluster.
    pub fn admit<T>(&self, request: &Request<T>) -> Result<Caller, Status> {
        match (self.0.id.get(), request.metadata().get(METADATA)) {
            (Some(own), Some(theirs)) if own != theirs => Err(self.refusal(own, theirs)),
            (None, Some(theirs)) => Ok(Caller(Some((self.clone(), theirs.clone())))),
            _ => Ok(Caller::default()),
        }
    }

    fn refusal(&self, own: &AsciiMetadataValue, theirs: &AsciiMetadataValue) -> Status {
        let mut status = Status::permission_denied(format!("this is cluster {own:?}, not {theirs:?}"));
        status.metadata_mut().insert(METADATA, own.clone());
        if self.0.refusals.fetch_add(1, Ordering::Relaxed).is_multiple_of(REFUSALS_PER_LOG) {
            tracing::warn!(reason = status.message(), "refused a call from a node of another cluster");
        }
        status
    }
}

/// Adds the cluster id to every request of a gRPC client.
impl Interceptor for OwnCluster {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        Ok(self.signed(request))
    }
}

/// Returns the id of the cluster that an incoming request names, if it names one.
pub fn cluster_named_by<T>(request: &Request<T>) -> Option<&str> {
    request.metadata().get(METADATA)?.to_str().ok()
}

/// Returns true if a call was refused because the called node belongs to another cluster.
pub fn is_of_another_cluster(refusal: &Status) -> bool {
    refusal.metadata().get(METADATA).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(from: &OwnCluster, to: &OwnCluster) -> Result<Caller, Status> {
        to.admit(&from.signed(Request::new(())))
    }

    #[test]
    fn only_callers_from_another_cluster_are_refused() {
        let (a, b, new) = (OwnCluster::of("a"), OwnCluster::of("b"), OwnCluster::of(""));
        assert!(is_of_another_cluster(&call(&a, &b).expect_err("another cluster")));
        for (from, to) in [(&a, &a), (&new, &a), (&new, &new)] {
            assert!(!call(from, to).expect("accepted").is_foreign());
        }
        let (early, welcome) = (call(&a, &new).expect("accepted"), call(&b, &new).expect("accepted"));
        assert!(!early.is_foreign());
        new.learn("b");
        new.learn("a");
        assert!(early.is_foreign() && !welcome.is_foreign());
    }
}
