//! Tests that no oversight opens a cluster: the commands of the README, and passwords in the configuration that
//! differ from the cluster's.

use miraft_tests::cluster::separate;
use miraft_tests::formats::Installation;
use miraft_tests::resp::{play, run};
use test_kit::tool;

use super::*;

const NOT_IN_FORCE: &str = "is NOT in force";

/// Returns a command that runs `script` on a machine with the address 10.0.0.2 that may bind to any address, or
/// `None` if this user cannot have a network namespace. `$0` is `miraft`.
fn on_own_machine(script: &str) -> Option<Command> {
    const NETWORK: &str = "PATH=$PATH:/usr/sbin:/sbin; ip link set lo up; ip address add 10.0.0.2/32 dev lo; \
                           echo 1 >/proc/sys/net/ipv4/ip_nonlocal_bind";
    let command = |script: &str| {
        let mut command = Command::new("unshare");
        command.args(["--map-root-user", "--net", "sh", "-ec", &format!("{NETWORK}; {script}")]);
        command.arg(binary("miraft"));
        command
    };
    let is_possible = command("true").status().is_ok_and(|status| status.success());
    if !is_possible {
        test_kit::skip("no network namespace");
    }
    is_possible.then(|| command(script))
}

#[test]
fn a_host_that_may_bind_any_address_finds_itself() {
    let Some(mut dump) = on_own_machine("$0 server --join 10.0.0.1,10.0.0.2,10.0.0.3 --dump-config") else {
        return;
    };
    let dumped = String::from_utf8(dump.output().unwrap().stdout).unwrap();
    assert!(dumped.contains("advertise = \"10.0.0.2:7300\""), "{dumped}");
}

#[tokio::test]
async fn a_server_without_a_secret_runs_and_warns_after_its_ready_line() {
    let Some(mut server) = on_own_machine("exec $0 server --join 10.0.0.2 --log-level error") else { return };
    let mut hosts = Hosts::new(1);
    server.current_dir(hosts.dir());
    hosts.spawn(1, server);
    for port in ["port 7300", "port 7400"] {
        until_logged(&hosts.log(1), &format!("UNPROTECTED: anyone who reaches {port}")).await;
    }
    until_logged(&hosts.log(1), "Ctrl-C stops it\nUNPROTECTED").await;
}

#[tokio::test]
async fn servers_with_a_secret_file_refuse_strangers_and_keep_their_data_private() {
    let mut hosts = Hosts::new(3);
    let secret = hosts.dir().join("miraft.secret").display().to_string();
    let made = tool("openssl").args(["rand", "-hex", "-out", &secret, "32"]).status();
    assert!(made.unwrap().success());
    hosts.flags = vec!["--cluster-secret-file".to_owned(), secret.clone()];
    (1..=3).for_each(|host| hosts.start(host));
    assert_eq!(run(&mut hosts.client(1).await, "SET key value").await, "OK");
    for host in 1..=3 {
        assert_eq!(run(&mut hosts.client(host).await, "GET key").await, "value");
        let storage = grpc::channel(&Env::real(), &format!("{}:7400", hosts.address(host))).unwrap();
        assert!(!may_call(storage, "Data/Stream").await);
        assert_says(miraft(["status", "--meta", &hosts.meta(host)]), "--cluster-secret-file");
        for part in ["", "meta", "storage"] {
            let mode = fs::metadata(hosts.data_dir(host).join(part)).unwrap().permissions().mode();
            assert_eq!(mode & 0o777, 0o700, "{part}");
        }
    }
    miraft(["status", "--meta", &hosts.meta(2), "--cluster-secret-file", &secret]).unwrap();
}

/// Restarts a proxy with further options, and connects to it.
async fn restart_with(cluster: &mut TestCluster, number: u32, options: &[(&str, &str)]) -> Connection {
    let add = |config: Config, &(key, value): &(&str, &str)| config.option(Role::Proxy, key, value);
    cluster.reconfigure(|config| options.iter().fold(config, add)).unwrap();
    cluster.kill(MemberId::proxy(number)).unwrap();
    cluster.restart(MemberId::proxy(number)).unwrap();
    let address = cluster.proxy_address(number, Listener::Plain);
    wait::until("the proxy listens", TIMEOUT, async || Connection::open(&address).await).await
}

#[tokio::test]
async fn a_configured_password_closes_an_open_cluster_and_another_one_is_reported() {
    let mut cluster = TestCluster::start_separate(|config| Config { nodes: 1, proxies: 2, ..config }).await;
    play(&mut cluster.connect().await, "ACL SETUSER app on >app +@all => OK").await;

    // The file defines no default user, which must not switch the password off.
    let file = cluster.dir().join("users.acl").display().to_string();
    fs::write(&file, "user other on >other +@all\n").unwrap();
    let mut client = restart_with(&mut cluster, 1, &[("requirepass", "first"), ("aclfile", &file)]).await;
    let other = cluster.proxy_address(2, Listener::Plain);
    wait::until_true("the other proxy requires the password", TIMEOUT, async || {
        assert!(run(&mut client, "SET key value").await.starts_with("-NOAUTH"));
        let reply = Connection::open(&other).await.unwrap().run("PING").await;
        reply.is_ok_and(|reply| reply.error().is_some_and(|error| error.starts_with("NOAUTH")))
    })
    .await;
    play(&mut client, "AUTH first => OK\nACL USERS => [app default other]").await;
    until_logged(&cluster.log(MemberId::proxy(1)), "`aclfile` differs").await;

    // An edit takes effect, but a plain restart undoes no command.
    let mut second = restart_with(&mut cluster, 2, &[("requirepass", "second")]).await;
    wait::until_true("the edit is in force", TIMEOUT, async || run(&mut second, "AUTH second").await == "OK")
        .await;
    play(&mut second, "CONFIG SET requirepass typo => OK").await;
    let mut second = restart_with(&mut cluster, 2, &[]).await;
    until_logged(&cluster.log(MemberId::proxy(2)), NOT_IN_FORCE).await;
    assert!(run(&mut second, "AUTH second").await.starts_with("-WRONGPASS"));
    let doctor = |cluster: &TestCluster| cluster.miraft("doctor").unwrap_or_else(|findings| findings);
    let finding = format!("configuration of {} is not in force", cluster.proxy_address(2, Listener::Cluster));
    wait::until_true("the doctor warns", TIMEOUT, async || doctor(&cluster).contains(&finding)).await;

    assert_says(cluster.miraft("cluster reset-password --user nobody"), "no user");
    let said = cluster.miraft("cluster reset-password --user app").unwrap();
    assert_eq!(
        run(&mut second, &format!("AUTH app {}", said.split_whitespace().last().unwrap())).await,
        "OK"
    );
    cluster.miraft("cluster reset-password --password second").unwrap();
    assert_eq!(run(&mut second, "AUTH second").await, "OK");
    assert!(!text(&cluster.log(MemberId::proxy(1))).contains(NOT_IN_FORCE), "it was changed on purpose");
    let is_content = async || doctor(&cluster).contains("every proxy's configuration is in force\n");
    wait::until_true("the doctor is content", TIMEOUT, is_content).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs a build of the last release"]
async fn a_cluster_with_a_secret_is_upgraded_one_process_at_a_time() {
    let Some(programs) = Installation::of_last_release() else { return };
    let mut cluster =
        TestCluster::start_for_faults(|config| with_secret(programs.configure(separate(config)))).await;
    programs.upgrade();
    for (count, id) in (1..).zip(cluster.processes()) {
        cluster.terminate(id).await.unwrap();
        cluster.restart(id).unwrap();
        cluster.wait_ready(|_| ()).await.unwrap();
        assert_eq!(run(&mut cluster.connect().await, "INCR counter").await, count.to_string(), "{id}");
    }
    assert_says(cluster.miraft("status"), "requires the cluster's secret");
}
