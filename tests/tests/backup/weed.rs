//! Runs SeaweedFS, a real S3 server, on the loopback address, with dummy credentials and without telemetry.

use std::{
    ffi::OsStr,
    fs::{self, File},
    path::PathBuf,
    process::{Child, Command, Stdio},
    time::Duration,
};

use miraft_tests::{free_port, hosts::text};
use tempfile::TempDir;
use test_kit::tool;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    time::{sleep, timeout},
};

use crate::{
    gateway::Gateway,
    s3::BUCKET,
    support::{CREDENTIALS, TIMEOUT},
};

/// The parts of the server. Each has a port for HTTP and one for gRPC.
const PARTS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// A server with one bucket, which is killed when this is dropped.
pub struct Weed {
    child: Child,
    dir: TempDir,
    grpc_ports: [u16; 4],
    /// The addresses of the filer and of the S3 part.
    filer: String,
    s3: String,
    /// The way to the server's HTTP port.
    pub gateway: Gateway,
    /// The address of the server's HTTPS port.
    pub tls_address: String,
}

impl Weed {
    /// Starts the program that `MIRAFT_WEED` names. Reports a skip and returns `None` if it names none.
    pub async fn start() -> Option<Self> {
        let mut server = Self::spawn(test_kit::named_program("MIRAFT_WEED")?.as_ref()).await;
        let is_ready = timeout(TIMEOUT, server.becomes_ready()).await == Ok(true);
        assert!(is_ready, "SeaweedFS does not start: {}", text(&server.dir.path().join("log")));
        Some(server)
    }

    async fn spawn(program: &OsStr) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=s3 -keyout key -out \
                       certificate -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
        let made = tool("openssl").args(request.split(' ')).current_dir(&dir).output().unwrap();
        assert!(made.status.success(), "{made:?}");

        // The server cannot choose its ports itself.
        let [tls, ports @ ..] = [(); 9].map(|()| free_port());
        let [http_ports, grpc_ports] =
            [0, 4].map(|first| std::array::from_fn::<_, 4, _>(|at| ports[first + at]));
        let flags = "server -dir=. -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false -master.raftHashicorp \
                     -master.volumeSizeLimitMB=1024 -volume.max=32 -filer.localSocket=filer.sock -s3 \
                     -s3.localSocket=s3.sock -s3.port.iceberg=0 -s3.key.file=key -s3.cert.file=certificate";
        let mut command = Command::new(program);
        command.args(flags.split(' ')).arg(format!("-s3.port.https={tls}"));
        for ((part, http), grpc) in PARTS.iter().zip(http_ports).zip(grpc_ports) {
            command.args([format!("-{part}.port={http}"), format!("-{part}.port.grpc={grpc}")]);
        }
        let log = File::create(dir.path().join("log")).unwrap();
        command.env_clear().envs(CREDENTIALS).env("HOME", dir.path()).current_dir(&dir);
        command.stdin(Stdio::null()).stdout(log.try_clone().unwrap()).stderr(log);
        let [.., filer, s3] = http_ports.map(|port| format!("127.0.0.1:{port}"));
        let (gateway, tls_address) = (Gateway::start(&s3).await, format!("127.0.0.1:{tls}"));
        Self { child: command.spawn().unwrap(), dir, grpc_ports, filer, s3, gateway, tls_address }
    }

    /// Waits until the server has its bucket and accepts connections. Returns false if it ends first.
    async fn becomes_ready(&mut self) -> bool {
        while self.child.try_wait().unwrap().is_none() {
            if create_bucket(&self.filer).await.unwrap_or(false) && TcpStream::connect(&self.s3).await.is_ok()
            {
                return true;
            }
            sleep(Duration::from_millis(50)).await;
        }
        false
    }

    /// Returns the file with the certificate of the HTTPS port, which is its own authority.
    pub fn certificate(&self) -> PathBuf {
        self.dir.path().join("certificate")
    }
}

/// Creates the bucket as a folder, and returns true if it exists now.
async fn create_bucket(filer: &str) -> std::io::Result<bool> {
    let (mut stream, mut reply) = (TcpStream::connect(filer).await?, String::new());
    stream
        .write_all(format!("POST /buckets/{BUCKET}/ HTTP/1.0\r\nContent-Length: 0\r\n\r\n").as_bytes())
        .await?;
    stream.read_to_string(&mut reply).await?;
    Ok(reply.contains(" 201 ") || reply.contains("already exists"))
}

impl Drop for Weed {
    fn drop(&mut self) {
        let _has_ended_already = self.child.kill().and_then(|()| self.child.wait());
        for (part, port) in PARTS.iter().zip(self.grpc_ports) {
            let _was_never_made = fs::remove_file(format!("/tmp/seaweedfs-{part}-grpc-{port}.sock"));
        }
    }
}
