//! `miraft clients`: lists, kills and pauses the clients of all servers. A server that does not answer is named, and makes the
//! command fail.

use std::collections::BTreeMap;

use admin::names;
use anyhow::{anyhow, bail};
use clap::{ArgGroup, Subcommand};
use resp::{Protocol, Reply};
use serde_json::json;

use crate::{
    Outcome,
    backup::time::parse_span,
    cluster,
    table::{Cell, Table},
    target::Target,
};

/// The fields of CLIENT LIST that the table shows, with their headings.
const COLUMNS: [(&str, &str); 8] = [
    ("server", "SERVER"),
    ("id", "ID"),
    ("addr", "ADDRESS"),
    ("user", "USER"),
    ("name", "NAME"),
    ("age", "AGE S"),
    ("idle", "IDLE S"),
    ("cmd", "LAST COMMAND"),
];

#[derive(Debug, clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    list: Selection,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the clients of all servers. This is the default.
    List(Selection),
    /// Close the connections that meet all given conditions. Change a leaked password first, or its client comes back.
    #[command(group = ArgGroup::new("conditions").args(["user", "ip", "addr", "id", "name"]).multiple(true).required(true))]
    Kill(Selection),
    /// Hold back the commands of all clients for a while.
    Pause {
        /// Length of the pause, such as 30s or 5m.
        #[arg(value_parser = parse_span)]
        time: u64,
        /// Hold back only writes.
        #[arg(long)]
        writes: bool,
        #[command(flatten)]
        target: Target,
    },
    /// End a pause.
    Unpause(Target),
}

#[derive(Debug, clap::Args)]
struct Selection {
    /// Take only the clients that are logged in as this user.
    #[arg(long)]
    user: Option<String>,
    /// Take only the clients from this IP address.
    #[arg(long)]
    ip: Option<std::net::IpAddr>,
    /// Take only the client at this address and port.
    #[arg(long)]
    addr: Option<std::net::SocketAddr>,
    /// Take only the client with this id.
    #[arg(long)]
    id: Option<u64>,
    /// Take only the clients that have given themselves this name.
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    target: Target,
}

impl Selection {
    fn words(&self, subcommand: &str) -> Vec<String> {
        let conditions = [
            ("USER", self.user.clone()),
            ("IP", self.ip.map(|ip| ip.to_string())),
            ("ADDR", self.addr.map(|addr| addr.to_string())),
            ("ID", self.id.map(|id| id.to_string())),
            ("NAME", self.name.clone()),
        ];
        let given = conditions.into_iter().filter_map(|(name, value)| Some([name.to_owned(), value?]));
        [subcommand.to_owned()].into_iter().chain(given.flatten()).collect()
    }
}

pub(crate) async fn run(args: &Args) -> anyhow::Result<Outcome> {
    let (target, words) = match &args.command {
        None => (&args.list.target, args.list.words("LIST")),
        Some(Command::List(selection)) => (&selection.target, selection.words("LIST")),
        Some(Command::Kill(selection)) => (&selection.target, selection.words("KILL")),
        Some(Command::Pause { time, writes, target }) => {
            let mode = if *writes { "WRITE" } else { "ALL" };
            (target, vec!["PAUSE".to_owned(), (time * 1000).to_string(), mode.to_owned()])
        }
        Some(Command::Unpause(target)) => (target, vec!["UNPAUSE".to_owned()]),
    };
    let (replies, silent) = ask(target, words).await?;
    let servers = names::count(replies.len(), "server");
    match &args.command {
        None | Some(Command::List(_)) => {
            let clients =
                Vec::from_iter(replies.iter().flat_map(|(server, reply)| clients_in(server, reply)));
            cluster::print(target, &json!({ "clients": clients, "unanswered": silent }), || table(&clients))?;
        }
        Some(Command::Kill(_)) => {
            let killed: i64 =
                replies.values().map(|it| if let Reply::Int(count) = it { *count } else { 0 }).sum();
            let text = || format!("closed {} on {servers}\n", names::count(killed as usize, "connection"));
            cluster::print(target, &json!({ "killed": killed, "unanswered": silent }), text)?;
        }
        Some(command) => {
            let done = if matches!(command, Command::Pause { .. }) { "paused" } else { "resumed" };
            let report = json!({ "servers": Vec::from_iter(replies.keys()), "unanswered": silent });
            cluster::print(target, &report, || format!("{done} the clients of {servers}\n"))?;
        }
    }
    if silent.is_empty() {
        return Ok(Outcome::Fine);
    }
    eprintln!("{} did not answer, and may have further clients: run `miraft doctor`", names::list(silent));
    Ok(Outcome::Findings)
}

/// Sends a subcommand of CLIENT to all proxies. Returns their replies by their addresses, and the addresses of the silent ones.
async fn ask(target: &Target, words: Vec<String>) -> anyhow::Result<(BTreeMap<String, Reply>, Vec<String>)> {
    let words = ["CLIENT".to_owned()].into_iter().chain(words).collect();
    let answers = cluster::admin(target)?.ask_proxies(words).await?;
    let mut replies = BTreeMap::new();
    for (server, encoded) in answers.replies {
        let parsed = resp::parse(&encoded, Protocol::Resp3).ok().flatten();
        match parsed.ok_or_else(|| anyhow!("the server {server} has sent a malformed reply"))?.0 {
            Reply::Error(text) => bail!("the server {server} refuses: {}", names::printable(&text)),
            reply => replies.insert(server, reply),
        };
    }
    Ok((replies, answers.silent))
}

/// Returns the fields of each line of CLIENT LIST, and the server as a further one.
fn clients_in(server: &str, reply: &Reply) -> Vec<BTreeMap<String, String>> {
    let Reply::Verbatim(_, text) = reply else { return Vec::new() };
    let client = |line: &str| {
        let fields = line.split(' ').filter_map(|field| field.split_once('=')).chain([("server", server)]);
        fields.map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
    };
    String::from_utf8_lossy(text).lines().map(client).collect()
}

fn table(clients: &[BTreeMap<String, String>]) -> String {
    if clients.is_empty() {
        return "no such client is connected\n".to_owned();
    }
    let mut table = Table::new(COLUMNS.map(|(_, heading)| heading));
    for client in clients {
        table.row(
            COLUMNS
                .map(|(field, _)| Cell::known(client.get(field).map(|it| names::printable(it.as_bytes())))),
        );
    }
    table.render()
}
