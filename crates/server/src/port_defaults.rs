//! The rules of Redis that decide where a server listens, and that only a new data directory adopts (ADR 68).
//!
//! Earlier versions ignored them, and an upgrade must neither move nor open a port. A file records what was adopted.

use std::{fs, io, path::Path};

use daemon::files;
use serde::{Deserialize, Serialize};

const FILE: &str = "port-defaults.json";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PortDefaults {
    /// True if `cluster-enabled no` makes the first port that of the plain listener.
    pub standalone: bool,
    /// True if a lone server listens on all interfaces, because Redis's flags give it a password.
    pub all_interfaces: bool,
    /// True if the further addresses of `bind` get every port for clients, and not only the first.
    pub all_addresses: bool,
    /// True if a relative `unixsocket` starts from `dir`, and not from the working directory.
    pub socket_in_dir: bool,
}

impl PortDefaults {
    /// Returns those of these defaults that hold for a data directory.
    pub fn in_force(self, data_dir: &Path) -> Self {
        let has_data = ["storage", "meta", "meta-nodes.json"].iter().any(|name| data_dir.join(name).exists());
        let recorded = || serde_json::from_slice(&fs::read(data_dir.join(FILE)).ok()?).ok();
        let adopted: Self = if has_data { recorded().unwrap_or_default() } else { self };
        Self {
            standalone: self.standalone && adopted.standalone,
            all_interfaces: self.all_interfaces && adopted.all_interfaces,
            all_addresses: self.all_addresses && adopted.all_addresses,
            socket_in_dir: self.socket_in_dir && adopted.socket_in_dir,
        }
    }

    /// Records these defaults in a data directory that is new.
    pub fn adopt(self, data_dir: &Path) -> io::Result<()> {
        if self == Self::default() || self.in_force(data_dir) != self || data_dir.join(FILE).exists() {
            return Ok(());
        }
        files::create_dir(data_dir)?;
        files::replace(&data_dir.join(FILE), files::DEFAULT_MODE, &serde_json::to_vec(&self)?)
    }
}
