//! Tests of TLS and the shared secret between Miraft's own processes, with real processes: roles, bad
//! certificates, their replacement, and the introduction into a running cluster.

mod oversights;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::Path,
    process::{Child, Command, Stdio},
};

use daemon::{
    env::Env,
    grpc,
    security::{self, Secret},
    tls::{self, Authority, Connector, Files, Subject},
};
use local_cluster::{Config, Listener, Manifest, MemberId, Role};
use miraft_tests::{
    binary,
    cluster::{TestCluster, separate},
    hosts::{Hosts, text},
    load::{Load, Plan},
    miraft,
    resp::Connection,
    wait,
};
use proto::v1::{
    ApplyRequest, Heartbeat, MembersRequest, heartbeat::Node, meta_admin_client::MetaAdminClient,
    meta_client::MetaClient,
};
use test_kit::{TIMEOUT, tool};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tonic::{Status, transport::Channel};

const SECRET: &str = "the-secret-of-this-test-cluster";

fn now_s() -> u64 {
    Env::real().clock.now_ms() / 1000
}

fn everywhere(config: Config, key: &str, value: &str) -> Config {
    Role::ALL.into_iter().fold(config, |config, role| config.option(role, key, value))
}

fn with_secret(mut config: Config) -> Config {
    config.operator.cluster_secret = Some(Secret::new(SECRET).unwrap());
    everywhere(config, "cluster_secret", SECRET)
}

/// Starts a cluster with TLS whose proxy has a separate certificate, without a role, for its clients.
async fn cluster_with_tls() -> TestCluster {
    TestCluster::start_separate(|config| {
        let [inside, outside] =
            ["proxy", "client"].map(|name| Authority::files(&config.certificates(), name));
        let config = config.with_tls().unwrap();
        config
            .option(Role::Proxy, "tls_cluster_cert_file", inside.cert.display())
            .option(Role::Proxy, "tls_cluster_key_file", inside.key.display())
            .option(Role::Proxy, "tls_cert_file", outside.cert.display())
            .option(Role::Proxy, "tls_key_file", outside.key.display())
    })
    .await
}

/// Returns the environment of a caller with the cluster's certificate for `role`.
fn holder(cluster: &TestCluster, role: tls::Role) -> Env {
    let files = Authority::files(cluster.certificates().unwrap(), role.name());
    Env::real().secured(&security::Options::with_tls(files), role).unwrap()
}

fn flags(files: &Files) -> String {
    let (cert, key, ca) = (files.cert.display(), files.key.display(), files.ca.as_ref().unwrap().display());
    format!("--tls-cert-file {cert} --tls-key-file {key} --tls-ca-cert-file {ca}")
}

/// Calls a method of `miraft.v1` with an empty message, and returns true unless the caller is refused.
async fn may_call(channel: Channel, method: &str) -> bool {
    let mut client = tonic::client::Grpc::new(channel);
    client.ready().await.unwrap();
    let (path, codec) =
        (format!("/miraft.v1.{method}").parse().unwrap(), tonic_prost::ProstCodec::<(), ()>::default());
    let answer = client.streaming(tonic::Request::new(tokio_stream::once(())), path, codec).await;
    assert!(
        !answer.as_ref().is_err_and(|status| std::error::Error::source(status).is_some()),
        "{method}: {answer:?}"
    );
    !answer.is_err_and(|status| grpc::is_denial(&status))
}

#[track_caller]
fn assert_says(outcome: Result<String, String>, expected: &str) {
    let error = outcome.unwrap_err();
    assert!(error.contains(expected), "{error}");
}

async fn until_logged(log: &Path, expected: &str) {
    wait::until(
        expected,
        TIMEOUT,
        async || if text(log).contains(expected) { Ok(()) } else { Err(text(log)) },
    )
    .await;
}

/// A `miraft` process, which is killed when this is dropped.
struct Running(Child);

impl Running {
    fn start(words: &str, log: &Path) -> Self {
        let log = fs::File::create(log).unwrap();
        let mut command = Command::new(binary("miraft"));
        command.args(words.split(' ')).stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        Self(command.spawn().unwrap())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

// covers: O6
#[tokio::test]
async fn each_role_may_make_only_its_own_calls() {
    use tls::Role::{Admin, Meta, Proxy, Storage};
    let cluster = cluster_with_tls().await;
    let (meta, storage) = (&cluster.meta_addresses()[0], &cluster.addresses(Role::Storage, Listener::Rpc)[0]);
    let cases: [(&str, &str, &[tls::Role]); 22] = [
        (storage, "Data/Stream", &[Proxy]),
        (storage, "Events/Stream", &[Proxy]),
        (storage, "Export/Stream", &[Proxy, Storage]),
        (storage, "Backup/Archived", &[Storage]),
        (storage, "Backup/Status", &tls::Role::ALL),
        (storage, "Backup/List", &tls::Role::ALL),
        (storage, "Backup/BeforeFlush", &[Proxy]),
        (storage, "Backup/Check", &[Admin]),
        (storage, "Backup/Probe", &[Storage]),
        (storage, "RaftPeer/Exchange", &[Storage]),
        (storage, "RaftPeer/Snapshot", &[Storage]),
        (storage, "Unknown/Method", &[]),
        (meta, "RaftPeer/Exchange", &[Meta]),
        (meta, "Meta/RegisterStorage", &[Storage]),
        (meta, "Meta/RegisterProxy", &[Proxy]),
        (meta, "MetaAdmin/Apply", &[Proxy, Storage, Admin]),
        (meta, "MetaAdmin/AddLearner", &[Meta, Admin]),
        (meta, "MetaAdmin/Remove", &[Admin]),
        (meta, "MetaAdmin/RemoveStorage", &[Admin]),
        (meta, "MetaAdmin/SetUser", &[Admin]),
        (meta, "Activity/Get", &tls::Role::ALL),
        // An empty report is not that of a storage node.
        (meta, "Activity/Report", &[Proxy]),
    ];
    for (address, method, allowed) in cases {
        let dial = if address == meta { grpc::meta_channel } else { grpc::channel };
        assert!(!may_call(dial(&Env::real(), address).unwrap(), method).await, "{method} without TLS");
        for role in tls::Role::ALL {
            let channel = dial(&holder(&cluster, role), address).unwrap();
            assert_eq!(may_call(channel, method).await, allowed.contains(&role), "{method} as {role}");
        }
    }

    let as_proxy = || grpc::meta_channel(&holder(&cluster, Proxy), meta).unwrap();
    let command =
        serde_json::to_vec(&topology::Command::RemoveStore { store: topology::StoreId(1) }).unwrap();
    let request = ApplyRequest { command: command.into(), ..ApplyRequest::default() };
    let refusal: Status = MetaAdminClient::new(as_proxy()).apply(request).await.unwrap_err();
    assert!(refusal.message().contains("the role proxy may not change storage nodes"), "{refusal}");
    let heartbeat = Heartbeat { node: Some(Node::StoreId(1)), ..Heartbeat::default() };
    let refusal = MetaClient::new(as_proxy()).watch(tokio_stream::once(heartbeat)).await.unwrap_err();
    assert!(refusal.message().contains("may not send the heartbeats of a storage node"), "{refusal}");

    // A proxy keeps what its clients need, except for changing meta's members.
    let mut client = cluster.connect().await;
    for command in
        ["SET key value", "ACL SETUSER alice on", "CONFIG SET notify-keyspace-events KEA", "FUNCTION FLUSH"]
    {
        assert_eq!(client.run(command).await.unwrap().text(), "OK", "{command}");
    }
    let mut client = Connection::open(&cluster.cluster_addresses()[0]).await.unwrap();
    for command in ["CLUSTER DELSLOTS 0", "CLUSTER METARAFT MEMBERS"] {
        assert_eq!(client.run(command).await.unwrap().error(), None, "{command}");
    }
    let refusal = client.run("CLUSTER METARAFT REMOVE 1").await.unwrap();
    assert!(refusal.error().unwrap().ends_with("use one with the role admin"), "{refusal:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn each_bad_certificate_is_explained() {
    let cluster = cluster_with_tls().await;
    let (dir, other_dir) = (cluster.certificates().unwrap(), tempfile::tempdir().unwrap());
    let admin = |now_s| Subject { roles: vec![tls::Role::Admin], ..Subject::new("operator", now_s) };
    let expired = Authority::open(dir).unwrap().issue("expired", &admin(1_000_000_000)).unwrap();
    let foreign =
        Authority::create(other_dir.path(), now_s()).unwrap().issue("admin", &admin(now_s())).unwrap();
    let status = |files: &Files| cluster.miraft(&format!("status --timeout-s 2 {}", flags(files)));
    cluster.miraft(&format!("doctor {}", flags(&Authority::files(dir, "admin")))).unwrap();
    assert_says(cluster.miraft("status"), "this node accepts only TLS");
    assert_says(cluster.miraft("doctor"), "this node accepts only TLS");
    assert_says(
        cluster.miraft(&format!("status --timeout-s 2 --cluster-secret {SECRET}")),
        "accepts only TLS",
    );
    assert_says(status(&expired), "expired at 2002-09-09");
    assert_says(status(&Authority::files(dir, "proxy")), "has the role proxy but needs the role admin");
    assert_says(status(&foreign), "from an unknown authority");
    let storage = &cluster.addresses(Role::Storage, Listener::Rpc)[0];
    let misdirected =
        format!("status --timeout-s 2 --meta {storage} {}", flags(&Authority::files(dir, "admin")));
    assert_says(miraft(misdirected.split(' ')), "has the role storage, not the role meta");

    // A client that does not check its own certificate first is refused by the server.
    let connector = Connector::new(&dir.join("ca.crt"), Some((&foreign.cert, &foreign.key))).unwrap();
    let (meta, log) = (&cluster.meta_addresses()[0], other_dir.path().join("log"));
    let io = Env::real().net.dial(meta).await.unwrap();
    let mut io = connector.connect(io, "localhost").await.unwrap().io;
    assert!(io.read_u8().await.is_err());
    until_logged(&cluster.log(MemberId::meta(1)), "refused a connection from").await;

    let proxy =
        |more: &str| Running::start(format!("proxy --listen 127.0.0.1:0 --meta {meta} {more}").trim(), &log);
    let tls = |files: &Files| format!("--tls-cluster yes {}", flags(files));
    let stranger = Subject { roles: vec![tls::Role::Proxy], ..Subject::new("proxy", now_s()) };
    let stranger = Authority::open(other_dir.path()).unwrap().issue("proxy", &stranger).unwrap();
    for (more, expected) in [
        (String::new(), "this node accepts only TLS"),
        (tls(&Authority::files(dir, "storage")), "needs the role proxy"),
        (tls(&stranger), "from an unknown authority"),
        ("--tls-cluster yes".to_owned(), "is needed for `tls_cluster`"),
    ] {
        let _proxy = proxy(&more);
        until_logged(&log, expected).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn only_callers_with_the_secret_get_an_answer() {
    let mut cluster =
        TestCluster::start_separate(|config| everywhere(with_secret(config), "log_level", "debug")).await;
    assert_eq!(cluster.connect().await.run("SET key value").await.unwrap().text(), "OK");
    let (meta, storage) = (&cluster.meta_addresses()[0], &cluster.addresses(Role::Storage, Listener::Rpc)[0]);
    assert!(!may_call(grpc::channel(&Env::real(), storage).unwrap(), "Data/Stream").await);
    assert!(!may_call(grpc::meta_channel(&Env::real(), meta).unwrap(), "MetaAdmin/GetState").await);

    let file = cluster.dir().join("secret");
    fs::write(&file, format!("{SECRET}\n")).unwrap();
    cluster.miraft(&format!("doctor --cluster-secret-file {}", file.display())).unwrap();
    assert_says(cluster.miraft("status"), "requires the cluster's secret");
    assert_says(
        cluster.miraft("status --timeout-s 2 --cluster-secret that-of-another-cluster"),
        "different cluster_secret",
    );
    assert_says(cluster.miraft("status --cluster-secret short"), "at least 16 characters");
    until_logged(&cluster.log(MemberId::meta(1)), "different cluster_secret").await;
    let certificates = cluster.dir().join("certs");
    miraft(["certs", "--dir", certificates.to_str().unwrap()]).unwrap();
    let admin = flags(&Authority::files(&certificates, "admin"));
    assert_says(cluster.miraft(&format!("status --timeout-s 2 {admin}")), "does not speak TLS");

    // Recovery must not mistake a meta node that refuses it for a lost one.
    cluster.terminate(MemberId::storage(1)).await.unwrap();
    let stopped = cluster.data_dir(MemberId::storage(1)).unwrap();
    assert_says(
        cluster.miraft(&format!("recover {} --write --yes", stopped.display())),
        "requires the cluster's secret",
    );
    for member in cluster.members() {
        assert!(!text(&cluster.log(member.id)).contains(SECRET), "{}", member.id);
    }
}

#[test]
fn the_secret_is_never_printed() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("miraft.toml");
    for program in ["meta", "storage", "proxy", "server"] {
        for (value, is_valid) in
            [("'1234567890123456'", true), ("1234567890123456", false), ("1234567890123456x", false)]
        {
            fs::write(&file, format!("cluster_secret = {value}\n")).unwrap();
            let outcome = miraft([program, "--dump-config", "--config", file.to_str().unwrap()]);
            assert_eq!(outcome.is_ok(), is_valid, "{outcome:?}");
            let printed = outcome.unwrap_or_else(|error| error);
            assert!(printed.contains("cluster_secret") && !printed.contains("1234567890123456"), "{printed}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_open_cluster_is_pointed_out_except_on_loopback() {
    const WARNING: &str = "can read and change all data";
    let cluster = TestCluster::start_separate(|config| config).await;
    assert!(!cluster.miraft("doctor").unwrap().contains(WARNING));
    assert!(!text(&cluster.log(MemberId::meta(1))).contains(WARNING));

    // This node listens on all interfaces, although it names a loopback address.
    let (data, log) = (cluster.dir().join("open"), cluster.dir().join("open.log"));
    let port = miraft_tests::free_port();
    let words = format!(
        "storage --listen 0.0.0.0:{port} --advertise 127.0.0.1:{port} --meta {} --data-dir {}",
        cluster.meta_addresses().join(","),
        data.display()
    );
    let _storage = Running::start(&words, &log);
    until_logged(&log, WARNING).await;
    wait::until("the doctor names it", TIMEOUT, async || {
        let said = cluster.miraft("doctor").unwrap_or_else(|findings| findings);
        if said.contains(&format!("is required at 127.0.0.1:{port}")) { Ok(()) } else { Err(said) }
    })
    .await;
}

/// Restarts every process in turn, while `load` goes on.
async fn restart_each(cluster: &mut TestCluster, load: &Load) {
    for id in cluster.members().iter().map(|member| member.id).collect::<Vec<_>>() {
        cluster.terminate(id).await.unwrap();
        cluster.restart(id).unwrap();
        cluster.wait_ready(|_| ()).await.unwrap();
        load.more_writes(50).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn tls_and_the_secret_are_introduced_without_a_failed_command() {
    let mut cluster = TestCluster::start_for_faults(|config| Config { proxies: 2, ..separate(config) }).await;
    assert_says(
        cluster.miraft("status --timeout-s 2 --cluster-secret one-that-nobody-has"),
        "has no cluster_secret",
    );
    let load = Load::start(Plan { clients: 4, ..Plan::new(cluster.plain_addresses()) });
    let optional = |config: Config| {
        let mut config = everywhere(with_secret(config.with_tls().unwrap()), "tls_cluster", "optional");
        (config.operator.tls_cluster, config.operator.cluster_secret_required) =
            (security::TlsMode::Optional, false);
        everywhere(config, "cluster_secret_required", "false")
    };
    cluster.reconfigure(optional).unwrap();
    restart_each(&mut cluster, &load).await;
    cluster.miraft("status").unwrap();
    // While the secret is not required, a process with another one is served too.
    let cluster_secret = Some(Secret::new("the-next-secret-of-this-cluster").unwrap());
    let next = security::Options { cluster_secret, cluster_secret_required: false, ..Default::default() };
    let next = Env::real().secured(&next, tls::Role::Admin).unwrap();
    assert!(
        may_call(grpc::meta_channel(&next, &cluster.meta_addresses()[0]).unwrap(), "MetaAdmin/Members").await
    );
    let required =
        |config| everywhere(everywhere(config, "tls_cluster", "yes"), "cluster_secret_required", "true");
    cluster.reconfigure(required).unwrap();
    restart_each(&mut cluster, &load).await;

    let mut report = load.stop().await;
    assert_eq!(report.errors(), Vec::<&str>::new());
    report.read_back(&cluster.plain()).await.unwrap();
    report.assert_consistent(&cluster.plain()).await;
    assert_says(cluster.miraft("status"), "accepts only TLS");
    let admin = flags(&Authority::files(cluster.certificates().unwrap(), "admin"));
    assert_says(cluster.miraft(&format!("status {admin}")), "requires the cluster's secret");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_secret_changes_without_an_open_moment_or_a_failed_command() {
    const NEXT: &str = "the-next-secret-of-this-cluster";
    let mut hosts = Hosts::new(3);
    let file = hosts.dir().join("miraft.toml").display().to_string();
    hosts.flags = vec!["--config".to_owned(), file.clone()];
    fs::write(&file, format!("cluster_secret = '{SECRET}'")).unwrap();
    (1..=3).for_each(|host| hosts.start(host));
    let mut count = 0;
    for old in [format!("old_cluster_secret = '{SECRET}'"), String::new()] {
        for host in 1..=3 {
            let metas = [1, 2, 3].map(|host| hosts.meta(host)).join(",");
            let is_whole =
                async || miraft(["doctor", "--meta", &metas, "--config", &file]).map_err(anyhow::Error::msg);
            wait::until("the cluster is whole", TIMEOUT, is_whole).await;
            fs::write(&file, format!("cluster_secret = '{NEXT}'\n{old}")).unwrap();
            hosts.stop(host).await;
            hosts.start(host);
            count += 1;
            assert_eq!(
                hosts.client(host).await.run("INCR counter").await.unwrap().to_string(),
                count.to_string()
            );
            assert_says(miraft(["status", "--meta", &hosts.meta(host)]), "requires the cluster's secret");
        }
    }
    assert_says(
        miraft(["status", "--meta", &hosts.meta(1), "--cluster-secret", SECRET]),
        "different cluster_secret",
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn certificates_and_their_authority_are_replaced_without_a_restart() {
    let mut cluster =
        TestCluster::start_separate(|config| config.with_tls().unwrap().option(Role::Meta, "tls_http", true))
            .await;
    let (old, new) = (cluster.certificates().unwrap().to_owned(), cluster.dir().join("new"));
    let (meta, log) = (cluster.meta_addresses().swap_remove(0), cluster.log(MemberId::meta(1)));
    let members = async |admin: Files| {
        let env = Env::real().secured(&security::Options::with_tls(admin), tls::Role::Admin).unwrap();
        MetaAdminClient::new(grpc::meta_channel(&env, &meta).unwrap())
            .members(MembersRequest {})
            .await
            .map(drop)
    };
    let certificate = text(&old.join("meta.crt"));
    fs::write(old.join("meta.crt"), "-----BEGIN CERTIFICATE-----\nMIIB").unwrap();
    until_logged(&log, "keeping the old TLS certificate").await;
    members(Authority::files(&old, "admin")).await.unwrap();
    fs::write(old.join("meta.crt"), certificate).unwrap();

    miraft(["certs", "--dir", new.to_str().unwrap()]).unwrap();
    assert!(members(Authority::files(&new, "admin")).await.is_err());
    fs::write(old.join("ca.crt"), text(&old.join("ca.crt")) + &text(&new.join("ca.crt"))).unwrap();
    let trusting_both = Files { ca: Some(old.join("ca.crt")), ..Authority::files(&new, "admin") };
    wait::until("both authorities", TIMEOUT, async || members(trusting_both.clone()).await).await;
    members(Authority::files(&old, "admin")).await.unwrap();
    for name in ["meta", "storage", "proxy", "admin"] {
        let (from, to) = (Authority::files(&new, name), Authority::files(&old, name));
        fs::copy(from.cert, to.cert).and_then(|_| fs::copy(from.key, to.key)).unwrap();
    }
    fs::copy(new.join("ca.crt"), old.join("ca.crt")).unwrap();
    wait::until("the new authority", TIMEOUT, async || members(Authority::files(&new, "admin")).await).await;

    // The other processes reach a restarted storage node only if they have switched too.
    for number in 1..=2 {
        cluster.kill(MemberId::storage(number)).unwrap();
        cluster.restart(MemberId::storage(number)).unwrap();
    }
    let mut client = cluster.connect().await;
    wait::until_true("a write", TIMEOUT, async || client.run("SET key value").await.unwrap().text() == "OK")
        .await;

    let http = &cluster.addresses(Role::Meta, Listener::Http)[0];
    let https = Connector::new(&new.join("ca.crt"), None).unwrap();
    let connect = async || https.connect(Env::real().net.dial(http).await.unwrap(), "127.0.0.1").await;
    let secured = wait::until("HTTPS with the new certificate", TIMEOUT, connect).await.io;
    assert!(healthz(secured).await.starts_with("HTTP/1.1 200"));
    assert!(healthz(Env::real().net.dial(http).await.unwrap()).await.ends_with("use https://\n"));
}

async fn healthz(mut io: daemon::env::BoxIo) -> String {
    io.write_all(b"GET /healthz HTTP/1.1\r\nhost: miraft\r\nconnection: close\r\n\r\n").await.unwrap();
    io.flush().await.unwrap();
    let mut answer = String::new();
    io.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test(flavor = "multi_thread")]
async fn miraft_dev_serves_the_cli_and_redis_cli_with_tls() {
    let dir = tempfile::tempdir().unwrap();
    let (data, log) = (dir.path().join("data"), dir.path().join("log"));
    let words =
        format!("dev --tls --meta 1 --nodes 1 --proxies 1 --port 0 --plain-port 0 --dir {}", data.display());
    let _dev = Running::start(&words, &log);
    until_logged(&log, "ready: redis-cli").await;
    let printed = text(&log);
    let (_, command) = printed.split_once("ready: redis-cli ").unwrap();
    let flags = command.split(' ').take_while(|word| *word != "(cluster)");
    let reply = tool("redis-cli").args(flags).args(["SET", "key", "value"]).output().unwrap();
    assert!(command.contains("--tls") && reply.stdout == b"OK\n", "{command}: {reply:?}");
    miraft(["status", "--dir", data.to_str().unwrap()]).unwrap();
    let meta = &Manifest::read(&data).unwrap().nodes[0].addresses[&Listener::Rpc];
    assert_says(miraft(["status", "--meta", meta]), "accepts only TLS");
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_form_a_cluster_with_the_files_of_miraft_certs() {
    let mut hosts = Hosts::new(3);
    let dir = hosts.dir().join("certs");
    let certs = |more: &[&str]| miraft([&["certs", "--dir", dir.to_str().unwrap()], more].concat());
    certs(&[]).unwrap();
    let read = || ["ca.key", "server.crt"].map(|name| fs::read(dir.join(name)).unwrap());
    let before = read();
    certs(&[]).unwrap();
    assert_eq!(read(), before);
    certs(&["--renew"]).unwrap();
    assert!(read()[0] == before[0] && read()[1] != before[1]);
    assert_says(certs(&["ca", "--renew"]), "cannot name a certificate");
    assert_eq!(fs::metadata(dir.join("server.key")).unwrap().permissions().mode() & 0o777, 0o600);

    let server = format!("--tls-cluster yes {}", flags(&Authority::files(&dir, "server")));
    hosts.flags = server.split(' ').map(str::to_owned).collect();
    (1..=3).for_each(|host| hosts.start(host));
    assert_eq!(hosts.client(1).await.run("SET key value").await.unwrap().text(), "OK");
    assert_eq!(hosts.client(3).await.run("GET key").await.unwrap().text(), "value");
    assert_says(miraft(["status", "--meta", &hosts.meta(2)]), "accepts only TLS");
}
