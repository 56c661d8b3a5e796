//! Finds out, without changing either side, whether and how an origin can be imported.

use std::{collections::HashSet, time::Duration};

use anyhow::{bail, ensure};
use daemon::env::Env;
use proto::v1::{ImportPlan, import_plan::Method};
use resp::Reply;
use tokio::time::{Instant, sleep};

use super::{
    Cluster, Origin,
    batch::{TYPES, skips_key, skips_name, unsupported},
    dialect::probe,
    indexes,
    link::{FIRST, Info, Link, items, text},
    machine::rules,
    origin::{Layout, master_of},
    servers::Servers,
    vector_sets::{UNSENT_UPDATES, omits_updates},
    warnings::{self, unchecked},
};

/// The most keys of each database whose types are looked at. The full copy itself finds the others.
const KEYS_MAX: usize = 20_000;
/// The seconds of writes that the origin's backlog should hold.
const BACKLOG_S_MIN: u64 = 60;
/// The time for which the origin's writes are counted.
const COUNTED_FOR: Duration = Duration::from_millis(200);
/// The simple writes per second that a cluster follows on two cores (docs/PERFORMANCE.md). A check may not write, and so
/// cannot measure this cluster's own rate.
const FOLLOWED_PER_S: u64 = 100_000;
/// The beginnings of the errors with which Redis, Valkey and Miraft answer a permitted PSYNC that asks for a failover.
const PSYNC_IS_PERMITTED: [&str; 2] = ["ERR PSYNC FAILOVER ", "ERR the cluster takes over from a master"];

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
        let since = Instant::now();
        let before = servers.writes().await?;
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

/// Returns true if the user of a plan without a password must be taken as the password. Clients read `redis://WORD@host` in
/// both ways, and the word counts as a user only if the origin has such a user without a password.
pub async fn has_password_as_user(env: &Env, plan: &ImportPlan) -> anyhow::Result<bool> {
    let accepts = async |user: &str, password: &str| {
        let plan = ImportPlan { user: user.to_owned(), password: password.to_owned().into(), ..plan.clone() };
        anyhow::Ok(Origin::new(env.clone(), plan, Vec::new())?.discover().await.is_ok())
    };
    // The word is tried as a user last, because the origin logs the names of failed logins.
    Ok(!accepts("", "").await? && accepts("", &plan.user).await? || !accepts(&plan.user, "").await?)
}

pub async fn check(origin: &Origin, cluster: &mut Cluster) -> anyhow::Result<Checked> {
    let status = cluster.status().await?;
    origin.recall(&status);
    let layout = origin.discover().await?;
    let own = cluster.link().await?.info("server").await?;
    let mut servers = Servers::of(origin, &layout).await?;
    let infos = servers.infos("all").await?;
    let is_own = |info: &Info| info.text("miraft_cluster_id") == own.text("miraft_cluster_id");
    ensure!(
        !infos.iter().any(is_own),
        "{} is this cluster: name the server to import, and the cluster with --to",
        origin.address
    );
    ensure!(status.is_unfinished() || status.keys == 0, rules::occupied(&status));
    let mut warnings = Vec::new();
    if let Some(master) = master_of(&infos[0]) {
        let of_master = async { origin.connect(&master).await?.info("server").await }.await;
        match of_master {
            Ok(info) if is_own(&info) => {
                let seen = servers.observe().await?;
                return Err(rules::own_replica(&status, &seen[0], master).into());
            }
            Ok(_) => {}
            Err(error) => warnings.push(format!(
                "the origin is a Redis replica, and its master could not be checked: {error:#}"
            )),
        }
    }
    let databases = cluster.setting("databases").await?;
    if let Some(db) = infos.iter().flat_map(Info::databases).find(|&db| db >= databases) {
        bail!("the origin uses database {db}, which the cluster lacks: raise `databases` with CONFIG SET");
    }
    for (link, info) in servers.links().zip(&infos) {
        warnings.extend(
            indexes::check(&origin.plan, link, (!status.is_unfinished()).then_some(&*cluster)).await?,
        );
        warnings.extend(check_types(origin, link, info).await?);
        warnings.extend(unknown_commands(origin, link, info).await?);
    }
    let first = &mut servers.0[0].1;
    let info = &infos[0];
    // Before Redis 7, the commands for replicas have relative expiry times.
    let follows = origin.plan.method() == Method::Follow
        && info.number("redis_version") >= 7
        && info.number("miraft_groups") <= 1
        && takes_replicas(first).await?;
    if follows
        && infos.iter().any(|info| {
            info.number("repl_backlog_size") < BACKLOG_S_MIN * 1024 * info.number("instantaneous_input_kbps")
        })
    {
        let seconds =
            info.number("repl_backlog_size") / (1024 * info.number("instantaneous_input_kbps")).max(1);
        warnings.push(format!("a break of more than about {seconds} s begins the full copy again: raise `repl-backlog-size` at the origin"));
    }
    warnings.extend(warnings::users(first, info, &origin.plan.user, cluster.link().await?).await?);
    warnings.extend(warnings::settings(first, &infos, cluster.link().await?).await?);
    let has_added =
        |info: &Info| info.rows("cmdstat_", "calls").any(|(name, _)| name.eq_ignore_ascii_case("vadd"));
    if follows && omits_updates(info) && infos.iter().any(has_added) && !skips_name(&origin.plan, "vectorset")
    {
        warnings.push(UNSENT_UPDATES.to_owned());
    }
    if !follows {
        warnings.push("the messages of PUBLISH at the origin are not passed on to the cluster: move subscribers together with the publishers".to_owned());
    }
    if !origin.plan.skipped_keys.is_empty() || !origin.plan.skipped.is_empty() {
        warnings.push(warnings::SKIPPED_DATA.to_owned());
    }
    let may_be_replica = follows && !layout.is_cluster && own.number("miraft_groups") == 1;
    warnings.extend(warnings::cut_over(first, info, may_be_replica).await?);
    let mut said = HashSet::new();
    warnings.retain(|warning| said.insert(warning.clone()));
    let server = match info.text("valkey_version") {
        _ if !info.text("miraft_cluster_id").is_empty() => "Miraft".to_owned(),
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

/// Returns true if a server is known to permit PSYNC. Hosted services refuse it in words of their own.
async fn takes_replicas(link: &mut Link) -> anyhow::Result<bool> {
    // A master refuses this form only after the permission is checked, and begins no copy for it.
    match probe(link, &["PSYNC", "?", "-1", "FAILOVER"]).await? {
        Err(refused) => Ok(PSYNC_IS_PERMITTED.iter().any(|start| refused.0.starts_with(start))),
        Ok(_) => bail!("{} answers PSYNC in an unknown way: import it with `miraft import scan`", link.name),
    }
}

/// Fails if a key has a type that Miraft lacks. Returns a sentence if the server does not tell all types.
async fn check_types(origin: &Origin, link: &mut Link, info: &Info) -> anyhow::Result<Option<String>> {
    let mut is_refused = false;
    for db in info.databases() {
        let mut cursor = FIRST;
        let mut seen = 0;
        while cursor.is_some() && seen < KEYS_MAX {
            let names = link.scan(db, &mut cursor).await?;
            names.iter().for_each(|name| link.connection.queue(&[&b"TYPE"[..], name]));
            link.send().await?;
            seen += names.len();
            for name in names {
                let reply = link.reply().await?;
                is_refused |= matches!(reply, Reply::Error(_)) && !skips_key(&origin.plan, &name);
                let kind = text(&reply);
                let is_fine = kind.is_empty()
                    || TYPES.contains(&&*kind)
                    || skips_name(&origin.plan, &kind)
                    || skips_key(&origin.plan, &name);
                ensure!(is_fine, unsupported(&kind, &name));
            }
        }
    }
    Ok(is_refused.then(|| unchecked("the types of some keys", "the origin", "TYPE")))
}

/// Returns a sentence about the writing commands that the origin has executed and Miraft lacks.
async fn unknown_commands(origin: &Origin, link: &mut Link, info: &Info) -> anyhow::Result<Option<String>> {
    const WHAT: &str = "the use of commands that Miraft lacks";
    // The commands of this check have been counted already.
    if info.rows("cmdstat_", "calls").next().is_none() {
        return Ok(Some(unchecked(WHAT, "the origin", "INFO commandstats")));
    }
    let mut unknown = Vec::new();
    for (name, _) in info.rows("cmdstat_", "calls").filter(|(_, calls)| *calls > 0) {
        // Before Redis 7, the statistics do not name subcommands.
        if commands::named(&Vec::from_iter(name.split('|').map(str::as_bytes))).is_none()
            && !commands::table::all().any(|spec| spec.container() == name)
            && !skips_name(&origin.plan, name)
        {
            let Ok(rows) = probe(link, &["COMMAND", "INFO", name]).await? else {
                return Ok(Some(unchecked(WHAT, "the origin", "COMMAND INFO")));
            };
            let row = items(rows).pop().map(items).unwrap_or_default();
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
