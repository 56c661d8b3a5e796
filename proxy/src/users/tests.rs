//! Tests of how changes of ACL users affect client connections.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use acl::{Channels, User};
use bytes::Bytes;
use commands::Id;
use daemon::{env::Env, meta_client::MetaClient};
use resp::Reply;
use tokio::{sync::watch, time::Instant};

use super::{Access, Account, Accounts, Edit, Editor, Refusal, Table};
use crate::{
    clients::{ClientInfo, Side},
    cluster::Cluster,
    options::Options,
    routing::{LinkOptions, Topologies, Topology},
    worker::Shared,
};

fn rules(words: &str) -> String {
    let words: Vec<&[u8]> = words.split(' ').map(str::as_bytes).collect();
    let mut user = User::new(Channels::None);
    user.set(&words, Channels::None).unwrap();
    acl::latin1(&user.stored())
}

/// Builds the users of one revision from (name, id, rules) triples.
pub fn users(revision: u64, list: &[(&str, u64, &str)]) -> topology::Users {
    let user = |&(name, id, words): &(&str, u64, &str)| {
        (name.to_owned(), topology::User { id, rules: rules(words) })
    };
    topology::Users { revision, by_name: list.iter().map(user).collect() }
}

fn accounts(list: &[(&str, u64, &str)]) -> Accounts {
    let accounts = Accounts::default();
    accounts.put(Table::initial(BTreeMap::new()).next(&users(1, list)));
    accounts
}

fn may(access: &Access, command: &str) -> bool {
    let argv: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
    let spec = commands::resolve(&argv).unwrap();
    !access.is_restricted || access.check(spec, &argv[1..]).is_ok()
}

const OPEN: &str = "on nopass ~* &* +@all";

#[test]
fn everyone_may_do_everything_until_users_say_otherwise() {
    let accounts = Accounts::default();
    let mut access = Access::new(&accounts);
    assert!(!access.is_restricted && !access.needs_login() && accounts.are_open());
    accounts.put(accounts.table().next(&users(1, &[("default", 1, "on >x ~a* +@all")])));
    assert!(access.refresh(&accounts).unwrap().is_some());
    assert!(!access.needs_login(), "who was here stays");
    assert!(may(&access, "get a1") && !may(&access, "get b"));
    assert!(access.refresh(&accounts).unwrap().is_none(), "nothing new");
    let mut late = Access::new(&accounts);
    assert!(late.needs_login() && may(&late, "auth x") && !may(&late, "get a"));
    assert!(!late.log_in(&accounts, b"default", b"y") && late.needs_login());
    assert!(late.log_in(&accounts, b"default", b"x") && may(&late, "get a"));
}

#[test]
fn who_has_not_logged_in_need_not_while_the_default_user_is_open() {
    let accounts = accounts(&[("default", 1, "off nopass ~* &* +@all")]);
    let mut access = Access::new(&accounts);
    assert!(matches!(access.check(commands::lookup(b"get").unwrap(), &[b"k"]), Err(Refusal::NoAuth)));
    for (revision, rules, may_get) in [(2, OPEN, true), (3, "off >x ~* +@all", false)] {
        accounts.put(accounts.table().next(&users(revision, &[("default", 1, rules)])));
        access.refresh(&accounts).unwrap();
        assert_eq!(may(&access, "get k"), may_get, "{rules}");
    }
}

#[test]
fn a_user_made_anew_is_another() {
    let accounts = accounts(&[("default", 1, OPEN), ("a", 1, OPEN)]);
    let mut access = Access::new(&accounts);
    assert!(access.log_in(&accounts, b"a", b""));
    accounts.put(accounts.table().next(&users(3, &[("default", 1, OPEN), ("a", 3, OPEN)])));
    assert!(access.refresh(&accounts).is_err());
}

#[test]
fn users_of_the_configuration_become_those_of_the_cluster() {
    let accounts = Accounts::default();
    let mut configured = User::anyone();
    configured.require(b"x");
    let name = Bytes::from_static(b"first");
    accounts.begin_with(BTreeMap::from([(name, configured)]));
    let mut access = Access::new(&accounts);
    assert!(access.log_in(&accounts, b"first", b"x"));
    accounts.put(accounts.table().next(&users(1, &[("default", 1, OPEN), ("first", 1, "on >x ~* +@all")])));
    assert!(access.refresh(&accounts).is_ok(), "it is the same");
    assert!(access.is_restricted, "with other rules");
}

#[test]
fn rules_that_cannot_be_read_allow_nothing() {
    let mut broken = users(1, &[("default", 1, OPEN)]);
    broken.by_name.get_mut("default").unwrap().rules = "on +@all ~* shiny".to_owned();
    let table = Table::initial(BTreeMap::new()).next(&broken);
    assert_eq!(table.default().user, User::new(Channels::None));
    let gone = Table::initial(BTreeMap::new()).next(&users(1, &[]));
    assert_eq!(gone.default().user, User::new(Channels::None), "no default user is none");
}

/// Registers a client that is logged in as `account`.
fn connected(shared: &Shared, id: u64, account: Arc<Account>) -> Arc<ClientInfo> {
    let address = "127.0.0.1:5000".parse().unwrap();
    let client = Arc::new(ClientInfo::new(id, address, address, Side::Plain, 0));
    client.set_account(account);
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
    let connect = |id, name: &[u8], is_doubtful| {
        let client = connected(&shared, id, shared.accounts.table().get(name).unwrap().clone());
        client.set_doubtful(is_doubtful);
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
async fn told_to_an_editor(rules: &str) -> Result<(), Reply> {
    let shared = Arc::new(Shared::new(&Options::default(), Env::real()));
    let client = connected(&shared, 1, Account::anyone());
    client.set_doubtful(true);
    let lease_until = Some(Instant::now() + Duration::from_secs(3600));
    let (_writer, reader) = watch::channel(Topology { lease_until, ..Topology::unknown() });
    let identity = LinkOptions {
        announce_host: "127.0.0.1".to_owned(),
        announce_port: 7000,
        announce_hostname: String::new(),
    };
    let meta = MetaClient::new(Env::real(), Vec::new());
    let topologies = Topologies::new(reader);
    let cluster = Cluster::new(Env::real(), topologies, shared.health.clone(), &identity, meta);
    client.set_edits_users(true);
    super::update(&shared, &users(1, &[("default", 1, rules)]));
    let editor = Editor::new(shared, cluster, Some((client, Id::AclSetuser.spec())));
    let edit = |_: &Table| -> Result<(Option<Edit>, ()), Reply> { panic!("it must not come to that") };
    editor.change(edit).await
}

#[tokio::test]
async fn who_has_given_no_password_changes_no_users_once_one_is_needed() {
    let told = told_to_an_editor("on >x ~* +@all").await;
    assert_eq!(told, Err(Reply::error("NOAUTH Authentication required.")));
}

#[tokio::test]
async fn who_has_lost_the_right_to_it_changes_no_users() {
    let told = told_to_an_editor("on nopass ~* &* +@all -@admin").await;
    let denied = "NOPERM User default has no permissions to run the 'acl|setuser' command";
    assert_eq!(told, Err(Reply::error(denied)));
}
