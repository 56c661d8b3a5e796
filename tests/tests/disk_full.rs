//! Tests full and failing disks, using file systems of a few megabytes.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use local_cluster::{Config, MemberId, Role};
use miraft_tests::{
    cluster::TestCluster,
    keys::Keys,
    resp::{Connection, Value},
    wait,
};

const DISK_BYTES: u64 = 160 << 20;
const RESERVE_BYTES: u64 = 48 << 20;
const VALUE_BYTES: usize = 256 << 10;
/// A number of writes that exceeds the capacity of a test disk.
const WRITES_MAX: usize = 2 * (DISK_BYTES as usize / VALUE_BYTES);
const TIMEOUT: Duration = Duration::from_secs(40);

/// A small file system that stays mounted until it is dropped.
struct Disk {
    place: PathBuf,
    /// The temporary directory that contains the mount point `place`.
    dir: tempfile::TempDir,
}

impl Disk {
    /// Mounts an in-memory file system. Returns `None` if mounting is not permitted.
    fn in_memory() -> Option<Self> {
        let (disk, size) = (Self::unmounted(), format!("size={DISK_BYTES}"));
        prepare(&["mount", "-t", "tmpfs", "-o", &size, "miraft-test", &disk.text()])?;
        Some(disk)
    }

    /// Mounts a file-backed file system that turns read-only at the first error, like a failing disk. Returns
    /// `None` if that is not possible on this machine.
    fn in_file() -> Option<Self> {
        let disk = Self::unmounted();
        let image = disk.dir.path().join("image");
        fs::File::create(&image).unwrap().set_len(DISK_BYTES).unwrap();
        prepare(&["mkfs.ext4", "-q", &image.display().to_string()])?;
        disk.mount_file()?;
        Some(disk)
    }

    fn unmounted() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let place = dir.path().join("disk");
        fs::create_dir(&place).unwrap();
        Self { place, dir }
    }

    fn mount_file(&self) -> Option<()> {
        let image = self.dir.path().join("image").display().to_string();
        prepare(&["mount", "-o", "loop,errors=remount-ro", &image, &self.text()])
    }

    fn text(&self) -> String {
        self.place.display().to_string()
    }

    /// Resizes an in-memory file system.
    fn resize(&self, bytes: u64) {
        prepare(&["mount", "-o", &format!("remount,size={bytes}"), &self.text()]).unwrap();
    }

    fn used_bytes(&self) -> u64 {
        let output = Command::new("df").args(["-B1", "--output=used"]).arg(&self.place).output().unwrap();
        String::from_utf8(output.stdout).unwrap().lines().last().unwrap().trim().parse().unwrap()
    }

    /// Triggers a failure of a file-backed file system.
    fn fail(&self) {
        let device = Command::new("findmnt").args(["-no", "SOURCE"]).arg(&self.place).output().unwrap();
        let device = String::from_utf8(device.stdout).unwrap();
        let name = Path::new(device.trim()).file_name().unwrap();
        fs::write(Path::new("/sys/fs/ext4").join(name).join("trigger_fs_error"), "a test").unwrap();
    }

    /// Remounts a failed file-backed file system, which must not be in use.
    fn repair(&self) {
        prepare(&["umount", &self.text()]).unwrap();
        self.mount_file().unwrap();
    }
}

/// Runs a command that needs privileges or special tools. Returns `None` if it fails.
fn prepare(command: &[&str]) -> Option<()> {
    let reason = match Command::new(command[0]).args(&command[1..]).output() {
        Ok(output) if output.status.success() => return Some(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    eprintln!("skipped: no small file system can be mounted here: {}: {reason}", command[0]);
    None
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Ignore errors, because the file system may not be mounted.
        let _ = Command::new("umount").arg("--lazy").arg(&self.place).output();
    }
}

/// Configures the storage nodes to use these disks, with file sizes small enough to fit.
fn on(disks: &[Disk], config: Config) -> Config {
    for (number, disk) in (1..).zip(disks) {
        let place = config.dir.join(MemberId::storage(number).to_string());
        fs::create_dir_all(&config.dir).unwrap();
        std::os::unix::fs::symlink(&disk.place, place).unwrap();
    }
    config
        .option(Role::Storage, "disk_reserve_bytes", RESERVE_BYTES)
        .option(Role::Storage, "log_segment_bytes", 4 << 20)
        .option(Role::Storage, "checkpoint_log_bytes", 8 << 20)
        .option(Role::Storage, "log_keep_entries", 10)
        .option(Role::Storage, "memtable_bytes", 4 << 20)
}

fn value(number: usize) -> Vec<u8> {
    let mut bytes = format!("{number:010}").into_bytes();
    // Use pseudo-random bytes, which do not compress.
    let mut state = number as u64 + 1;
    while bytes.len() < VALUE_BYTES {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        bytes.extend_from_slice(&state.to_be_bytes());
    }
    bytes
}

/// Writes keys numbered from `first` until a write is refused, and returns the number of acknowledged writes
/// and the error. Each command is `words` followed by a key and a value.
async fn fill(connection: &mut Connection, words: &[&str], first: usize) -> (usize, String) {
    for number in first..WRITES_MAX {
        let (key, value) = (format!("full:{number}"), value(number));
        let words = words.iter().map(|word| word.as_bytes());
        match connection.call(words.chain([key.as_bytes(), &value])).await.unwrap() {
            Value::Status(ok) if ok == "OK" => {}
            refused => return (number, refused.to_string()),
        }
    }
    panic!("{WRITES_MAX} writes fitted on a disk half that size");
}

async fn assert_readable(connection: &mut Connection, count: usize) {
    for number in 0..count {
        let reply = connection.call(["GET", &format!("full:{number}")]).await.unwrap();
        let is_same = reply.bytes() == Some(value(number).as_slice());
        let shown = reply.to_string();
        assert!(is_same, "full:{number}: {}", shown.get(..200).unwrap_or(&shown));
    }
}

/// A cluster whose disks are all full refuses writes but still serves reads.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn full_disks_refuse_writes_and_serve_reads() {
    let disks: Vec<Disk> = (0..3).map_while(|_| Disk::in_memory()).collect();
    if disks.len() < 3 {
        return;
    }
    let mut cluster = TestCluster::start_with(|config| on(&disks, config)).await;
    let mut connection = cluster.connect().await;
    let (acknowledged, error) = fill(&mut connection, &["SET"], 0).await;
    eprintln!("refused after {acknowledged} writes: {error}");
    assert_eq!(
        error,
        "-MISCONF The disk of the leader of this key's group is nearly full: writes that need room are refused"
    );
    assert!(acknowledged > 20, "{acknowledged} writes fitted");
    // Scripts can write as long as any space is left.
    let eval = ["EVAL", "return redis.call('SET', KEYS[1], ARGV[1])", "1"];
    let (acknowledged, error) = fill(&mut connection, &eval, acknowledged).await;
    assert!(error.starts_with("-MISCONF "), "{error}");

    assert_readable(&mut connection, acknowledged).await;
    for member in 1..=3 {
        assert!(cluster.pid(MemberId::storage(member)).is_some());
    }
    assert_eq!(cluster.take_dead(), Vec::new(), "nobody dies of a full disk");

    // Enlarge the disks, as an operator would.
    disks.iter().for_each(|disk| disk.resize(4 * DISK_BYTES));
    let address = cluster.plain();
    wait::until("writes are accepted again", Duration::from_secs(20), || async {
        let reply = Connection::open(&address).await?.run("SET full:after 1").await?;
        anyhow::ensure!(reply.to_string() == "OK", "{reply}");
        anyhow::Ok(())
    })
    .await;
    assert_readable(&mut connection, acknowledged).await;
    let members: Vec<MemberId> = (1..=3).map(MemberId::storage).collect();
    for &member in &members {
        cluster.kill(member).unwrap();
    }
    for member in members {
        cluster.restart(member).unwrap();
    }
    cluster.wait_ready(|_| ()).await.unwrap();
    assert_readable(&mut connection, acknowledged).await;
}

/// Writes keys, waits until a storage node other than `unfit` leads, and writes again.
async fn assert_led_by_others(cluster: &TestCluster, unfit: MemberId, keys: &mut Keys) {
    keys.write(&cluster.plain()).await;
    wait::until("a node with a good disk leads", TIMEOUT, async || {
        let leader = cluster.a_leader().await;
        anyhow::ensure!(leader != unfit, "{leader} still leads");
        anyhow::Ok(())
    })
    .await;
    for _ in 0..10 {
        keys.write(&cluster.plain()).await;
    }
    assert_ne!(cluster.a_leader().await, unfit);
    keys.assert_there(&cluster.plain()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_full_lets_another_lead() {
    let disks: Vec<Disk> = (0..3).map_while(|_| Disk::in_memory()).collect();
    if disks.len() < 3 {
        return;
    }
    let mut cluster = TestCluster::start_small(|config| on(&disks, config)).await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    let leader = cluster.a_leader().await;
    let disk = &disks[leader.number as usize - 1];
    disk.resize(disk.used_bytes() + (1 << 20));
    assert_led_by_others(&cluster, leader, &mut keys).await;
    assert_eq!(cluster.take_dead(), Vec::new(), "it only follows");
    disk.resize(DISK_BYTES);
    cluster.wait_replicated(TIMEOUT).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_is_read_only_lets_another_lead() {
    let disks: Vec<Disk> = (0..3).map_while(|_| Disk::in_file()).collect();
    if disks.len() < 3 {
        return;
    }
    let mut cluster = TestCluster::start_small(|config| on(&disks, config)).await;
    let mut keys = Keys::default();
    keys.write(&cluster.plain()).await;
    let leader = cluster.a_leader().await;
    let disk = &disks[leader.number as usize - 1];
    disk.fail();
    assert_led_by_others(&cluster, leader, &mut keys).await;
    // Restarting the node on the failed disk must not disturb the cluster either.
    if cluster.take_dead().is_empty() {
        cluster.kill(leader).unwrap();
    }
    cluster.restart(leader).unwrap();
    assert_led_by_others(&cluster, leader, &mut keys).await;
    if cluster.take_dead().is_empty() {
        cluster.kill(leader).unwrap();
    }
    disk.repair();
    cluster.restart(leader).unwrap();
    cluster.wait_replicated(TIMEOUT).await;
}
