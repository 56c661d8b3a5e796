//! Finds out, without changing either side, whether and how an origin can be imported.

use std::time::Duration;

use anyhow::{bail, ensure};
use proto::v1::import_plan::Method;
use resp::Reply;
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Origin,
    batch::{skips_key, skips_name, unsupported},
    link::{FIRST, Info, Link, Refused, items, text},
    origin::{Layout, master_of},
    servers::Servers,
};

/// The most keys of each database whose types are looked at. The copy itself finds the others.
const KEYS_MAX: usize = 20_000;
/// The replies of TYPE for the values that Miraft stores, and for a key that has just gone.
const TYPES: [&str; 10] =
    ["string", "list", "set", "zset", "hash", "stream", "array", "ReJSON-RL", "MBbloom--", "none"];
/// The seconds of writes that the origin's backlog should hold.
const BACKLOG_S_MIN: u64 = 60;
/// The time for which the origin's writes are counted.
const COUNTED_FOR: Duration = Duration::from_millis(200);
/// The simple writes per second that a cluster follows on two cores (docs/PERFORMANCE.md). A check may not write, and so
/// cannot measure this cluster's own rate.
const FOLLOWED_PER_S: u64 = 100_000;

/// The facts about an origin that can be imported.
pub struct Checked {
    pub method: Method,
    pub(super) layout: Layout,
    /// The origin's name and version, and the number of its masters.
    pub server: String,
    pub masters: usize,
    pub keys: u64,
    /// The bytes of memory that its data takes, which is about what the spool and each replica may need.
    pub bytes: u64,
    /// Sentences about what the operator should know.
    pub warnings: Vec<String>,
}

impl Checked {
    /// Returns the origin's writes per second, and adds a warning if they may be too many.
    pub async fn count_writes(&mut self, origin: &Origin) -> anyhow::Result<u64> {
        let mut servers = Servers::of(origin, &self.layout).await?;
        let (since, before) = (Instant::now(), servers.writes().await?);
        sleep(COUNTED_FOR).await;
        let writes = servers.writes().await?.saturating_sub(before);
        let writes_per_s = writes * 1000 / since.elapsed().as_millis() as u64;
        if writes_per_s > FOLLOWED_PER_S {
            self.warnings.push(format!(
                "the origin executes more than the {FOLLOWED_PER_S} writes a second that small machines can follow: import while it writes less"
            ));
        }
        Ok(writes_per_s)
    }
}

pub async fn check(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<Checked> {
    let (status, layout) = (cluster.status().await?, origin.discover().await?);
    let (own, mut servers) =
        (cluster.link().await?.info("server").await?, Servers::of(origin, &layout).await?);
    let infos = servers.infos("all").await?;
    let is_own = |info: &Info| info.text("miraft_cluster_id") == own.text("miraft_cluster_id");
    ensure!(
        !infos.iter().any(is_own),
        "{} is this cluster: name the server to import, and the cluster with --to",
        origin.address
    );
    if let Some(master) = master_of(&infos[0])
        && let Ok(mut link) = origin.connect(&master).await
    {
        let follows_cluster = link.info("server").await.is_ok_and(|info| is_own(&info));
        ensure!(
            !follows_cluster,
            "{} is a replica of this cluster: finish with `miraft import cutover`, or return with `miraft import revert`",
            origin.address
        );
    }
    ensure!(
        status.is_unfinished() || status.0.keys == 0,
        "the cluster has {} keys, which the import would delete: empty it with FLUSHALL, or use another cluster",
        status.0.keys
    );
    let databases = cluster.setting("databases").await?;
    if let Some(db) = infos.iter().flat_map(Info::databases).find(|&db| db >= databases) {
        bail!("the origin uses database {db}, which the cluster lacks: raise `databases` with CONFIG SET");
    }
    let mut warnings = Vec::new();
    for (link, info) in servers.links().zip(&infos) {
        check_types(origin, link, info).await?;
        warnings.extend(unknown_commands(origin, link, info).await?);
    }
    let (first, info) = (&mut servers.0[0].1, &infos[0]);
    // A master refuses this form only after the permission is checked, and begins no copy for it.
    let takes_replicas = match first.ask(&["PSYNC", "?", "-1", "FAILOVER"]).await? {
        Reply::Error(text) => Refused::of(&text).code() == "ERR" && !text.starts_with(b"ERR unknown command"),
        _ => bail!("{} answers PSYNC in an unknown way: import it with `miraft import scan`", first.name),
    };
    // Before Redis 7, the commands for replicas have relative expiry times.
    let follows =
        origin.plan.method() == Method::Follow && takes_replicas && info.number("redis_version") >= 7;
    if follows
        && infos.iter().any(|info| {
            info.number("repl_backlog_size") < BACKLOG_S_MIN * 1024 * info.number("instantaneous_input_kbps")
        })
    {
        let seconds =
            info.number("repl_backlog_size") / (1024 * info.number("instantaneous_input_kbps")).max(1);
        warnings.push(format!("a break of more than about {seconds} s begins the copy again: raise `repl-backlog-size` at the origin"));
    }
    let own_users =
        Vec::from_iter(items(cluster.link().await?.ask(&["ACL", "USERS"]).await?).iter().map(text));
    let users = items(first.ask(&["ACL", "USERS"]).await?);
    let lacking = Vec::from_iter(
        users.iter().map(text).filter(|user| !own_users.contains(user) && *user != origin.plan.user),
    );
    warnings.extend((!lacking.is_empty()).then(|| {
        format!("the cluster lacks the users {}: create them with ACL SETUSER", lacking.join(", "))
    }));
    warnings.dedup();
    let server = match info.text("valkey_version") {
        "" => format!("Redis {}", info.text("redis_version")),
        version => format!("Valkey {version}"),
    };
    Ok(Checked {
        method: if follows { Method::Follow } else { Method::Scan },
        server,
        masters: layout.masters.len(),
        layout,
        keys: infos.iter().map(Info::keys).sum(),
        bytes: infos.iter().map(|info| info.number("used_memory")).sum(),
        warnings,
    })
}

async fn check_types(origin: &Origin, link: &mut Link, info: &Info) -> anyhow::Result<()> {
    if let Some(index) =
        items(link.ask(&["FT._LIST"]).await?).first().filter(|_| !skips_name(&origin.plan, "search-indexes"))
    {
        bail!(
            "Miraft has no search indexes, such as {}: drop them, or leave them out with --skip search-indexes",
            text(index)
        );
    }
    for db in info.databases() {
        let (mut cursor, mut seen) = (FIRST, 0);
        while cursor.is_some() && seen < KEYS_MAX {
            let names = link.scan(db, &mut cursor).await?;
            names.iter().for_each(|name| link.connection.queue(&[&b"TYPE"[..], name]));
            link.send().await?;
            seen += names.len();
            for name in names {
                let kind = text(&link.reply().await?);
                let is_fine = kind.is_empty()
                    || TYPES.contains(&&*kind)
                    || skips_name(&origin.plan, &kind)
                    || skips_key(&origin.plan, &name);
                ensure!(is_fine, unsupported(&kind, &name));
            }
        }
    }
    Ok(())
}

/// Returns a sentence about the writing commands that the origin has executed and Miraft lacks.
async fn unknown_commands(origin: &Origin, link: &mut Link, info: &Info) -> anyhow::Result<Option<String>> {
    let mut unknown = Vec::new();
    for (name, _) in info.rows("cmdstat_", "calls").filter(|(_, calls)| *calls > 0) {
        if commands::named(&Vec::from_iter(name.split('|').map(str::as_bytes))).is_none()
            && !skips_name(&origin.plan, name)
        {
            let row = items(link.ask(&["COMMAND", "INFO", name]).await?).pop().map(items).unwrap_or_default();
            let writes = row
                .into_iter()
                .nth(2)
                .map(items)
                .is_some_and(|flags| flags.iter().any(|flag| text(flag) == "write"));
            unknown.extend(writes.then_some(name));
        }
    }
    let names = unknown.join(",");
    Ok((!unknown.is_empty()).then(|| format!("the origin has executed {names}, which Miraft lacks: the next one stops the import, unless --skip names it")))
}
