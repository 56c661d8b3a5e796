//! `miraft audit`: searches and follows the audit trail.

use std::{
    io::{self, Write as _},
    time::Duration,
};

use admin::{Admin, names};
use audit::{Class, Found, Positions, Query, Record};
use clap::builder::PossibleValuesParser;
use tokio::time::sleep;

use crate::{
    Outcome,
    backup::time,
    cluster, styles,
    table::{Cell, Table},
    target::Target,
};

/// The time between two looks for new records.
const FOLLOW_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Text in the action, its details or an address, in any case, such as flushall.
    text: Option<String>,
    /// Show only the records of this user.
    #[arg(long)]
    user: Option<String>,
    /// Show only these classes of records.
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(Class::ALL.map(Class::name)))]
    class: Vec<String>,
    /// Begin at this time, such as "2h ago" or "2027-01-03 14:00".
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<u64>,
    /// End at this time.
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "follow")]
    until: Option<u64>,
    /// Number of records to show, which are the newest.
    #[arg(long, default_value_t = 100, conflicts_with = "follow")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(audit::LIMIT_MAX)))]
    limit: u32,
    /// Print all matching records as lines of JSON, and then each new one.
    #[arg(long)]
    follow: bool,
    #[command(flatten)]
    target: Target,
}

/// Parses a point in time, or a span that ends now.
fn parse_time(text: &str) -> Result<u64, &'static str> {
    let parse = |text: &str| time::parse(text, &chrono::Local::now());
    parse(text)
        .or_else(|_| parse(&format!("{text} ago")))
        .map_err(|_| "give a time such as \"2h ago\" or \"2027-01-03 14:00\"")
}

pub(crate) async fn run(args: &Args) -> anyhow::Result<Outcome> {
    let query = Query {
        since_ms: args.since,
        until_ms: args.until,
        classes: args.class.clone(),
        user: args.user.clone().unwrap_or_default(),
        text: args.text.clone().unwrap_or_default(),
        limit: args.limit,
    };
    let admin = cluster::admin(&args.target)?;
    let (addresses, down) = admin.running_metas().await?;
    if args.follow {
        return follow(&admin, addresses, &query).await;
    }
    let Found { records, dropped, unanswered } = audit::search(admin.client(), &addresses, &query).await;
    let causes = Vec::from_iter(unanswered.iter().map(|(address, cause)| format!("{address}: {cause}")));
    anyhow::ensure!(
        unanswered.len() < addresses.len(),
        "no meta node shows its audit trail: {}",
        causes.join("; ")
    );
    let text = match args.target.json {
        true => records.iter().map(|record| record.line() + "\n").collect(),
        false if records.is_empty() => "no record matches\n".to_owned(),
        false => table(&records),
    };
    // The reader may have gone, as `head` does.
    let _ = io::stdout().write_all(text.as_bytes());
    if records.len() == args.limit as usize {
        eprintln!("these are the newest {}; --limit shows more", args.limit);
    }
    for record in dropped {
        let class = record.class.name();
        let time = names::second(record.time_ms);
        eprintln!("records of the class {class} were dropped, last at {time}: {}", shown(&record.details));
    }
    for node in down.into_iter().chain(causes) {
        eprintln!("records that only one meta node has may be missing: {node}");
    }
    Ok(Outcome::Fine)
}

fn shown(text: &str) -> String {
    names::printable(text.as_bytes())
}

/// Cuts off a user's name, which anyone who fails to log in can choose, so that it does not widen all rows.
fn shortened(name: String) -> String {
    const CHARS_MAX: usize = 40;
    name.char_indices().nth(CHARS_MAX).map(|(end, _)| format!("{}…", &name[..end])).unwrap_or(name)
}

fn table(records: &[Record]) -> String {
    let mut table = Table::new(["TIME", "USER", "ADDRESS", "VIA", "OUTCOME", "ACTION"]);
    for record in records {
        let style = if record.outcome == audit::Outcome::Ok { styles::PLAIN } else { styles::WARNING };
        let db = record.db.filter(|db| *db > 0).map(|db| format!("in database {db}"));
        let count = (record.count > 1).then(|| format!("({} times)", record.count));
        let action = [Some(record.action.clone()), Some(record.details.clone()), db, count];
        let action = Vec::from_iter(action.into_iter().flatten().filter(|part| !part.is_empty())).join(" ");
        table.row([
            Cell::of(names::time(record.time_ms)),
            Cell::of(shortened(shown(&record.user))),
            Cell::of(shown(&record.place())),
            Cell::of(record.via.name()),
            Cell::styled(
                style,
                format!("{} {}", record.outcome.name(), shown(record.shown_error())).trim_end(),
            ),
            Cell::of(shown(&action)),
        ]);
    }
    table.render()
}

/// Prints each record once, from whichever meta node has it, until the reader has gone.
async fn follow(admin: &Admin, mut addresses: Vec<String>, query: &Query) -> anyhow::Result<Outcome> {
    let mut positions = Positions::new();
    let mut was_failing = false;
    loop {
        let read = audit::read(admin.client(), &addresses[0], &positions).await;
        if let Err(cause) = &read {
            if !was_failing {
                eprintln!("the meta node {} does not answer ({cause}); trying the others", addresses[0]);
            }
            addresses.rotate_left(1);
            addresses = admin.running_metas().await.map_or(addresses, |(running, _)| running);
        }
        was_failing = read.is_err();
        let records = read.unwrap_or_default();
        if records.is_empty() {
            sleep(FOLLOW_EVERY).await;
        }
        for record in records {
            if audit::matches(query, &record) && writeln!(io::stdout(), "{}", record.line()).is_err() {
                return Ok(Outcome::Fine);
            }
            positions.insert(record.sequence, record.number);
        }
    }
}
