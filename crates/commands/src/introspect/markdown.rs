//! Generates docs/commands.md from the command table.

use std::fmt::Write;

use super::syntax;
use crate::doc::{Deprecated, Group};
use crate::spec::{Kind, Spec};
use crate::table;

/// Returns the text of docs/commands.md.
pub fn markdown() -> String {
    let mut out = String::from(
        "# Commands\n\n\
         Generated from the command table (`crates/commands/src/table`); \
         `REGENERATE=1 ./run test quick -p commands docs::` writes it anew.\n\n\
         *Where*: `slot` = by the group that serves the keys' slot; `split` = by every group that \
         serves one of the keys, the answers merged; `all` = by every group in the listener's view; \
         `proxy` = by the proxy itself.\n",
    );
    for &group in Group::ALL {
        section(&mut out, group);
    }
    out
}

fn section(out: &mut String, group: Group) {
    let title = group.name();
    write!(out, "\n## {}{}\n\n", title[..1].to_ascii_uppercase(), &title[1..])
        .expect("writing to a String cannot fail");
    out.push_str("| Command | What it does | Where | Since | Complexity | Flags | Categories |\n");
    out.push_str("|---|---|---|---|---|---|---|\n");
    let executable = |spec: &&Spec| !spec.internal && !matches!(spec.kind, Kind::Container);
    for spec in table::all().filter(executable).filter(|spec| spec.doc.group == group) {
        out.push_str(&row(spec));
    }
}

fn row(spec: &Spec) -> String {
    let doc = &spec.doc;
    let replaced = doc.deprecated.as_ref();
    // Redis puts `!` before a word to keep its own site from linking it; remove that marker.
    let instead = |d: &Deprecated| d.replaced_by.replace("`!", "`");
    let note =
        replaced.map(|d| format!(" *Deprecated since {}: {}.*", d.since, instead(d))).unwrap_or_default();
    let categories: Vec<_> = spec.categories().names().map(|name| format!("@{name}")).collect();
    let flags: Vec<_> = spec.flags.names().collect();
    format!(
        "| `{}` | {}{} | {} | {} | {} | {} | {} |\n",
        syntax(spec).replace('|', "\\|"),
        doc.summary,
        note,
        place(spec),
        doc.since,
        doc.complexity,
        flags.join(" "),
        categories.join(" "),
    )
}

fn place(spec: &Spec) -> &'static str {
    match spec.kind {
        _ if spec.split.is_some() => "split",
        Kind::Read(_) | Kind::Write(_) | Kind::Group { .. } => "slot",
        Kind::Broadcast { .. } => "all",
        Kind::Local | Kind::Container => "proxy",
    }
}
