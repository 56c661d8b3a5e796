//! The `miraft` binary, which runs servers and administers clusters.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    daemon::build::set_commit(daemon::commit!());
    miraft_cli::main()
}
