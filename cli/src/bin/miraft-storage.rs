//! The program `miraft-storage`, which runs one storage node.

mod program;

fn main() {
    program::run(miraft_cli::storage_main)
}
