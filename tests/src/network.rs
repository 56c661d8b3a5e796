//! A private network whose hosts are network namespaces, and whose links can drop packets. That needs root, `ip`
//! and `nft`; without them, the tests that use it are skipped.
//!
//! The namespaces have no names and no link to the machine's own network, so tests cannot disturb each other
//! and leave nothing behind.

use std::{
    fs::File,
    io,
    os::{fd::AsRawFd as _, unix::process::CommandExt as _},
    process::Command,
};

/// The addresses of the hosts: this prefix and their number.
pub const PREFIX: &str = "10.0.0.";
/// The address of the test's own clients.
pub const CLIENTS: &str = "10.0.0.254";

/// The hosts of one test, numbered from 1, on one bridge.
pub struct Network {
    namespaces: Vec<File>,
}

impl Network {
    /// Creates the hosts, and moves the calling thread into the namespace of the bridge for good. Only this
    /// thread and what it starts reach the hosts, so the test needs a single-threaded runtime. Returns `None` if
    /// that is not possible on this machine.
    pub fn new(hosts: u8) -> Option<Self> {
        let explain = |error: &io::Error| {
            test_kit::skip(format_args!("no network namespaces can be made here: {error}"))
        };
        Self::create(hosts).inspect_err(explain).ok()
    }

    fn create(hosts: u8) -> io::Result<Self> {
        let namespaces = (0..hosts).map(|_| enter_new_namespace()).collect::<io::Result<_>>()?;
        let network = Self { namespaces };
        enter_new_namespace()?;
        run(&mut command("ip link set lo up"))?;
        run(&mut command("ip link add switch up type bridge"))?;
        run(&mut command(&format!("ip address add {CLIENTS}/24 dev switch")))?;
        for host in 1..=hosts {
            let path = network.path(host);
            run(&mut command(&format!("ip link add host{host} type veth peer name eth0 netns {path}")))?;
            run(&mut command(&format!("ip link set host{host} master switch up")))?;
            network.run_on(host, &format!("ip address add {PREFIX}{host}/24 dev eth0"))?;
            network.run_on(host, "ip link set eth0 up")?;
            network.run_on(host, "ip link set lo up")?;
            network.run_on(host, "nft add table ip faults")?;
        }
        Ok(network)
    }

    /// Returns a path of the namespace of `host`.
    pub(crate) fn path(&self, host: u8) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.namespaces[usize::from(host) - 1].as_raw_fd())
    }

    /// Makes `command` run on `host`, and die with the calling thread.
    pub fn place(&self, host: u8, command: &mut Command) {
        let namespace = self.namespaces[usize::from(host) - 1].as_raw_fd();
        // SAFETY: the closure only makes two system calls that take numbers, which is allowed after a fork.
        #[allow(unsafe_code)]
        unsafe {
            command.pre_exec(move || {
                checked(libc::setns(namespace, libc::CLONE_NEWNET))?;
                checked(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL))
            });
        }
    }

    /// Silently drops the packets between `host` and other hosts that match `incoming` or `outgoing`. Each is a
    /// list of conditions in the syntax of nftables, of which the empty one matches everything. The test's
    /// clients still reach the host.
    pub fn drop_packets(&self, host: u8, incoming: &[&str], outgoing: &[&str]) {
        let mut script = "nft".to_owned();
        for (hook, others, conditions) in [
            ("input", format!("iif eth0 ip saddr != {CLIENTS}"), incoming),
            ("output", format!("oif eth0 ip daddr != {CLIENTS}"), outgoing),
        ] {
            script += &format!(" add chain ip faults {hook} {{ type filter hook {hook} priority 0 ; }} ;");
            for condition in conditions {
                script += &format!(" add rule ip faults {hook} {others} {condition} drop ;");
            }
        }
        self.run_on(host, &script).unwrap();
    }

    /// Drops all packets between `host` and the other hosts.
    pub fn isolate(&self, host: u8) {
        self.drop_packets(host, &[""], &[""]);
    }

    /// Lets all packets of `host` pass again.
    pub fn repair(&self, host: u8) {
        self.run_on(host, "nft flush table ip faults").unwrap();
    }

    pub(crate) fn run_on(&self, host: u8, words: &str) -> io::Result<()> {
        let mut command = command(words);
        self.place(host, &mut command);
        run(&mut command)
    }
}

/// Moves the calling thread into a new network namespace, which lives as long as the returned file.
fn enter_new_namespace() -> io::Result<File> {
    // SAFETY: the call takes a number and touches no memory of this process.
    #[allow(unsafe_code)]
    checked(unsafe { libc::unshare(libc::CLONE_NEWNET) })?;
    File::open("/proc/thread-self/ns/net")
}

pub(crate) fn checked(status: libc::c_int) -> io::Result<()> {
    if status == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

pub(crate) fn command(words: &str) -> Command {
    let mut words = words.split_whitespace();
    let mut command = Command::new(words.next().unwrap());
    command.args(words);
    command
}

pub(crate) fn run(command: &mut Command) -> io::Result<()> {
    let reason = match command.output() {
        Ok(output) if output.status.success() => return Ok(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    Err(io::Error::other(format!("{command:?}: {reason}")))
}
