//! `miraft top`: shows in the terminal what the console shows of the present.

use std::time::Duration;

use admin::{
    Admin, AdminError,
    activity::{Cluster, Event, Keys, Sample, SlowCommand, UserSample},
    names::{self, amount, bytes},
};
use console::{Term, truncate_str};
use serde::Serialize;
use tokio::time::sleep;

use crate::{
    Outcome, cluster, styles,
    table::{Cell, Table},
    target::Target,
};

const INTERVAL: Duration = Duration::from_secs(2);
/// The most rows of each list, and the most characters of a name.
const ROWS_MAX: usize = 10;
const NAME_WIDTH: usize = 48;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Print once and end, as with --json or without a terminal.
    #[arg(long)]
    once: bool,
    #[command(flatten)]
    target: Target,
}

/// The present of a cluster, as `--json` prints it.
#[derive(Debug, Serialize)]
struct Report {
    #[serde(flatten)]
    cluster: Cluster,
    users: Vec<UserSample>,
    keys: Keys,
    slow: Vec<SlowCommand>,
    events: Vec<Event>,
}

pub(crate) async fn run(Args { once, target }: &Args) -> anyhow::Result<Outcome> {
    let admin = cluster::admin(target)?;
    let terminal = Term::stdout();
    let mut report = Report::ask(&admin).await;
    if *once || target.json || !terminal.is_term() || report.is_err() {
        let report = report?;
        cluster::print(target, &report, || report.text(ROWS_MAX))?;
        return Ok(Outcome::Fine);
    }
    loop {
        let (height, width) = terminal.size();
        let fits = |text: &String| text.lines().count() < height.into();
        let text = match &report {
            Ok(report) => (2..=ROWS_MAX)
                .rev()
                .map(|rows| report.text(rows))
                .find(fits)
                .unwrap_or_else(|| report.text(1)),
            Err(error) => error.to_string(),
        };
        let lines = text.lines().take(usize::from(height).saturating_sub(1));
        let screen: String =
            lines.map(|line| format!("{}\n", truncate_str(line, width.into(), ""))).collect();
        terminal.clear_screen()?;
        terminal.write_str(&screen)?;
        sleep(INTERVAL).await;
        report = Report::ask(&admin).await;
    }
}

impl Report {
    async fn ask(admin: &Admin) -> Result<Self, AdminError> {
        let (seen, all) = (admin.observe(false).await?, &|_, _: Option<&[u8]>| true);
        Ok(Self {
            cluster: seen.cluster(),
            users: seen.users().to_vec(),
            keys: seen.keys(all),
            slow: seen.slow(all),
            events: seen.events(),
        })
    }

    /// Renders the report with at most `rows` rows in each list.
    fn text(&self, rows: usize) -> String {
        let sections = [
            self.heading(),
            self.processes(),
            self.busiest_users(rows.div_ceil(2)),
            self.key_lists(rows),
            self.slow_commands(rows.div_ceil(2)),
            self.last_events(rows.div_ceil(2)),
        ];
        sections.into_iter().filter(|section| section.lines().count() > 1).collect::<Vec<_>>().join("\n")
    }

    fn heading(&self) -> String {
        let Cluster { summary, now, meta_has_leader, .. } = &self.cluster;
        let state = match (summary.is_ok(), summary.is_whole()) {
            (false, _) => styles::BAD.apply_to("keys unavailable, see `miraft doctor`"),
            _ if !meta_has_leader => styles::WARNING.apply_to("meta has no leader, see `miraft doctor`"),
            (true, false) => styles::WARNING.apply_to("degraded, see `miraft doctor`"),
            _ if summary.has_region_problem() => styles::BAD.apply_to("needs attention, see `miraft doctor`"),
            (true, true) => styles::GOOD.apply_to("all up"),
        };
        let time = |duration_us: Option<u64>| duration_us.map_or("-".to_owned(), names::micros);
        let share =
            |percent: Option<f64>| percent.map_or("-".to_owned(), |percent| format!("{} %", amount(percent)));
        let [commands, errors, keys] = [now.commands_per_s, now.errors_per_s, now.keys as f64].map(amount);
        let [p50, p99, sync] = [now.latency_p50_us, now.latency_p99_us, now.sync_p99_us].map(time);
        let [found, cached] = [now.key_hit_percent, now.block_hit_percent].map(share);
        let [data, disk, memory] = [now.data_bytes, now.disk_used_bytes, now.memory_bytes].map(bytes);
        format!(
            "{}  {state}\n\
             {commands} commands/s, {errors} errors/s, {}; latency p50 {p50}, p99 {p99}\n\
             sync p99 {sync}; keys found {found}, blocks in memory {cached}\n\
             {keys} keys, {data} of data; {disk} on all disks, {memory} of memory\n",
            names::second(now.time_ms),
            names::count(now.clients as usize, "client")
        )
    }

    fn processes(&self) -> String {
        let mut table = Table::new(["PROCESS", "STATE", "COMMANDS/S", "CPU", "MEMORY", "DISK"]);
        for process in self.cluster.machines.iter().flat_map(|machine| &machine.processes) {
            let figure = |show: fn(Sample) -> String| Cell::of(process.figures.map(show).unwrap_or_default());
            if process.role != "meta" || !process.is_up {
                table.row([
                    Cell::of(format!("{} {}", process.role, process.name)),
                    if process.is_up { Cell::of(&process.duty) } else { Cell::styled(styles::BAD, "down") },
                    if process.role == "proxy" {
                        figure(|it| amount(it.commands_per_s))
                    } else {
                        Cell::default()
                    },
                    figure(|it| format!("{:.0} %", it.cpu_percent)),
                    figure(|it| bytes(it.memory_bytes)),
                    Cell::of(process.disk.map(|disk| bytes(disk.used_bytes)).unwrap_or_default()),
                ]);
            }
        }
        table.render()
    }

    fn busiest_users(&self, rows: usize) -> String {
        let mut table = Table::new(["USER", "CLIENTS", "COMMANDS/S", "LEADER TIME", "IN/S", "OUT/S"]);
        for user in self.users.iter().take(rows) {
            table.row([
                Cell::of(truncate_str(&user.user, NAME_WIDTH / 2, "...")),
                Cell::of(user.clients),
                Cell::of(amount(user.commands_per_s)),
                Cell::of(format!("{:.0} %", user.leader_percent)),
                Cell::of(bytes(user.input_bytes_per_s as u64)),
                Cell::of(bytes(user.output_bytes_per_s as u64)),
            ]);
        }
        table.render()
    }

    fn key_lists(&self, rows: usize) -> String {
        let Keys { hot, large, prefixes, .. } = &self.keys;
        let mut table = Table::new(["HOT KEY", "PER S", "LARGE KEY", "SIZE", "PREFIX", "SIZE"]);
        for at in 0..rows.min(hot.len().max(large.len())) {
            let entries = [
                hot.get(at).map(|it| (it.db, &it.key, amount(it.commands_per_s))),
                large.get(at).map(|it| (it.db, &it.key, bytes(it.bytes))),
                prefixes.get(at).map(|it| (it.db, &it.prefix, bytes(it.bytes))),
            ];
            let cells = |(db, name, figure): (u32, &String, String)| {
                let name = truncate_str(if name.is_empty() { "-" } else { name }, NAME_WIDTH / 2, "...");
                [Cell::of(if db > 0 { format!("{name} (db {db})") } else { name.into() }), Cell::of(figure)]
            };
            let [[hot, rate], [large, size], [prefix, sum]] =
                entries.map(|entry| entry.map(cells).unwrap_or_default());
            table.row([hot, rate, large, size, prefix, sum]);
        }
        table.render()
    }

    fn slow_commands(&self, rows: usize) -> String {
        const RECENT_MS: u64 = 300_000;
        let now_ms = self.cluster.now.time_ms;
        let mut recent: Vec<_> =
            self.slow.iter().filter(|command| command.time_ms + RECENT_MS > now_ms).collect();
        recent.sort_by_key(|command| std::cmp::Reverse(command.duration_us));
        let mut table = Table::new(["SLOW", "ENDED", "WAITED FOR", "COMMAND"]);
        for command in recent.into_iter().take(rows) {
            table.row([
                Cell::of(names::micros(command.duration_us)),
                Cell::of(names::ago(now_ms.saturating_sub(command.time_ms))),
                Cell::known(command.waits.first().map(|wait| &wait.text)),
                Cell::of(truncate_str(&command.words.join(" "), NAME_WIDTH, "...")),
            ]);
        }
        table.render()
    }

    fn last_events(&self, rows: usize) -> String {
        let mut table = Table::new(["WHEN", "EVENT"]);
        for row in self.cluster.moves.iter().filter(|row| !row.phase.has_ended()).take(rows) {
            let (id, [copied, total]) = (row.id.unwrap_or(0), [row.copied_bytes, row.total_bytes].map(bytes));
            table.row([
                Cell::of("now"),
                Cell::of(format!("move {id} is {}: {copied} of {total}", row.phase.name())),
            ]);
        }
        for event in self.events.iter().take(rows) {
            table.row([
                Cell::of(names::ago(self.cluster.now.time_ms.saturating_sub(event.time_ms))),
                Cell::of(&event.text),
            ]);
        }
        table.render()
    }
}
