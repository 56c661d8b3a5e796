//! The `miraft-proxy` binary: runs the library's server with jemalloc as the allocator.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    daemon::build::set_commit(daemon::commit!());
    daemon::process::main::<proxy::Options>()
}
