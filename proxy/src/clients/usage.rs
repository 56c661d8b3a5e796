//! Adds up the traffic of clients by their ACL users.
//!
//! A connection only counts its own traffic. That is added to its user when somebody asks, when it logs in anew and when it closes.

use std::{collections::BTreeMap, sync::atomic::Ordering::Relaxed};

use bytes::Bytes;
use parking_lot::Mutex;
use proto::v1::UserFigures;

use super::{ClientInfo, Clients};

/// The most users that are told apart since the process started, and the name of all further ones. No user's name has a space.
const USERS_MAX: usize = 10_000;
const OTHERS: &[u8] = b"other users";

#[derive(Default)]
pub struct Usage(Mutex<BTreeMap<Bytes, UserFigures>>);

impl Usage {
    /// Adds the client's new traffic to its present user. Returns the name under which that counts.
    pub fn count(&self, client: &ClientInfo) -> Bytes {
        let traffic = &client.traffic;
        let mut counted = traffic.counted.lock();
        let all = UserFigures {
            commands: traffic.commands.load(Relaxed),
            leader_us: traffic.leader_ns.load(Relaxed) / 1000,
            input_bytes: traffic.input_bytes.load(Relaxed),
            output_bytes: traffic.output_bytes.load(Relaxed),
            clients: 0,
        };
        let new = all.since(&std::mem::replace(&mut *counted, all));
        let mut users = self.0.lock();
        let name = client.login.account().name.clone();
        let name = if users.len() < USERS_MAX || users.contains_key(&name) { name } else { OTHERS.into() };
        let total = users.entry(name.clone()).or_default();
        *total = total.plus(&new);
        name
    }
}

impl Clients {
    /// Returns the traffic of each user since the process started, with its present number of clients.
    pub fn by_user(&self) -> BTreeMap<Bytes, UserFigures> {
        let names = Vec::from_iter(self.all().iter().map(|client| self.usage.count(client)));
        let mut users = self.usage.0.lock().clone();
        for name in names {
            users.entry(name).or_default().clients += 1;
        }
        users
    }
}
