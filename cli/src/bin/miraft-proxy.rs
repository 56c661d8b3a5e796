//! The program `miraft-proxy`, which runs one proxy.

mod program;

fn main() {
    program::run(miraft_cli::proxy_main)
}
