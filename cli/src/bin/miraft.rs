//! The program `miraft`, which runs servers and administers clusters.

mod program;

fn main() {
    program::run(miraft_cli::main)
}
