//! Delays the packets between the hosts of a [`Network`]. They pass through tunnel devices and this process, because not
//! every kernel has netem. The test's clients stay near all hosts.

use std::{
    fs::File,
    io::{self, Read as _, Write as _},
    os::fd::AsRawFd as _,
    sync::{Arc, mpsc},
    thread,
    time::{Duration, Instant},
};

use parking_lot::Mutex;

use crate::network::{Network, PREFIX, checked, command, run};

/// The round trip between two hosts. Dropping this value leaves the delay as it is.
pub struct Distance(Arc<Mutex<Duration>>);

impl Distance {
    pub fn between(network: &Network, one: u8, other: u8) -> io::Result<Self> {
        let (near, far, distance) =
            (tunnel(network, one, other)?, tunnel(network, other, one)?, Self(Arc::default()));
        distance.forward(near.try_clone()?, far.try_clone()?);
        distance.forward(far, near);
        Ok(distance)
    }

    pub fn set(&self, round_trip: Duration) {
        *self.0.lock() = round_trip;
    }

    #[allow(clippy::disallowed_methods, reason = "the sleep is the delay")]
    fn forward(&self, mut from: File, mut to: File) {
        let ((sender, packets), round_trip) = (mpsc::channel(), self.0.clone());
        thread::spawn(move || {
            let mut packet = [0; 2048];
            while let Ok(length) = from.read(&mut packet) {
                sender.send((Instant::now() + *round_trip.lock() / 2, packet[..length].to_vec())).unwrap();
            }
        });
        thread::spawn(move || {
            for (due, packet) in packets {
                thread::sleep(due.saturating_duration_since(Instant::now()));
                let _a_packet_may_be_lost = to.write(&packet);
            }
        });
    }
}

/// Returns the device through which `host` reaches `peer` from now on.
fn tunnel(network: &Network, host: u8, peer: u8) -> io::Result<File> {
    let (device, name) = (File::options().read(true).write(true).open("/dev/net/tun")?, format!("to{peer}"));
    let mut request = [0u8; size_of::<libc::ifreq>()];
    request[..name.len()].copy_from_slice(name.as_bytes());
    request[libc::IFNAMSIZ..][..2].copy_from_slice(&((libc::IFF_TUN | libc::IFF_NO_PI) as i16).to_ne_bytes());
    // SAFETY: the kernel reads and writes one `ifreq`, for which the buffer has room.
    #[allow(unsafe_code)]
    checked(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, request.as_mut_ptr()) })?;
    run(&mut command(&format!("ip link set {name} netns {}", network.path(host))))?;
    network.run_on(host, &format!("ip link set {name} up"))?;
    network.run_on(host, &format!("ip address add {PREFIX}{host} peer {PREFIX}{peer} dev {name}"))?;
    Ok(device)
}
