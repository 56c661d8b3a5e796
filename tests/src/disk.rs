//! Mounts small file systems that can fill up, fail and lose power. That needs root; without it, the tests that
//! use them are skipped.

use std::{
    fs,
    os::fd::AsRawFd as _,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

use local_cluster::{Config, MemberId};

use crate::wait;

/// The request that stops a file system, and its flag for writing neither data nor the journal.
const FS_IOC_SHUTDOWN: libc::Ioctl = libc::_IOR::<u32>(b'X' as u32, 125);
const NO_LOG_FLUSH: u32 = 2;

/// A small file system that stays mounted until it is dropped.
pub struct Disk {
    pub place: PathBuf,
    /// The temporary directory that contains the mount point `place`.
    dir: tempfile::TempDir,
}

impl Disk {
    /// Mounts an in-memory file system. Returns `None` if mounting is not permitted.
    pub fn in_memory(bytes: u64) -> Option<Self> {
        let (disk, size) = (Self::unmounted(), format!("size={bytes}"));
        prepare(&["mount", "-t", "tmpfs", "-o", &size, "miraft-test", &disk.text()])?;
        Some(disk)
    }

    /// Mounts a file-backed file system that turns read-only at the first error, like a failing disk. Returns
    /// `None` if that is not possible on this machine.
    pub fn in_file(bytes: u64) -> Option<Self> {
        let disk = Self::unmounted();
        let image = disk.dir.path().join("image");
        fs::File::create(&image).unwrap().set_len(bytes).unwrap();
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
    pub fn resize(&self, bytes: u64) {
        prepare(&["mount", "-o", &format!("remount,size={bytes}"), &self.text()]).unwrap();
    }

    /// Shrinks an in-memory file system that is in use until only `bytes` are free.
    pub fn leave(&self, bytes: u64) {
        // The kernel refuses a size below what is used, which may have grown since it was measured.
        let shrink = || {
            let size = format!("remount,size={}", self.used_bytes() + bytes);
            Command::new("mount").args(["-o", &size, &self.text()]).output().unwrap().status.success()
        };
        assert!((0..100).any(|_| shrink()), "the file system cannot be shrunk");
    }

    pub fn used_bytes(&self) -> u64 {
        let output = Command::new("df").args(["-B1", "--output=used"]).arg(&self.place).output().unwrap();
        String::from_utf8(output.stdout).unwrap().lines().last().unwrap().trim().parse().unwrap()
    }

    /// Triggers a failure of a file-backed file system.
    pub fn fail(&self) {
        let device = Command::new("findmnt").args(["-no", "SOURCE"]).arg(&self.place).output().unwrap();
        let device = String::from_utf8(device.stdout).unwrap();
        let name = Path::new(device.trim()).file_name().unwrap();
        fs::write(Path::new("/sys/fs/ext4").join(name).join("trigger_fs_error"), "a test").unwrap();
    }

    /// Drops all that is not synced to a file-backed file system, as a power cut does, and mounts it again. The
    /// file system must not be in use.
    pub async fn cut_power(&self) {
        let root = fs::File::open(&self.place).unwrap();
        // SAFETY: the descriptor is open, and the call only reads the number that its argument points to.
        #[allow(unsafe_code)]
        let status = unsafe { libc::ioctl(root.as_raw_fd(), FS_IOC_SHUTDOWN, &NO_LOG_FLUSH) };
        assert_eq!(status, 0, "{}", std::io::Error::last_os_error());
        drop(root);
        self.repair().await;
    }

    /// Makes this file system the data directory of a member of a cluster that has yet to start.
    pub fn give_to(&self, member: MemberId, config: &Config) {
        fs::create_dir_all(&config.dir).unwrap();
        std::os::unix::fs::symlink(&self.place, config.dir.join(member.to_string())).unwrap();
    }

    /// Mounts a failed or stopped file-backed file system again. It must not be in use.
    pub async fn repair(&self) {
        // A child process that is starting has copies of our open files, which keep the file system busy. A container
        // that is starting has a copy of the mount, and a new mount then shares its failed state.
        let mount_anew = async || {
            let unmounted = Command::new("umount").arg(&self.place).output()?;
            anyhow::ensure!(unmounted.status.success(), "{unmounted:?}");
            self.mount_file().unwrap();
            Ok(tempfile::tempfile_in(&self.place)?)
        };
        wait::until("the file system works again", Duration::from_secs(60), mount_anew).await;
    }
}

/// Runs a command that needs privileges or special tools. Returns `None` if it fails.
fn prepare(command: &[&str]) -> Option<()> {
    let reason = match Command::new(command[0]).args(&command[1..]).output() {
        Ok(output) if output.status.success() => return Some(()),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
        Err(error) => error.to_string(),
    };
    test_kit::skip(format_args!("no small file system can be mounted here: {}: {reason}", command[0]));
    None
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Ignore errors, because the file system may not be mounted.
        let _ = Command::new("umount").arg("--lazy").arg(&self.place).output();
    }
}
