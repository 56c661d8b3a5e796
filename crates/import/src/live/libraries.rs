//! Copies and compares function libraries. Meta stores them, so a change is no part of a step, and may be repeated.
//!
//! The marker names a library before the import loads it. All others are the cluster's own, which the import never changes.
//! A standby has none of its own.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::ensure;
use bytes::Bytes;
use datatypes::rdb;
use resp::Reply;

use super::{
    Cluster, Halt, Status,
    batch::skips_name,
    cluster::IMPORT,
    dialect::probe,
    link::{Refused, bytes, field, items, text},
    machine::{Note, rules},
    servers::Servers,
    sides::{APPROACH, Sides},
    stop,
    work::Work,
};
use crate::replay::named;

/// The name by which `--skip` leaves the libraries out.
pub(super) const FUNCTION: &str = "function";
/// The number of times that libraries which seem to differ are read again.
const ROUNDS: usize = 2;

/// Names of libraries with their code. The masters of a cluster may have different code under one name.
pub(super) type Codes = BTreeSet<(String, Bytes)>;

/// A library of the cluster.
struct Library {
    /// The code, if it was asked for.
    code: Bytes,
    functions: Vec<String>,
}

/// Returns the libraries that FUNCTION LIST shows with these options.
async fn in_cluster(cluster: &mut Cluster, options: &[&str]) -> anyhow::Result<BTreeMap<String, Library>> {
    let words = Vec::from_iter(["FUNCTION", "LIST"].iter().chain(options).map(|word| word.as_bytes()));
    Ok(listed(cluster.call(&words).await?))
}

/// Reads a reply to FUNCTION LIST.
fn listed(reply: Reply) -> BTreeMap<String, Library> {
    let mut libraries = BTreeMap::new();
    for pairs in items(reply).into_iter().map(items) {
        let described = items(field(&pairs, "functions"));
        let functions = described.into_iter().map(|it| text(&field(&items(it), "name"))).collect();
        let code = bytes(&field(&pairs, "library_code"));
        libraries.insert(text(&field(&pairs, "library_name")), Library { code, functions });
    }
    libraries
}

/// Returns the names of a cluster's libraries, each with its code.
pub(super) async fn codes(cluster: &mut Cluster) -> anyhow::Result<Codes> {
    let libraries = in_cluster(cluster, &["WITHCODE"]).await?;
    Ok(libraries.into_iter().map(|(name, library)| (name, library.code)).collect())
}

fn decode(payload: &[u8]) -> Result<Codes, rdb::NotLibrary> {
    Ok(rdb::restore_libraries(payload)?.into_iter().map(|code| named(code.into())).collect())
}

/// Returns the libraries of all masters, or `None` if one of them does not show its own.
async fn at_origin(servers: &mut Servers) -> anyhow::Result<Option<Codes>> {
    let mut all = Codes::new();
    for link in servers.links() {
        let reply = link.ask(&["FUNCTION", "DUMP"]).await?;
        if let Reply::Error(error) = &reply {
            let refused = Refused::of(error);
            ensure!(!refused.is_passing(), refused);
        }
        let Ok(codes) = decode(&bytes(&reply)) else { return Ok(None) };
        all.extend(codes);
    }
    Ok(Some(all))
}

/// Returns true for the library that a Miraft's journal loads only so that the following deletion cannot fail.
fn is_placeholder(code: &[u8]) -> bool {
    let (name, _) = named(Bytes::copy_from_slice(code));
    code == commands::journal::placeholder_library(&name).as_bytes()
}

fn in_the_way<T>(own: &str, name: &str) -> Result<T, Halt> {
    stop(format!(
        "the cluster's own function library {own} is in the way of the origin's {name}: send the cluster FUNCTION DELETE \
         {own} and repeat the import, or leave the origin's libraries out with --skip function"
    ))
}

fn halt<T>(refused: &Refused) -> Result<T, Halt> {
    stop(format!(
        "the cluster refuses a function library of the origin ({refused}): leave the libraries out with --skip function"
    ))
}

impl Status {
    /// Returns true if the origin's libraries are left out, so that all of the cluster's are its own.
    pub fn skips_libraries(&self) -> bool {
        self.notes.skipped_names.iter().any(|name| name.eq_ignore_ascii_case(FUNCTION))
    }
}

impl Work {
    /// Returns the note that carries the names of the imported libraries over to a new full copy.
    pub async fn libraries_note(&self) -> anyhow::Result<Note> {
        let status = self.cluster.clone().status().await?;
        let goes_on = status.is_unfinished() && !status.skips_libraries();
        Ok(Note::Libraries(if goes_on { status.notes.libraries } else { Vec::new() }))
    }

    /// Returns the names of the libraries that this job may change.
    async fn imported_libraries(&self) -> Result<Vec<String>, Halt> {
        let noted = self.status().await?.notes.libraries;
        match self.standby {
            Some(_) => Ok(in_cluster(&mut self.cluster.clone(), &[]).await?.into_keys().collect()),
            None => Ok(noted),
        }
    }

    /// Applies a FUNCTION command of the origin.
    pub async fn change_libraries(&self, args: &[&[u8]]) -> Result<(), Halt> {
        match (&args[0].to_ascii_uppercase()[..], args) {
            (b"LOAD", [_, .., code]) if is_placeholder(code) => Ok(()),
            (b"LOAD", [_, .., code]) => self.load_library(Bytes::copy_from_slice(code)).await.map(drop),
            (b"RESTORE", [_, payload, policy @ ..]) => {
                let codes = decode(payload).map_err(|error| Halt::Stop(error.into()))?;
                self.restore_libraries(&codes, policy.iter().any(|word| word.eq_ignore_ascii_case(b"FLUSH")))
                    .await
            }
            (b"DELETE", [_, deleted]) => self.retain_libraries(|name| name.as_bytes() != *deleted).await,
            (b"FLUSH", _) => self.retain_libraries(|_| false).await,
            _ => Ok(()),
        }
    }

    async fn origin_libraries(&self) -> anyhow::Result<Option<Codes>> {
        if skips_name(&self.origin.plan, FUNCTION) {
            return Ok(None);
        }
        let layout = self.origin.discover().await?;
        at_origin(&mut Servers::of(&self.origin, &layout).await?).await
    }

    /// Replaces the imported libraries by those that the origin has now.
    pub async fn copy_libraries(&self) -> Result<(), Halt> {
        let Some(codes) = self.origin_libraries().await? else { return Ok(()) };
        self.restore_libraries(&codes, true).await
    }

    /// Counts the libraries that are equal on both sides as imported, because Miraft 0.12 has not noted their names.
    pub async fn recognize_libraries(&self, status: &Status) -> anyhow::Result<()> {
        let mut cluster = self.cluster.clone();
        let mut ours = in_cluster(&mut cluster, &["WITHCODE"]).await?;
        if status.notes.libraries.is_empty()
            && !ours.is_empty()
            && let Some(theirs) = self.origin_libraries().await?
        {
            ours.retain(|name, library| theirs.contains(&(name.clone(), library.code.clone())));
            cluster.note(self.attempt, [Note::Libraries(ours.into_keys().collect())]).await?;
        }
        Ok(())
    }

    async fn restore_libraries(&self, codes: &Codes, deletes_others: bool) -> Result<(), Halt> {
        if deletes_others {
            self.retain_libraries(|name| codes.iter().any(|(kept, _)| kept == name)).await?;
        }
        for (_, code) in codes {
            self.load_library(code.clone()).await?;
        }
        Ok(())
    }

    /// Loads a library of the origin, and returns its name.
    pub async fn load_library(&self, code: Bytes) -> Result<String, Halt> {
        let _changing = self.progress.changing_libraries.lock().await;
        let (name, code) = named(code);
        let mut cluster = self.cluster.clone();
        let mut ours = in_cluster(&mut cluster, &[]).await?;
        ours.remove(&name);
        let mut imported = self.imported_libraries().await?;
        let mut matching = in_cluster(&mut cluster, &["LIBRARYNAME", name.as_str(), "WITHCODE"]).await?;
        let earlier = matching.remove(&name).map(|library| library.code);
        let is_equal = earlier.as_ref() == Some(&code);
        if !imported.contains(&name) {
            if earlier.is_some() && !is_equal {
                return in_the_way(&name, &name);
            }
            imported.retain(|known| ours.contains_key(known));
            imported.push(name.clone());
            cluster.note(self.attempt, [Note::Libraries(imported.clone())]).await?;
        }
        if is_equal {
            return Ok(name);
        }
        // An imported library with one of these functions is of another moment of the origin, which never has both.
        while let Some(refused) = self.send_change(&[b"FUNCTION", b"LOAD", b"REPLACE", &code]).await? {
            let is_taken = |function: &String| {
                refused.0.eq_ignore_ascii_case(&format!("ERR Function {function} already exists"))
            };
            let rival = ours.iter().find(|(_, library)| library.functions.iter().any(is_taken));
            let Some(rival) = rival.map(|(rival, _)| rival.clone()) else { return halt(&refused) };
            if !imported.contains(&rival) {
                return in_the_way(&rival, &name);
            }
            self.delete_library(&rival).await?;
            ours.remove(&rival);
        }
        Ok(name)
    }

    /// Deletes the imported libraries that are not to be kept.
    pub async fn retain_libraries(&self, is_kept: impl Fn(&str) -> bool) -> Result<(), Halt> {
        if skips_name(&self.origin.plan, FUNCTION) {
            return Ok(());
        }
        let _changing = self.progress.changing_libraries.lock().await;
        for name in self.imported_libraries().await? {
            if !is_kept(&name) {
                self.delete_library(&name).await?;
            }
        }
        Ok(())
    }

    async fn delete_library(&self, name: &str) -> Result<(), Halt> {
        match self.send_change(&[b"FUNCTION", b"DELETE", name.as_bytes()]).await? {
            Some(refused) if !refused.0.contains("Library not found") => halt(&refused),
            _ => Ok(()),
        }
    }

    /// Sends a change that other clients may not make. Returns its refusal if that lasts.
    async fn send_change(&self, words: &[&[u8]]) -> anyhow::Result<Option<Refused>> {
        let cluster = self.cluster.clone();
        let mut importer = Cluster::new(move || {
            let cluster = cluster.clone();
            Box::pin(async move {
                let mut link = cluster.open().await?;
                link.call(&[IMPORT, b"INSPECT"]).await?;
                Ok(link.connection)
            })
        });
        let Err(error) = importer.call(words).await else { return Ok(None) };
        let refused = error.downcast::<Refused>()?;
        ensure!(!refused.is_passing(), refused);
        Ok(Some(refused))
    }
}

impl Sides<'_> {
    /// Returns the notes with the origin's libraries that were not imported, and with their functions.
    pub async fn spared_libraries(&mut self) -> anyhow::Result<Vec<Note>> {
        if !self.status.skips_libraries() && !self.refuses_dump {
            return Ok(Vec::new());
        }
        let mut theirs = BTreeMap::new();
        for link in self.servers.links() {
            theirs.extend(probe(link, &["FUNCTION", "LIST"]).await?.map(listed).unwrap_or_default());
        }
        if !self.status.skips_libraries() {
            let ours = in_cluster(self.cluster, &[]).await?;
            theirs.retain(|name, _| !ours.contains_key(name));
        }
        let functions = theirs.values().flat_map(|library| library.functions.clone()).collect();
        Ok(vec![Note::SparedLibraries(theirs.into_keys().collect()), Note::SparedFunctions(functions)])
    }

    /// Returns true if the origin may have libraries, and has not shown them to the last comparison.
    pub async fn hides_libraries(&mut self) -> anyhow::Result<bool> {
        if !self.refuses_dump {
            return Ok(false);
        }
        let infos = self.servers.infos("all").await?;
        Ok(infos
            .iter()
            .any(|info| info.number("redis_version") >= 7 && info.text("number_of_libraries") != "0"))
    }

    /// Returns the names of the libraries that differ now. Those that were never to be copied count only `with_own`.
    pub async fn different_libraries(&mut self, with_own: bool) -> anyhow::Result<Vec<String>> {
        if self.status.skips_libraries() && !with_own {
            return Ok(Vec::new());
        }
        let theirs = at_origin(&mut self.servers).await?;
        self.refuses_dump = theirs.is_none();
        let Some(theirs) = theirs else { return Ok(Vec::new()) };
        let ours = in_cluster(self.cluster, &["WITHCODE"]).await?;
        let imported = self.cluster.status().await?.notes.libraries;
        let mut names = BTreeSet::from_iter(theirs.iter().map(|(name, _)| name.clone()));
        names.extend(ours.keys().filter(|&name| with_own || imported.contains(name)).cloned());
        names.retain(|name| {
            ours.get(name).is_none_or(|it| !theirs.contains(&(name.clone(), it.code.clone())))
        });
        Ok(Vec::from_iter(names))
    }

    /// Returns the names of the libraries that still differ after the following side has caught up.
    pub async fn compare_libraries(&mut self) -> anyhow::Result<Vec<String>> {
        let mut names = self.different_libraries(false).await?;
        for _ in 0..ROUNDS {
            if names.is_empty() || rules::divergence(&self.status, &self.seen).is_some() {
                break;
            }
            self.catch_up(APPROACH).await?;
            let again = self.different_libraries(false).await?;
            names.retain(|name| again.contains(name));
        }
        Ok(names)
    }

    /// Fails unless the cluster has the libraries of the origin, which must be at rest.
    pub async fn check_libraries(&mut self) -> anyhow::Result<()> {
        let names = self.different_libraries(false).await?.join(", ");
        ensure!(
            names.is_empty(),
            "the two sides differ in the function libraries {names}: copy again with `miraft import URL --replace`"
        );
        Ok(())
    }
}
