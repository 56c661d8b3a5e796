//! The steps of MARKER that change the remembered clusters, and their effect on the following commands (ADR 103).

use bytes::Bytes;
use commands::{CommandError, wire::WireCommand};
use datatypes::{Kv as _, KvMut as _};
use prost::Message as _;
use proto::v1::{MarkerState, RegionChange, region::Relation, region_change::Change};
use resp::Reply;
use topology::Feature;

use super::{Evaluated, Execution, importing::IS_MOVING};
use crate::group::{
    marker::{self, Marker},
    regions::{self, Regions, Wait},
};

const NEEDS_UPGRADE: &str = "ERR the cluster remembers no other until all its servers are upgraded";

impl Execution<'_> {
    /// Changes the remembered clusters. A greeting counts only if the marker still has this `attempt`.
    pub(super) fn change_regions(
        &mut self,
        command: &WireCommand<'_>,
        attempt: u64,
        RegionChange { change }: &RegionChange,
    ) -> Evaluated {
        let Some(change) = change else { return (Err(CommandError::Syntax), 0) };
        if !self.facts.format.allows(Feature::RememberedStandbys) {
            return (Ok(Reply::error(NEEDS_UPGRADE)), 0);
        }
        let mut change = change.clone();
        if let Change::Greeting(greeting) = &mut change {
            // A standby gets no copy during a restore, so one that waits for it is not missing.
            greeting.follows |= greeting.relation() == Relation::Origin && !self.slot_states.all_serve();
        }
        let change = &change;
        let time_ms = self.time_ms;
        let is_moving = self.pending.is_moving();
        let mut view = self.pending.view(self.state, self.cause(command));
        let read = (view.get(marker::KEY).and_then(Marker::of), view.get(regions::KEY).and_then(Regions::of));
        let (marker, known) = match read {
            (Ok(marker), Ok(known)) => (marker.state(time_ms), known),
            (Err(error), _) | (_, Err(error)) => return (Err(error.into()), view.discard()),
        };
        let sender = if let Change::Greeting(greeting) = change { Some(&*greeting.sender_id) } else { None };
        // A standby's marker alone decides its relation to the origin.
        let is_from_origin = marker.origin().is_some_and(|origin| Some(&*origin.cluster_id) == sender);
        let is_news = matches!(change, Change::Greeting(_) | Change::Inherit(_));
        let counts = !is_news || attempt == marker.attempt && !is_from_origin;
        let mut regions = known.clone();
        if counts && let Err(refusal) = regions.change(change, &marker) {
            return (Ok(Reply::error(refusal)), view.discard());
        }
        // The slots that are leaving would escape the fence.
        if is_moving && regions.is_fenced() && !known.is_fenced() {
            return (Ok(Reply::error(IS_MOVING)), view.discard());
        }
        if regions != known {
            view.put(Bytes::from_static(regions::KEY), regions.encode());
        }
        let state = MarkerState { regions: regions.state(time_ms), ..marker };
        let evaluated = view.finish(Ok(Reply::Bulk(state.encode_to_vec().into())));
        if evaluated.0.is_ok() && counts {
            self.follow_regions(&regions, sender);
            if regions != known {
                self.shared.meta.request_report();
            }
        }
        evaluated
    }

    /// Makes the following commands follow the remembered clusters, of which the one with the id `heard` has just greeted.
    pub(super) fn follow_regions(&mut self, regions: &Regions, heard: Option<&str>) {
        let group = self.shared.group.0;
        if regions.is_fenced() != self.pending.is_fenced() {
            self.pending.follow_fence(regions.is_fenced());
            // The replies of the following commands wait for the entry with this change.
            self.pending.change_import(self.pending.import_phase());
            if regions.is_fenced() {
                tracing::warn!(
                    group,
                    "the standby has been promoted, so this cluster refuses writes: see `miraft standby status`"
                );
                // Blocked commands are sent again, so that a worker learns that the writes now go elsewhere.
                self.observers.blocked.refuse_all(self.table);
            }
        }
        let is_read_only = self.pending.is_read_only();
        if self.pending.standby_wait().take_if(|wait| wait.follow(regions, heard) || is_read_only).is_some() {
            Wait::log_end(self.pending.effects());
        }
    }
}
