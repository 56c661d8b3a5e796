//! The `miraft-storage` binary, which runs the storage node of this crate's library.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    daemon::build::set_commit(daemon::commit!());
    daemon::process::main::<storage_node::Options>()
}
