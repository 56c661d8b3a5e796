//! A client's CLIENT TRACKING options.

use std::collections::BTreeSet;

use bytes::Bytes;
use commands::{GroupCommand, Id, Kind, Spec, flags::flag};

/// The options of CLIENT TRACKING ON.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub struct TrackingOptions {
    /// The id of the client that receives the invalidations (REDIRECT); 0 for the tracking client itself.
    pub redirect: u64,
    /// BCAST: invalidate all keys with one of the prefixes, regardless of what the client reads.
    pub broadcast: bool,
    pub opt_in: bool,
    pub opt_out: bool,
    /// NOLOOP: do not invalidate keys that the client changes itself.
    pub no_loop: bool,
    /// True if CLIENT CACHING was sent and applies to the next command.
    pub caching: bool,
    pub prefixes: BTreeSet<Bytes>,
}

impl TrackingOptions {
    /// Returns true if the keys that this command reads must be tracked.
    pub fn tracks_reads(&self, spec: &Spec) -> bool {
        let wanted = match (self.opt_in, self.opt_out) {
            (true, _) => self.caching,
            (_, true) => !self.caching,
            _ => true,
        };
        wanted && !self.broadcast && may_read(spec)
    }

    /// Resets CLIENT CACHING after any command other than CLIENT. `spec` is `None` for a refused command.
    pub fn command_ended(&mut self, spec: Option<&Spec>) {
        if self.caching && !spec.is_some_and(|spec| spec.full_name.starts_with("client")) {
            self.caching = false;
        }
    }
}

fn may_read(spec: &Spec) -> bool {
    let is_script = matches!(spec.kind, Kind::Group { command: GroupCommand::Script(_), .. });
    spec.flags.has(flag::READONLY) || is_script || spec.id == Id::Exec
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_decide_which_reads_are_tracked() {
        let (get, set) = (Id::Get.spec(), Id::Set.spec());
        let tracks_reads = |tracks: &TrackingOptions| tracks.tracks_reads(get);
        let plain = TrackingOptions::default();
        assert!(
            tracks_reads(&plain)
                && plain.tracks_reads(Id::Exec.spec())
                && plain.tracks_reads(Id::Eval.spec())
        );
        assert!(!plain.tracks_reads(set));
        let opt_in = TrackingOptions { opt_in: true, ..TrackingOptions::default() };
        let opt_out = TrackingOptions { opt_out: true, ..TrackingOptions::default() };
        assert!(!tracks_reads(&opt_in) && tracks_reads(&opt_out));
        assert!(
            tracks_reads(&TrackingOptions { caching: true, ..opt_in })
                && !tracks_reads(&TrackingOptions { caching: true, ..opt_out })
        );
        assert!(!tracks_reads(&TrackingOptions { broadcast: true, ..TrackingOptions::default() }));
    }

    #[test]
    fn client_caching_applies_to_one_command() {
        let mut tracks = TrackingOptions { caching: true, ..TrackingOptions::default() };
        tracks.command_ended(Some(Id::ClientId.spec()));
        assert!(tracks.caching);
        tracks.command_ended(None);
        assert!(!tracks.caching);
    }
}
