//! Asks the operator before something is destroyed.

use std::io::{IsTerminal as _, Write as _};

use anyhow::bail;

/// Returns true if the operator agrees to what the command has just printed, or has given `--yes`.
pub(crate) fn confirmed(yes: bool) -> anyhow::Result<bool> {
    if yes {
        return Ok(true);
    }
    if !std::io::stdin().is_terminal() {
        bail!("cannot ask for confirmation without a terminal: add --yes to proceed");
    }
    eprint!("Proceed? [y/N] ");
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    Ok(matches!(answer.trim().to_lowercase().as_str(), "y" | "yes"))
}
