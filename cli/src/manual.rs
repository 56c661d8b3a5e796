//! Generates manual pages and shell completions from the command line definition.

use std::{
    fs::{self, File},
    path::Path,
};

use anyhow::Context as _;
use clap::Command;
use clap_complete::{Shell, generate};

/// The subcommands that also exist as separate programs: `miraft meta` is `miraft-meta`.
const PROGRAMS: [&str; 3] = ["meta", "storage", "proxy"];

/// Writes the manual pages and completions into `dir`, in the layout that Debian uses below `/usr/share`.
pub fn write(command: Command, dir: &Path) -> anyhow::Result<()> {
    let name = command.get_name().to_owned();
    for program in PROGRAMS {
        let subcommand =
            command.find_subcommand(program).with_context(|| format!("no subcommand `{program}`"))?;
        complete(subcommand.clone(), &format!("{name}-{program}"), dir)?;
    }
    complete(command.clone(), &name, dir)?;

    let pages = dir.join("man/man1");
    fs::create_dir_all(&pages)?;
    clap_mangen::generate_to(command, pages)?;
    Ok(())
}

fn complete(mut command: Command, program: &str, dir: &Path) -> anyhow::Result<()> {
    for (shell, file) in [
        (Shell::Bash, format!("bash-completion/completions/{program}")),
        (Shell::Zsh, format!("zsh/vendor-completions/_{program}")),
        (Shell::Fish, format!("fish/vendor_completions.d/{program}.fish")),
    ] {
        let file = dir.join(file);
        file.parent().map_or(Ok(()), fs::create_dir_all)?;
        generate(shell, &mut command, program, &mut File::create(file)?);
    }
    Ok(())
}
