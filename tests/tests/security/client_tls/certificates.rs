//! Tests the forms of certificates that Redis takes, their renewal, and what happens when they expire.

use miraft_tests::miraft;
use test_kit::tool;

use super::*;

impl Certificates {
    fn openssl(&self, arguments: &str) {
        let output = tool("openssl").args(arguments.split(' ')).current_dir(&self.0).output().unwrap();
        assert!(output.status.success(), "{arguments}: {}", String::from_utf8_lossy(&output.stderr));
    }

    /// Makes a self-signed certificate, which OpenSSL marks as an authority.
    fn self_sign(&self, name: &str, subject: &str, more: &str) {
        let files = format!("-keyout {name}.key -out {name}.crt");
        self.openssl(&format!("req -x509 -newkey {CURVE} -nodes {files} -subj /CN={subject}{more}"));
    }

    /// Makes a certificate without extensions, to which OpenSSL before 3.2 gives version 1.
    fn issue_bare(&self, name: &str, key: &str, authority: &str, days: i32) {
        self.openssl(&format!(
            "req -newkey {key} -nodes -keyout {name}.key -out {name}.csr -subj /CN={name}"
        ));
        let signer = format!("-CA {authority}.crt -CAkey {authority}.key -days {days}");
        self.openssl(&format!("x509 -req -in {name}.csr {signer} -out {name}.crt"));
    }

    fn trust(&self, names: &[&str]) {
        let read = |name: &&str| fs::read_to_string(self.path(&format!("{name}.crt"))).unwrap();
        fs::write(self.path("ca.crt"), ["ca"].iter().chain(names).map(read).collect::<String>()).unwrap();
    }

    /// Asks with OpenSSL's client, which has the certificate `name`, which user it is. Returns all its output.
    fn who_is(&self, address: &str, name: &str, flags: &str) -> String {
        fs::write(self.path("request"), "ACL WHOAMI\r\nQUIT\r\n").unwrap();
        let words = format!("s_client -ign_eof -connect {address} -cert {name}.crt -key {name}.key {flags}");
        let mut command = tool("openssl");
        command
            .args(words.split(' '))
            .current_dir(&self.0)
            .stdin(fs::File::open(self.path("request")).unwrap());
        String::from_utf8_lossy(&command.output().unwrap().stdout).into_owned()
    }
}

const CURVE: &str = "ec -pkeyopt ec_paramgen_curve:P-256";
const BY_NAME: [(&str, &str); 2] = [("plain_listener_tls", "yes"), ("tls_auth_clients_user", "CN")];

/// Creates users, through the cluster listener, which has no TLS.
async fn create_users(cluster: &TestCluster, names: &[&str]) {
    let mut admin = Connection::open(&cluster.proxy_address(1, Listener::Cluster)).await.unwrap();
    for name in names {
        assert_eq!(run(&mut admin, &format!("ACL SETUSER {name} on +@all")).await, "OK");
    }
}

#[tokio::test]
async fn version_1_and_trusted_self_signed_certificates_are_taken_and_forgeries_are_not() {
    let certificates = Certificates::new();
    let operator = Subject { roles: vec![tls::Role::Admin], ..Subject::new("admin", now_s()) };
    certificates.issue("admin", &operator);
    for (name, subject, more) in [
        ("own", "own", ""),
        ("twin", "own", ""),
        ("serving", "serving", " -addext extendedKeyUsage=serverAuth"),
        ("limited", "limited", " -addext nameConstraints=permitted;DNS:example.com"),
    ] {
        certificates.self_sign(name, subject, more);
    }
    for (name, key, authority, days) in [
        ("server", "rsa:2048", "ca", 1),
        ("curve", CURVE, "ca", 1),
        ("ended", CURVE, "ca", -1),
        ("forged", CURVE, "twin", 1),
        ("beyond", CURVE, "limited", 1),
        ("grandchild", CURVE, "curve", 1),
    ] {
        certificates.issue_bare(name, key, authority, days);
    }
    certificates.trust(&["own", "serving", "limited"]);
    let cluster = certificates.start(1, &BY_NAME).await;
    create_users(&cluster, &["server", "curve", "own", "admin"]).await;

    assert_eq!(redis_cli(&cluster.plain(), &certificates.of("server"), "ACL WHOAMI"), "server");
    for version in ["-tls1_2", "-tls1_3"] {
        for (name, user) in [("server", "server"), ("curve", "curve"), ("own", "own"), ("admin", "default")] {
            let said = certificates.who_is(&cluster.plain(), name, version);
            assert!(said.contains(&format!("\r\n{user}\r\n+OK")), "{name} {version}: {said}");
        }
        for name in ["twin", "serving", "ended", "forged", "beyond", "grandchild"] {
            let said =
                certificates.who_is(&cluster.plain(), name, &format!("{version} -cert_chain curve.crt"));
            assert!(!said.contains("+OK"), "{name} {version}: {said}");
        }
    }
    for cause in ["unknown authority", "not for this use", "expired at"] {
        logged(&cluster, cause).await;
    }
}

#[tokio::test]
async fn no_session_outlives_the_check_of_its_certificate() {
    let certificates = Certificates::new();
    let cluster = certificates.start(1, &BY_NAME).await;
    for version in ["-tls1_2", "-tls1_3"] {
        let session = format!("session{version}");
        let first = certificates.who_is(&cluster.plain(), "alice", &format!("{version} -sess_out {session}"));
        assert!(first.contains("+OK"), "{first}");
        if Path::new(&certificates.path(&session)).exists() {
            let again =
                certificates.who_is(&cluster.plain(), "alice", &format!("{version} -sess_in {session}"));
            assert!(again.contains("+OK") && !again.contains("Reused"), "{again}");
        }
    }
}

async fn get(address: &str, path: &str) -> String {
    let (mut io, mut reply) = (Env::real().net.dial(address).await.unwrap(), String::new());
    io.write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes()).await.unwrap();
    io.read_to_string(&mut reply).await.unwrap();
    reply
}

#[tokio::test]
async fn every_role_shows_when_its_certificate_ends_and_is_not_ready_afterwards() {
    let cluster = TestCluster::start_separate(|config| config.with_tls().unwrap()).await;
    let dir = cluster.certificates().unwrap();
    for (role, tls_role) in
        [(Role::Meta, tls::Role::Meta), (Role::Storage, tls::Role::Storage), (Role::Proxy, tls::Role::Proxy)]
    {
        let (http, name) = (&cluster.addresses(role, Listener::Http)[0], tls_role.name());
        let series = |file: &str, kind: &str| {
            let file = dir.join(format!("{file}.crt"));
            format!(
                "miraft_certificate_expiry_timestamp_seconds{{file=\"{}\",kind=\"{kind}\"}}",
                file.display()
            )
        };
        let metrics = get(http, "/metrics").await;
        assert!(metrics.contains(&series("ca", "authority")), "{metrics}");
        assert_eq!(metrics.matches(&series(name, "certificate")).count(), 1, "{metrics}");
    }

    // A certificate that has ended before the proxy reads it is not taken, so each attempt lasts longer.
    let (http, authority) =
        (&cluster.addresses(Role::Proxy, Listener::Http)[0], Authority::open(dir).unwrap());
    let issue = |not_after_s| {
        let subject =
            Subject { roles: vec![tls::Role::Proxy], not_after_s, ..Subject::new("proxy", now_s()) };
        authority.issue("proxy", &subject).map(|_| not_after_s).unwrap()
    };
    let (mut life_s, mut end_s) = (1, 0);
    wait::until_true("the new end is shown", TIMEOUT, async || {
        let is_shown = get(http, "/metrics").await.contains(&format!("\"certificate\"}} {end_s}\n"));
        if !is_shown && now_s() > end_s {
            life_s *= 2;
            end_s = issue(now_s() + life_s);
        }
        is_shown
    })
    .await;
    let says = async |status: &str, text: &str| {
        let reply = get(http, "/readyz").await;
        reply.contains(status) && reply.contains(text)
    };
    wait::until_true("it is not ready", TIMEOUT, async || says(" 503 ", "proxy.crt expired at").await).await;
    issue(now_s() + YEAR_S);
    wait::until_true("it is ready", TIMEOUT, async || says(" 200 ", "ready").await).await;
}

#[test]
fn a_renewal_keeps_hosts_and_roles() {
    let certificates = Certificates(tempfile::tempdir().unwrap());
    let dir = certificates.0.path();
    let certs =
        |words: &str| miraft(["certs", "--dir", dir.to_str().unwrap()].into_iter().chain(words.split(' ')));
    assert!(certs("--renew").unwrap_err().contains("nothing can be renewed"));
    certs("--hosts db.example.com,10.0.0.1,fd00::1 --days 1").unwrap();
    certs("node --roles storage,meta --hosts node.example.com --days 1").unwrap();
    certs("proxy --roles proxy,admin --renew --days 1").unwrap();
    let holder = |name: &str| Authority::open(dir).unwrap().holder(name).unwrap().unwrap();
    let all = || ["server", "proxy", "node", "admin", "client"].map(holder);
    let before = all();
    assert_eq!(before[1].hosts, ["localhost", "127.0.0.1", "::1", "db.example.com", "10.0.0.1", "fd00::1"]);

    certs("--renew").unwrap();
    certs("node --renew").unwrap();
    for (before, after) in before.iter().zip(all()) {
        assert_eq!((&before.hosts, &before.roles), (&after.hosts, &after.roles));
        assert!(after.not_after_s > before.not_after_s + YEAR_S / 2, "{after:?}");
    }
    certs("--renew --hosts new.example.com").unwrap();
    assert_eq!(holder("server").hosts, [&before[0].hosts[..], &["new.example.com".to_owned()]].concat());
    assert_eq!(holder("client").hosts, before[4].hosts);

    let intact = fs::read(dir.join("meta.crt")).unwrap();
    fs::write(dir.join("server.crt"), "damaged").unwrap();
    assert!(certs("--renew").unwrap_err().contains("its hosts and roles are unknown"));
    assert_eq!(fs::read(dir.join("meta.crt")).unwrap(), intact);
}
