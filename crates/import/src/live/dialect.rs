//! Finds out which commands, options and dumps an origin takes, and translates the journal's commands for it (ADR 82).
//!
//! The journal's own forms are those of Redis 7.0. An option that an application chooses and the origin lacks needs no
//! translation: its command fails there, and the keys are then rewritten by their values.

use anyhow::{Context as _, anyhow, ensure};
use bytes::Bytes;
use commands::{Handler, Id, Spec, rdb_export};
use datatypes::rdb::{self, Value};
use proto::v1::{ImportPhase::ImportFinished, MarkerRequest, WayBack};
use resp::Reply;

use super::{
    cluster::phase_change,
    link::{Link, Refused, items},
    machine::Note,
    page::Change,
    servers::Servers,
    sides::Sides,
};

/// The major and the minor number of a version.
type Version = [u32; 2];

/// Reads a version. An unreadable one counts as the oldest, whose forms all servers take.
fn version_of(text: &str) -> Version {
    let mut numbers = text.split('.').map(|number| number.parse().unwrap_or(0));
    std::array::from_fn(|_| numbers.next().unwrap_or(0))
}

/// Sends a command that a server may lack or deny. The inner error is such a refusal. One that may pass is the outer error,
/// because it says nothing about the server.
pub(super) async fn probe(link: &mut Link, words: &[&str]) -> anyhow::Result<Result<Reply, Refused>> {
    let refused = match link.ask(words).await? {
        Reply::Error(text) => Refused::of(&text),
        reply => return Ok(Ok(reply)),
    };
    if refused.is_passing() {
        return Err(refused).context(format!("{} cannot answer {} now: try again", link.name, words[0]));
    }
    Ok(Err(refused))
}

/// Returns a way back with the writing commands and the databases that the origin lacks. Its version decides if it refuses COMMAND.
pub(super) async fn way_back(link: &mut Link) -> anyhow::Result<WayBack> {
    let writing = Vec::from_iter(
        commands::table::all().filter(|spec| matches!(spec.handler(), Some(Handler::Write(_)))),
    );
    let words =
        Vec::from_iter(["COMMAND", "INFO"].into_iter().chain(writing.iter().map(|spec| spec.container())));
    let lacking: Vec<&Spec> = match probe(link, &words).await?.map(items) {
        Ok(rows) if rows.len() == writing.len() => {
            let rows = writing.into_iter().zip(rows);
            rows.filter(|(_, row)| !matches!(row, Reply::Array(_))).map(|(spec, _)| spec).collect()
        }
        _ => {
            let version = version_of(link.info("server").await?.text("redis_version"));
            ensure!(
                version > [0, 0],
                "{} names neither its commands nor its version, which the way back needs: allow its user COMMAND",
                link.name
            );
            // Only whole commands are refused, and the subcommands of XGROUP are translated.
            let is_newer =
                |spec: &&Spec| spec.container() == spec.full_name && version_of(spec.doc.since) > version;
            let has_search = probe(link, &["FT._LIST"]).await?.is_ok();
            let lacks_search = |spec: &&Spec| spec.is_search() && (spec.internal || !has_search);
            writing.into_iter().filter(|spec| is_newer(spec) || lacks_search(spec)).collect()
        }
    };
    let lacking = Vec::from_iter(lacking.iter().map(|spec| spec.id as u32));
    let databases = database_count(link).await?.map_or(0, u32::from);
    Ok(WayBack { lacking, databases, ..WayBack::default() })
}

/// Returns an RDB version that the server at the end of a way back reads, or 0 if it reads all of Redis's. The cluster takes
/// idempotent producers although that server lacks them, and they would otherwise raise the version of a full copy.
pub(super) fn rdb_version(way_back: &WayBack) -> u64 {
    let lacks = |id: Id| way_back.lacking.contains(&(id as u32));
    match (lacks(Id::Xnack), lacks(Id::Hpexpireat)) {
        (false, _) => 0,
        (true, false) => rdb_export::Version::Redis74 as u64,
        (true, true) => rdb_export::Version::Redis70 as u64,
    }
}

/// Returns the number of a server's databases, if SELECT shows it. Hosted services refuse CONFIG.
async fn database_count(link: &mut Link) -> anyhow::Result<Option<u8>> {
    link.select(0).await?;
    let mut count = None;
    for db in 1..topology::DATABASES_MAX {
        if let Err(refused) = probe(link, &["SELECT", &db.to_string()]).await? {
            count = refused.0.contains("out of range").then_some(db);
            if db == 1 {
                return Ok(count);
            }
            break;
        }
    }
    link.call(&["SELECT", "0"]).await.map(|_| count)
}

impl Sides<'_> {
    /// Returns a sentence if the origin lacks a database that has keys in the cluster, or that clients may write to since the
    /// cut-over. A full copy with such a database would end the origin's process, and a write would go to another database.
    pub async fn lacking_databases(&mut self) -> anyhow::Result<Option<String>> {
        let Some(count) = database_count(self.link()).await? else { return Ok(None) };
        let used = self.cluster.link().await?.info("keyspace").await?.databases();
        let needed = used.into_iter().map(|db| db + 1).fold(self.status.notes.databases, u64::max);
        Ok((needed > u64::from(count)).then(|| {
            format!(
                "the origin has {count} databases, and the way back needs {needed}: restart it with `databases {needed}`, \
                 and run `miraft import back`"
            )
        }))
    }

    pub async fn check_databases(&mut self) -> anyhow::Result<()> {
        self.lacking_databases().await?.map_or(Ok(()), |problem| Err(anyhow!(problem)))
    }

    /// Makes the cluster refuse writes to the databases that the origin lacks, if Miraft 0.12 has opened the way back.
    pub async fn limit_databases(&mut self) -> anyhow::Result<()> {
        if self.status.access == ImportFinished
            && self.status.notes.databases == 0
            && let Some(count) = database_count(self.link()).await?
        {
            let way_back = WayBack { databases: count.into(), ..WayBack::default() };
            let change = phase_change(self.status.attempt, ImportFinished, ImportFinished, Some(way_back));
            let notes = Note::encode([Note::Databases(count.into())]);
            self.cluster.mark(MarkerRequest { notes, ..change }).await?;
        }
        Ok(())
    }
}

/// Returns true if the server executes an empty transaction.
pub(super) async fn has_transactions(link: &mut Link) -> anyhow::Result<bool> {
    if probe(link, &["MULTI"]).await?.is_err() {
        return Ok(false);
    }
    let is_executed = probe(link, &["EXEC"]).await?.is_ok();
    if !is_executed {
        link.ask(&["DISCARD"]).await?;
    }
    Ok(is_executed)
}

/// The abilities that all masters of an origin have.
#[derive(Debug, Clone, Copy)]
pub(super) struct Dialect {
    version: Version,
    has_transactions: bool,
}

impl Dialect {
    pub async fn of(servers: &mut Servers) -> anyhow::Result<Self> {
        let mut all = Self { version: [u32::MAX; 2], has_transactions: true };
        for link in servers.links() {
            all.version = all.version.min(version_of(link.info("server").await?.text("redis_version")));
            all.has_transactions &= has_transactions(link).await?;
        }
        Ok(all)
    }

    /// Returns the commands that make a change at the origin. A value that it refuses leaves the earlier one in place.
    pub fn commands(self, change: &Change) -> Vec<Vec<Bytes>> {
        let commands = match &change.commands[..] {
            // A transaction would not undo the DEL, whereas REPLACE deletes only once the payload is accepted.
            [(Id::Del, _), rest @ ..] if matches!(rest, [(Id::Restore, _), ..]) => rest,
            all => all,
        };
        let mut sent = Vec::from_iter(commands.iter().flat_map(|(id, words)| self.translate(*id, words)));
        if sent.len() > 1 && self.has_transactions {
            sent.insert(0, vec!["MULTI".into()]);
            sent.push(vec!["EXEC".into()]);
        }
        sent
    }

    fn translate(self, id: Id, words: &[Bytes]) -> Vec<Vec<Bytes>> {
        let translated = match (id, words) {
            (Id::Restore, [name, key, ttl, payload]) => {
                vec![name.clone(), key.clone(), ttl.clone(), self.payload(payload), "REPLACE".into()]
            }
            _ if self.version >= [7, 0] => words.to_vec(),
            // Streams have had their counters since 7.0.
            (Id::Xsetid, [_, _, _, ..]) => words[..3].to_vec(),
            (Id::XgroupCreate | Id::XgroupSetid, [_, _, _, _, _, options @ ..]) => {
                let kept = options.iter().find(|word| word.eq_ignore_ascii_case(b"MKSTREAM"));
                words[..5].iter().chain(kept).cloned().collect()
            }
            _ if self.version >= [6, 2] => words.to_vec(),
            // The only option that SET has in the journal is PXAT.
            (Id::Set, [_, key, _, _, when]) => {
                return vec![words[..3].to_vec(), vec!["PEXPIREAT".into(), key.clone(), when.clone()]];
            }
            // XCLAIM creates the consumer with its first pending entry.
            (Id::XgroupCreateconsumer, _) => return Vec::new(),
            (Id::Flushall | Id::Flushdb, [name, mode]) if mode.eq_ignore_ascii_case(b"SYNC") => {
                vec![name.clone()]
            }
            _ => words.to_vec(),
        };
        vec![translated]
    }

    fn payload(self, payload: &Bytes) -> Bytes {
        if self.version < [7, 0]
            && let Ok(Value::Stream(stream)) = rdb::restore(payload)
        {
            return rdb::dump_stream(&stream, rdb::VERSION_REDIS_5);
        }
        payload.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::{super::page::tests::changes, *};

    fn sent(version: &str, journal: &str) -> String {
        let dialect = Dialect { version: version_of(version), has_transactions: true };
        let commands = changes(journal).into_iter().flat_map(|change| dialect.commands(&change));
        Vec::from_iter(commands.map(|words| String::from_utf8(words.join(&b' ')).unwrap())).join("; ")
    }

    #[test]
    fn a_server_gets_only_the_options_of_its_version() {
        for (older, newer, journal, translated) in [
            ("6.0.20", "6.2.0", "SET k v PXAT 9", "MULTI; SET k v; PEXPIREAT k 9; EXEC"),
            ("5.0.14", "6.2.0", "XGROUP CREATECONSUMER k g c", ""),
            ("", "6.2.0", "FLUSHALL sync", "FLUSHALL"),
            ("6.2.6", "7.0.0", "XGROUP SETID k g 1-1 ENTRIESREAD 1", "XGROUP SETID k g 1-1"),
            ("6.2.6", "7.0.0", "XGROUP CREATE k g 0 ENTRIESREAD 1 mkstream", "XGROUP CREATE k g 0 mkstream"),
            ("6.2.6", "10.0.0", "XSETID k 5 ENTRIESADDED 3", "XSETID k 5"),
        ] {
            assert_eq!(sent(older, journal), translated);
            assert_eq!(sent(newer, journal), journal);
        }
    }

    #[test]
    fn a_value_is_replaced_whole_or_not_at_all() {
        assert_eq!(sent("8.8.0", "DEL k; RESTORE k 0 x"), "RESTORE k 0 x REPLACE");
        assert_eq!(
            sent("8.8.0", "DEL k; SADD k a; SADD k b; PEXPIREAT k 9; SADD k c; DEL k; SADD l a"),
            "MULTI; DEL k; SADD k a; SADD k b; PEXPIREAT k 9; EXEC; SADD k c; DEL k; SADD l a"
        );
    }
}
