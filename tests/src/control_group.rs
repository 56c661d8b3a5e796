//! Limits the resources of a process, as a container does.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

static CREATED: AtomicU32 = AtomicU32::new(0);

/// A control group with a limit, which is removed once its processes have ended. It is inside the group of this process,
/// whose limits thus still hold.
pub struct ControlGroup(PathBuf);

impl ControlGroup {
    /// Returns `None` if such a group is refused.
    pub fn with_memory(bytes: u64) -> Option<Self> {
        Self::new([("memory", "memory.limit_in_bytes"), ("", "memory.max")], bytes)
    }

    /// Creates a group that gets so many percent of a core. Returns `None` if that is refused.
    pub fn with_cpu(percent: u64) -> Option<Self> {
        const PERIOD_US: u64 = 100_000;
        Self::new([("cpu", "cpu.cfs_quota_us"), ("", "cpu.max")], PERIOD_US * percent / 100)
    }

    /// Creates a group with the controller and the file of either version.
    fn new(versions: [(&str, &str); 2], limit: u64) -> Option<Self> {
        let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
        versions.into_iter().find_map(|(controller, file)| {
            let own = memberships.lines().find_map(|line| {
                let (controllers, path) = line.split_once(':')?.1.split_once(":/")?;
                controllers.split(',').any(|name| name == controller).then_some(path)
            })?;
            let parent = Path::new("/sys/fs/cgroup").join(controller).join(own);
            let name = format!("miraft-test-{}-{}", std::process::id(), CREATED.fetch_add(1, Relaxed));
            let group = Self(parent.join(name));
            fs::create_dir(&group.0).ok()?;
            group.0.join(file).exists().then(|| fs::write(group.0.join(file), limit.to_string()).ok())??;
            Some(group)
        })
    }

    /// Returns a command that runs `inner` in this group.
    pub fn around(&self, inner: &Command) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", r#"echo $$ >"$0/cgroup.procs" && exec "$@""#]).arg(&self.0);
        command.arg(inner.get_program()).args(inner.get_args());
        command.envs(inner.get_envs().filter_map(|(name, value)| Some((name, value?))));
        command
    }
}

impl Drop for ControlGroup {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
