//! Tests of how changes of ACL users affect connected clients.

use std::{sync::Arc, time::Duration};

use commands::Id;
use daemon::{env::Env, meta_client::MetaClient};
use resp::Reply;
use tokio::{sync::watch, time::Instant};

use super::{UserEdit, UserEditor};
use crate::{
    clients::{ClientInfo, ListenerKind},
    cluster::Cluster,
    options::Options,
    routing::{LinkOptions, Topologies, Topology},
    users::{
        Account, UserTable,
        tests::{OPEN, users},
    },
    worker::Shared,
};

/// Registers a client that is logged in as `account`.
fn connected(shared: &Shared, id: u64, account: Arc<Account>) -> Arc<ClientInfo> {
    let address = "127.0.0.1:5000".parse().unwrap();
    let client = Arc::new(ClientInfo::new(id, address, address, ListenerKind::Plain, 0));
    client.login.set_account(account);
    shared.clients.insert(client.clone());
    client
}

#[test]
fn a_login_by_outdated_users_ends_with_its_password() {
    let shared = Shared::new(&Options::default(), Env::real());
    let change = |revision, one: &str, other: &str| {
        let list = [("default", 1, OPEN), ("one", 1, one), ("other", 1, other)];
        super::update(&shared, &users(revision, &list));
    };
    change(1, "on >old +get", "on >same +get");
    let connect = |id, name: &[u8], is_unverified| {
        let client = connected(&shared, id, shared.users.table().get(name).unwrap().clone());
        client.login.set_unverified(is_unverified);
        client
    };
    let clients = [connect(1, b"one", true), connect(2, b"one", false), connect(3, b"other", true)];
    let killed = || clients.each_ref().map(|client| client.is_killed());
    change(2, "on >new +get", "on >same >more +set");
    assert_eq!(killed(), [true, false, false]);
    change(3, "on >new +get", "on >new +set");
    assert_eq!(killed(), [true, false, false], "it had come by the right one");
}

/// Returns the reply that a client gets to ACL SETUSER when its own user's rules have just been changed to
/// `rules`.
async fn reply_to_editor(rules: &str) -> Result<(), Reply> {
    let shared = Arc::new(Shared::new(&Options::default(), Env::real()));
    let client = connected(&shared, 1, Account::anyone());
    client.login.set_unverified(true);
    let lease_until = Some(Instant::now() + Duration::from_secs(3600));
    let (_writer, reader) = watch::channel(Topology { lease_until, ..Topology::unknown() });
    let identity = LinkOptions {
        announce_host: "127.0.0.1".to_owned(),
        announce_port: 7000,
        announce_hostname: String::new(),
        accepts_tls: false,
        details: Default::default(),
    };
    let meta = MetaClient::new(Env::real(), Vec::new());
    let topologies = Topologies::new(reader);
    let cluster = Cluster::new(Env::real(), topologies, shared.health.clone(), &identity, meta);
    client.login.set_edits_users(true);
    super::update(&shared, &users(1, &[("default", 1, rules)]));
    let editor = UserEditor::new(shared, cluster, Some((client, Id::AclSetuser.spec())));
    let edit =
        |_: &UserTable| -> Result<(Option<UserEdit>, ()), Reply> { panic!("it must not come to that") };
    editor.change(edit).await
}

#[tokio::test]
async fn an_unauthenticated_client_cannot_change_users_once_a_password_is_set() {
    let reply = reply_to_editor("on >x ~* +@all").await;
    assert_eq!(reply, Err(Reply::error("NOAUTH Authentication required.")));
}

#[tokio::test]
async fn a_client_that_lost_the_permission_cannot_change_users() {
    let reply = reply_to_editor("on nopass ~* &* +@all -@admin").await;
    let denied = "NOPERM User default has no permissions to run the 'acl|setuser' command";
    assert_eq!(reply, Err(Reply::error(denied)));
}
