//! Clients with the settings of `docs/connect.md` write while servers are killed and stopped. The longest pause of each
//! is printed, not asserted.

use std::{
    fs,
    process::Stdio,
    sync::Arc,
    time::{Duration, Instant},
};

use miraft_tests::{
    cluster::metrics::http_get,
    hosts::{Hosts, text},
    wait,
};
use parking_lot::Mutex;
use redis::AsyncCommands as _;
use tokio::{
    io::{AsyncBufReadExt as _, BufReader},
    process::{Child, Command},
    time::sleep,
};

use super::{
    example, page, program,
    sentinel::{HOSTS, named_master, sentinel, sentinel_urls, wait_until_back},
};

/// This is shorter than the time for which an address in MOVING would mislead a client.
const RECOVERY_MAX: Duration = Duration::from_secs(45);
const BALANCER: u8 = 9;

/// The heading of each example, its last statement, and the endless writes that replace that.
const EXAMPLES: [(&str, &str, &str); 5] = [
    (
        "Python",
        r#"print(retried(client.get, "greeting").decode())"#,
        "import time\nwhile True: print(retried(client.set, 'a', 1), flush=True); time.sleep(0.01)",
    ),
    (
        "Node",
        "process.exit(0);",
        "for (;;) { console.log(await withRedis((it) => it.set('a', '1'))); await new Promise((go) => setTimeout(go, 10)); }",
    ),
    ("Ruby", r#"puts client.get("greeting")"#, "loop { p client.set('a', 1); $stdout.flush; sleep 0.01 }"),
    (
        "PHP",
        r#"echo $client->get("greeting"), "\n";"#,
        "for (;; usleep(10000)) try { if ($client->set('a', 1)) echo PHP_EOL; } catch (RedisException) { $client = connect(); }",
    ),
    (
        "Go",
        r#"fmt.Println(client.Get(ctx, "greeting").Val())"#,
        r#"for { retried(func() error { return client.Set(ctx, "a", 1, 0).Err() }); fmt.Println(); time.Sleep(1e7) }"#,
    ),
];

/// The language and the program of each plain client in `tests/clients/balanced`.
const BALANCED: [(&str, &str); 6] = [
    ("python", "redis_py.py"),
    ("python", "valkey_glide.py"),
    ("node", "node_redis.js"),
    ("ruby", "redis_rb.rb"),
    ("php", "php_redis.php"),
    ("go", "go_redis.go"),
];

/// A client, and the times of its acknowledged writes.
#[derive(Clone)]
struct Writer {
    name: String,
    times: Arc<Mutex<Vec<Instant>>>,
}

struct Scene {
    hosts: Hosts,
    writers: Vec<Writer>,
    children: Vec<Child>,
}

impl Scene {
    /// Starts three servers behind HAProxy, which prefers the first that is ready.
    async fn start() -> Self {
        let mut haproxy = test_kit::tool("haproxy");
        let mut scene = Self { hosts: Hosts::new(3), writers: Vec::new(), children: Vec::new() };
        HOSTS.into_iter().for_each(|host| scene.boot(host));
        for host in HOSTS {
            scene.wait_until_ready(host).await;
        }
        let file = page::example("HAProxy", &scene.hosts);
        let bound = format!("balance first\nbind {}:6379", scene.hosts.address(BALANCER));
        fs::write(&file, text(&file).replace("bind :6380", &bound)).unwrap();
        haproxy.args(["-n", "500", "-f"]).arg(file);
        scene.hosts.spawn(BALANCER, haproxy);
        let address = format!("{}:6379", scene.hosts.address(BALANCER));
        wait::until("HAProxy listens", RECOVERY_MAX, async || tokio::net::TcpStream::connect(&address).await)
            .await;
        scene
    }

    fn boot(&mut self, host: u8) {
        let mut server = self.hosts.server(host);
        server.args(["--http-listen", &format!("{}:8080", self.hosts.address(host))]);
        server.env("MIRAFT_PROXY_SENTINEL_LISTEN", sentinel(&self.hosts, host));
        self.hosts.spawn(host, server);
    }

    async fn wait_until_ready(&self, host: u8) {
        wait_until_back(&self.hosts, host).await;
        let address = format!("{}:8080", self.hosts.address(host));
        for path in ["/readyz/meta", "/readyz/storage"] {
            wait::until(path, RECOVERY_MAX, async || http_get(&address, path).await).await;
        }
    }

    fn add_writer(&mut self, name: &str) -> Writer {
        let writer = Writer { name: name.to_owned(), times: Arc::default() };
        self.writers.push(writer.clone());
        writer
    }

    /// Runs a program that prints a line for each write. Its argument is the host of the balancer.
    fn run(&mut self, name: &str, language: &str, code: &str) {
        let file =
            self.hosts.dir().join(format!("writer{}.{}", self.writers.len(), language.replace("node", "js")));
        fs::write(&file, code).unwrap();
        let mut command = if language == "go" {
            let Some(go) = test_kit::named_program("MIRAFT_GO") else { return };
            let mut build = std::process::Command::new(&go);
            build
                .env("GO111MODULE", "off")
                .env("CGO_ENABLED", "0")
                .env("GOPATH", go.with_file_name("../gocode"));
            assert!(build.arg("build").arg(&file).current_dir(self.hosts.dir()).status().unwrap().success());
            Command::new(file.with_extension(""))
        } else {
            let mut command = program::command(language);
            command.arg(file);
            command
        };
        let mut child = command
            .arg(self.hosts.address(BALANCER))
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .unwrap();
        let (mut lines, writer) =
            (BufReader::new(child.stdout.take().unwrap()).lines(), self.add_writer(name));
        self.children.push(child);
        tokio::spawn(async move {
            while let Ok(Some(_)) = lines.next_line().await {
                writer.times.lock().push(Instant::now());
            }
        });
    }

    fn run_balanced(&mut self, clients: &[(&str, &str)]) {
        for (language, file) in clients {
            self.run(&format!("{file} through HAProxy"), language, &text(&program::path("balanced", file)));
        }
    }

    fn run_rust<F>(&mut self, name: &str, connect: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = redis::RedisResult<redis::aio::MultiplexedConnection>> + Send,
    {
        let writer = self.add_writer(name);
        tokio::spawn(async move {
            loop {
                let Ok(mut connection) = connect().await else { continue };
                while let Ok(()) = connection.set("a", 1).await {
                    writer.times.lock().push(Instant::now());
                    sleep(Duration::from_millis(10)).await;
                }
            }
        });
    }

    async fn wait_for_writes(&self) {
        let since = Instant::now();
        for Writer { name, times } in &self.writers {
            let has_written = async || times.lock().iter().rev().nth(150).is_some_and(|time| *time > since);
            wait::until_true(&format!("{name} writes"), RECOVERY_MAX, has_written).await;
        }
    }

    /// Sends a signal to a server, and starts it again once all clients write. Returns the longest pause of each.
    async fn interrupt(&mut self, host: u8, signal: &str) -> Vec<Duration> {
        self.wait_for_writes().await;
        let since = Instant::now();
        self.hosts.signal(host, signal);
        self.hosts.ended(host).await;
        self.wait_for_writes().await;
        self.boot(host);
        self.wait_until_ready(host).await;
        let longest = |writer: &Writer| {
            writer
                .times
                .lock()
                .windows(2)
                .filter(|pair| pair[1] > since)
                .map(|pair| pair[1] - pair[0])
                .max()
                .unwrap()
        };
        self.writers.iter().map(longest).collect()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn plain_clients_outlive_a_restart_behind_a_load_balancer() {
    let mut scene = Scene::start().await;
    scene.run_balanced(&BALANCED[..2]);
    eprintln!("{:?}", scene.interrupt(1, "TERM").await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "a measurement, for an idle machine; it also needs Go"]
async fn pauses_of_all_clients() {
    let mut scene = Scene::start().await;
    for (heading, last, writes) in EXAMPLES {
        let code = text(&page::example(heading, &scene.hosts));
        assert!(code.contains(last), "{heading}");
        scene.run(heading, &heading.to_lowercase(), &code.replace(last, writes));
    }
    let (urls, url) = (sentinel_urls(&scene.hosts), format!("redis://{}", scene.hosts.address(BALANCER)));
    scene.run_rust("Rust", move || example::connect(urls.clone()));
    scene.run_balanced(&BALANCED);
    scene.run_rust("redis-rs through HAProxy", move || {
        let client = redis::Client::open(url.as_str()).unwrap();
        async move { client.get_multiplexed_async_connection().await }
    });
    let mut columns = Vec::new();
    for signal in ["KILL", "TERM"] {
        // The balancer's clients change between these two, and the victim is the leader too.
        for host in [1, 2, 1, 2] {
            let (meta, address) = (scene.hosts.meta(3), scene.hosts.address(host));
            miraft_tests::miraft(["cluster", "leaders", "--to", &address, "--meta", &meta]).unwrap();
            wait::until_true("it is the master", RECOVERY_MAX, async || {
                named_master(&scene.hosts, None).await == host
            })
            .await;
            columns.push(scene.interrupt(host, signal).await);
        }
    }
    println!("| client | seconds after `kill -9` | after SIGTERM |\n|---|---|---|");
    for (at, writer) in scene.writers.iter().enumerate() {
        let cells = columns.chunks(4).map(|faults| {
            let pauses = || faults.iter().map(|column| column[at]);
            let (shortest, longest) = (pauses().min().unwrap(), pauses().max().unwrap());
            format!("{:.2} to {:.2}", shortest.as_secs_f64(), longest.as_secs_f64())
        });
        println!("| {} | {} |", writer.name, cells.collect::<Vec<_>>().join(" | "));
    }
}
