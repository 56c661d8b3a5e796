//! The sentences of a check about the settings and users that an import leaves behind, and about its cut-over and way back.
//!
//! No probe changes the origin. A question that a server refuses gives a sentence too, and never counts as an empty answer.

use resp::Reply;

use super::{
    dialect::{has_transactions, probe},
    link::{Info, Link, Refused, items, text},
};

/// The parameters that applications notice, and that the cluster also has.
const SETTINGS: [&str; 9] = [
    "maxmemory",
    "maxmemory-policy",
    "maxmemory-samples",
    "lfu-log-factor",
    "lfu-decay-time",
    "notify-keyspace-events",
    "databases",
    "timeout",
    "lua-time-limit",
];

/// The commands that fence an origin, each in an invalid form, with parts of the errors by which a server shows that it has
/// read the arguments.
const FENCE: [(&str, &[&str], &[&str]); 3] = [
    ("CONFIG", &["CONFIG", "SET", "replica-read-only", "check"], &["'yes' or 'no'"]),
    ("CLIENT PAUSE", &["CLIENT", "PAUSE", "check"], &["not an integer"]),
    ("REPLICAOF", &["REPLICAOF", "", "check"], &["not an integer", "master port", "primary port"]),
];

/// The note for an import that leaves something out.
pub const SKIPPED_DATA: &str = "only the origin has the skipped data, so between the cut-over and `miraft import close` the \
    cluster refuses the writes that the way back would repeat on it, such as FLUSHDB";
pub(super) const UNCHECKED_LIBRARIES: &str = "the origin's function libraries were not checked, because it refuses FUNCTION DUMP: \
    load any that the cluster lacks";

/// Returns the sentence for something that could not be checked, because a server has refused `command`.
pub(super) fn unchecked(what: &str, server: &str, command: &str) -> String {
    format!(
        "{what} could not be checked, because {server} refuses {command}: allow that command, or check this yourself"
    )
}

/// Returns true if the refusal says that the server has no such command.
pub(super) fn is_unknown(refused: &Refused) -> bool {
    refused.0.starts_with("ERR unknown command")
}

/// Returns the value of a parameter, or `None` if the server does not show it.
async fn setting(link: &mut Link, name: &str) -> anyhow::Result<Option<String>> {
    Ok(probe(link, &["CONFIG", "GET", name]).await?.ok().and_then(|pair| items(pair).get(1).map(text)))
}

/// Returns the sentences about the settings in which the cluster differs. `infos` has the INFO of each master.
pub(super) async fn settings(
    origin: &mut Link,
    infos: &[Info],
    cluster: &mut Link,
) -> anyhow::Result<Vec<String>> {
    let mut different = Vec::new();
    let mut hidden = Vec::new();
    for name in SETTINGS {
        // Hosted services refuse CONFIG, but show the bound and its policy in INFO.
        let theirs = match (name, infos[0].text(&name.replace('-', "_"))) {
            (_, "") => setting(origin, name).await?,
            ("maxmemory", _) => {
                Some(infos.iter().map(|info| info.number(name)).fold(0, u64::saturating_add).to_string())
            }
            (_, shown) => Some(shown.to_owned()),
        };
        match theirs.zip(setting(cluster, name).await?) {
            Some((theirs, ours)) if is_covered(name, &theirs, &ours) => {}
            Some((theirs, _)) => different.push(format!("{name} {theirs}")),
            None => hidden.push(name),
        }
    }
    let mut sentences = Vec::new();
    if !different.is_empty() {
        sentences.push(format!(
            "settings are not imported, and the cluster's differ: to keep the origin's, send the cluster `CONFIG SET {}`",
            different.join(" ")
        ));
    }
    if !hidden.is_empty() {
        sentences.push(format!(
            "settings are not imported, and {} could not be checked with CONFIG GET: compare them yourself",
            hidden.join(", ")
        ));
    }
    Ok(sentences)
}

/// Returns true if the cluster's value of a parameter gives an application all that the origin's does.
fn is_covered(name: &str, theirs: &str, ours: &str) -> bool {
    match name {
        "notify-keyspace-events" => theirs.chars().all(|class| ours.contains(class)),
        "databases" => theirs.parse::<u64>().ok() <= ours.parse().ok(),
        _ => theirs == ours,
    }
}

/// Returns a sentence about the origin's users that the cluster lacks, apart from that of the import.
pub(super) async fn users(
    origin: &mut Link,
    info: &Info,
    login: &str,
    cluster: &mut Link,
) -> anyhow::Result<Option<String>> {
    if info.number("redis_version") < 6 {
        return Ok(None);
    }
    let Ok(Reply::Array(theirs)) = probe(origin, &["ACL", "USERS"]).await? else {
        return Ok(Some(unchecked("the users", "the origin", "ACL USERS")));
    };
    let Ok(Reply::Array(ours)) = probe(cluster, &["ACL", "USERS"]).await? else {
        return Ok(Some(unchecked("the users", "the cluster", "ACL USERS")));
    };
    let is_lacking = |user: &String| user != login && !ours.iter().any(|own| text(own) == *user);
    let lacking = Vec::from_iter(theirs.iter().map(text).filter(is_lacking)).join(", ");
    Ok((!lacking.is_empty())
        .then(|| format!("the cluster lacks the users {lacking}: create them with ACL SETUSER")))
}

/// Returns the names of the commands that a fence needs and the server refuses.
pub(super) async fn lacking_for_fence(link: &mut Link) -> anyhow::Result<Vec<&'static str>> {
    let mut lacking = Vec::new();
    for (name, words, errors) in FENCE {
        if !probe(link, words).await?.is_err_and(|refused| errors.iter().any(|part| refused.0.contains(part)))
        {
            lacking.push(name);
        }
    }
    Ok(lacking)
}

/// Returns the sentences about the cut-over and the way back. `may_be_replica` is true if the layouts of both sides let the
/// origin become a Redis replica of the cluster.
pub(super) async fn cut_over(
    origin: &mut Link,
    info: &Info,
    may_be_replica: bool,
) -> anyhow::Result<Vec<String>> {
    let cause = if may_be_replica {
        match &lacking_for_fence(origin).await?[..] {
            [] => return as_replica(origin, info).await,
            lacking => format!("refuses {}", lacking.join(", ")),
        }
    } else {
        "cannot become a Redis replica of this cluster".to_owned()
    };
    let mut sentences = vec![format!(
        "the origin {cause}, so it cannot be kept from taking writes: stop its writers for the cut-over, and use `miraft import cutover --writers-stopped`"
    )];
    if info.number("maxmemory") > 0 {
        sentences.push("on the way back the origin evicts keys or refuses writes at its own `maxmemory`: leave it room for all of the cluster's data".to_owned());
    }
    if info.number("redis_version") < 7 {
        sentences.push("the origin has no functions, so the way back leaves them out: load none that you would need after a return".to_owned());
    }
    if !has_transactions(origin).await? {
        sentences.push("the origin refuses transactions, so a failure on the way back can leave a key incomplete there until it is sent again: allow MULTI and EXEC".to_owned());
    }
    Ok(sentences)
}

async fn as_replica(origin: &mut Link, info: &Info) -> anyhow::Result<Vec<String>> {
    let mut sentences = Vec::new();
    if info.number("maxmemory") > 0
        && setting(origin, "replica-ignore-maxmemory").await?.as_deref() != Some("no")
    {
        sentences.push("after the cut-over the origin is a Redis replica, which ignores its `maxmemory`: bound the cluster's data, or leave the origin room for all of it".to_owned());
    }
    if setting(origin, "tls-replication").await?.as_deref() == Some("yes") {
        sentences.push("the origin has `tls-replication yes`, so the cut-over needs --tls at a proxy whose certificate the origin trusts, or else --back-without-tls for plain text".to_owned());
    }
    sentences.push(match super::role::obstacle_to_saving(origin).await? {
        Some(obstacle) => format!("the origin cannot stay a Redis replica over a restart, because {obstacle}: after the cut-over, add `--replicaof 127.0.0.1 0` to the command that starts it, which makes it a Redis replica of no master"),
        None => "the cut-over saves the origin's replication role with CONFIG REWRITE, which also saves its password and the options of its command line: prevent that with --no-config-rewrite".to_owned(),
    });
    Ok(sentences)
}
