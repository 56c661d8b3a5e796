//! Tracks the data format that each process of the cluster can read, and finds the processes that block an
//! upgrade.

use std::collections::BTreeMap;

use proto::v1::{BehindFormat, behind_format::Process};
use topology::{ClusterState, FORMAT};

use super::Tracker;

impl Tracker {
    /// Stores the newest data format that each meta node reads, by node id.
    pub fn set_meta_formats(&mut self, formats: BTreeMap<u64, u32>) {
        self.meta_formats = formats;
    }

    /// Returns the newest data format that all processes read. A process that this leader has not heard from
    /// counts as reading only the first format. `members` holds the ids of the meta nodes.
    pub fn common_format(&self, state: &ClusterState, members: &[u64]) -> u32 {
        self.formats(state, members).map(|(_, format)| format.unwrap_or(0)).min().unwrap_or(0)
    }

    /// Returns the processes that keep the cluster from upgrading to the newest data format.
    pub fn behind_format(&self, state: &ClusterState, members: &[u64]) -> Vec<BehindFormat> {
        if state.format >= FORMAT {
            return Vec::new();
        }
        let behind = self.formats(state, members).filter(|(_, format)| format.unwrap_or(0) < FORMAT);
        behind.map(|(process, reads)| BehindFormat { process: Some(process), reads }).collect()
    }

    /// Returns the newest readable format of every meta node, storage node and live proxy, or `None` if it is
    /// not known.
    fn formats<'a>(
        &'a self,
        state: &'a ClusterState,
        members: &'a [u64],
    ) -> impl Iterator<Item = (Process, Option<u32>)> + 'a {
        let metas = members.iter().map(|id| (Process::MetaId(*id), self.meta_formats.get(id).copied()));
        let stores = state.present_stores().map(|id| {
            let heard = self.stores.get(&id).filter(|track| track.heard.is_some());
            (Process::StoreId(id.0), heard.map(|track| track.format))
        });
        // No proxy can register in a cluster that is too old.
        let proxies = state.live_proxies().filter(|_| !state.is_too_old()).map(|(id, proxy)| {
            let track = self.proxies.get(&(id.clone(), proxy.incarnation));
            let heard = track.filter(|track| track.heard.is_some());
            (Process::ProxyId(id.to_string()), heard.map(|track| track.format))
        });
        metas.chain(stores).chain(proxies)
    }
}
