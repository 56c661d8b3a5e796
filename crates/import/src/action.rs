//! Decides which commands of an append-only file are executed, ignored or unsupported.

use commands::Spec;

/// The treatment that a command of an append-only file gets.
pub(crate) enum Action {
    Execute(&'static Spec),
    /// The command is a subcommand of FUNCTION.
    ChangeLibraries,
    /// The command changes no data.
    Ignore,
    Unsupported,
}

/// Decides how to treat a command; `argv` begins with its name.
pub(crate) fn action(argv: &[&[u8]]) -> Action {
    let Ok(spec) = commands::resolve(argv) else { return Action::Unsupported };
    match (spec.handler(), spec.full_name.split('|').next()) {
        // Only keys are taken from a file.
        _ if spec.is_search() => Action::Unsupported,
        (Some(_), _) => Action::Execute(spec),
        (_, Some("function")) => Action::ChangeLibraries,
        (_, Some("script" | "publish" | "spublish" | "ping")) => Action::Ignore,
        _ => Action::Unsupported,
    }
}
