//! Limits the memory of a process, as a container does.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
    sync::atomic::{AtomicU32, Ordering::Relaxed},
};

static CREATED: AtomicU32 = AtomicU32::new(0);

/// A control group with a memory limit, which is removed once its processes have ended.
pub struct MemoryLimit(PathBuf);

impl MemoryLimit {
    /// Creates it inside the group of this process, whose limits thus still hold. Returns `None` if that is refused.
    pub fn new(bytes: u64) -> Option<Self> {
        let memberships = fs::read_to_string("/proc/self/cgroup").ok()?;
        [("memory", "memory.limit_in_bytes"), ("", "memory.max")].into_iter().find_map(
            |(controller, file)| {
                let (_, own) =
                    memberships.lines().find_map(|line| line.split_once(&format!(":{controller}:/")))?;
                let parent = Path::new("/sys/fs/cgroup").join(controller).join(own);
                let group = Self(parent.join(format!(
                    "miraft-test-{}-{}",
                    std::process::id(),
                    CREATED.fetch_add(1, Relaxed)
                )));
                fs::create_dir(&group.0).ok()?;
                group
                    .0
                    .join(file)
                    .exists()
                    .then(|| fs::write(group.0.join(file), bytes.to_string()).ok())??;
                Some(group)
            },
        )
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

impl Drop for MemoryLimit {
    fn drop(&mut self) {
        let _ = fs::remove_dir(&self.0);
    }
}
