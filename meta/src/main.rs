//! The `miraft-meta` binary, which runs one node of the meta group.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    daemon::build::set_commit(daemon::commit!());
    daemon::process::main::<meta::Options>()
}
