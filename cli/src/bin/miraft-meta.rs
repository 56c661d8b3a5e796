//! The program `miraft-meta`, which runs one meta node.

mod program;

fn main() {
    program::run(miraft_cli::meta_main)
}
