//! System calls for child processes that the standard library lacks.

use std::{io, os::unix::process::CommandExt as _, process::Command};

use rustix::{
    io::Errno,
    process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal},
};

/// Sends `signal` to a child that was not reaped yet.
pub(crate) fn send(pid: u32, signal: Signal) -> io::Result<()> {
    let pid = i32::try_from(pid).ok().and_then(Pid::from_raw);
    Ok(kill_process(pid.ok_or(io::ErrorKind::InvalidInput)?, signal)?)
}

/// Makes the kernel kill the child when the *thread* that spawns it ends.
#[allow(unsafe_code)]
pub(crate) fn die_with_spawner(command: &mut Command) {
    let parent = rustix::process::getpid();
    let prepare = move || -> io::Result<()> {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // If the parent died before the call above, the signal will never come, so fail instead.
        if getppid() == Some(parent) { Ok(()) } else { Err(Errno::SRCH.into()) }
    };
    // SAFETY: `prepare` only makes two system calls, which may be made between fork and exec, and allocates
    // nothing.
    unsafe { command.pre_exec(prepare) };
}
