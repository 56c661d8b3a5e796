//! The FUNCTION command. Meta stores the libraries and every group has a copy in its log. So any group can
//! serve reads, and can load a library's code to find the function names that meta needs.

use std::rc::Rc;

use bytes::Bytes;
use commands::{Args, Id, Spec, functions};
use resp::{Protocol, Reply};
use topology::{LibraryChange, LibraryRecord, RestorePolicy};

use crate::{
    authorization,
    backend_api::{RouteError, Submit},
    clients::Side,
    command::Front,
    connection::{Call, Connection},
    requests::internal::{Asker, ask_group, ask_urgently, malformed},
};

/// A parsed FUNCTION subcommand.
enum Wish {
    /// A read (LIST or DUMP) that any one group answers.
    Read(Id, Vec<Bytes>),
    Stats,
    /// FUNCTION LOAD: a group first compiles the code, then meta stores the library.
    Load {
        code: Bytes,
        replace: bool,
        joins: bool,
    },
    Restore {
        payload: Bytes,
        policy: RestorePolicy,
    },
    Change(LibraryChange),
}

pub fn run(front: &mut Front, args: &[&[u8]], call: Call) {
    let librarian = Librarian::of(front);
    let wish = match librarian.wish(call.spec.id, args) {
        Ok(wish) => wish,
        Err(reply) => return front.reply(&reply),
    };
    let token = front.open(call);
    front.conn.run_later(
        token,
        front.session.protocol,
        async move { librarian.fulfil(call.spec, wish).await },
    );
}

/// Returns true if the client uses the cluster listener of a node that knows no node with slots. To its
/// clients, such a node looks empty.
fn is_apart(front: &Front) -> bool {
    let mut apart = false;
    if front.session.side == Side::Cluster {
        front.conn.worker.backend.with_announced(&mut |announced| apart = announced.is_empty());
    }
    apart
}

/// Returns the reply of FUNCTION DUMP or LIST on a node that shows no libraries.
fn without_libraries(id: Id) -> Option<Reply> {
    match id {
        Id::FunctionDump => Some(Reply::Bulk(functions::empty_payload())),
        Id::FunctionList => Some(Reply::Array(Vec::new())),
        _ => None,
    }
}

/// Parses a FUNCTION subcommand. With `joins`, a change that has already been made is not an error.
fn wish(id: Id, args: &[&[u8]], joins: bool) -> Result<Wish, Reply> {
    let table = Args::new(args);
    let copy = |arg: &[u8]| Bytes::copy_from_slice(arg);
    Ok(match id {
        Id::FunctionList => {
            functions::listing(&table)?;
            Wish::Read(Id::ListLibraries, args.iter().map(|arg| copy(arg)).collect())
        }
        Id::FunctionDump => Wish::Read(Id::DumpLibraries, Vec::new()),
        Id::FunctionStats => Wish::Stats,
        Id::FunctionLoad => {
            let (code, replace) = functions::loading(&table)?;
            Wish::Load { code: copy(code), replace, joins }
        }
        Id::FunctionRestore => {
            let (payload, policy) = functions::restoring(&table)?;
            let policy = match policy {
                functions::Policy::Append if joins => RestorePolicy::Join,
                functions::Policy::Append => RestorePolicy::Append,
                functions::Policy::Replace => RestorePolicy::Replace,
                functions::Policy::Flush => RestorePolicy::Flush,
            };
            Wish::Restore { payload: copy(payload), policy }
        }
        Id::FunctionDelete => {
            // A lossy conversion is harmless: library names are always valid UTF-8.
            let name = String::from_utf8_lossy(args[1]).into_owned();
            Wish::Change(LibraryChange::Delete { name, joins })
        }
        Id::FunctionFlush => {
            functions::flushing(&table)?;
            Wish::Change(LibraryChange::Flush)
        }
        _ => return Err(super::surplus("function", args)),
    })
}

/// Executes FUNCTION subcommands for one client.
pub struct Librarian {
    conn: Rc<Connection>,
    backend: Rc<dyn Submit>,
    asker: Asker,
    /// True if this node knows no node with slots, and so shows no libraries.
    is_apart: bool,
    /// True on the cluster listener, where clients repeat each change on every master although the first call
    /// changes the whole cluster.
    joins: bool,
}

impl Librarian {
    pub fn of(front: &Front) -> Self {
        let (conn, backend) = (front.conn.clone(), front.conn.worker.backend.clone());
        let joins = front.session.side == Side::Cluster;
        Self { conn, backend, asker: front.asker(), is_apart: is_apart(front), joins }
    }

    /// Parses and executes a FUNCTION subcommand.
    pub async fn execute(&self, spec: &Spec, args: &[&[u8]]) -> Reply {
        match self.wish(spec.id, args) {
            Ok(wish) => self.fulfil(spec, wish).await,
            Err(reply) => reply,
        }
    }

    /// Parses a FUNCTION subcommand. `Err` holds the final reply if nothing needs to be executed.
    fn wish(&self, id: Id, args: &[&[u8]]) -> Result<Wish, Reply> {
        match without_libraries(id).filter(|_| self.is_apart) {
            Some(reply) => Err(reply),
            None => wish(id, args, self.joins),
        }
    }

    async fn fulfil(&self, spec: &Spec, wish: Wish) -> Reply {
        self.fulfilled(spec, wish).await.unwrap_or_else(|refusal| refusal)
    }

    async fn fulfilled(&self, spec: &Spec, wish: Wish) -> Result<Reply, Reply> {
        match wish {
            Wish::Read(id, args) => self.ask(id, args, self.asker.protocol).await.map(Reply::Raw),
            Wish::Stats => self.stats().await,
            Wish::Change(change) => self.change(spec, change).await.map(|()| Reply::OK),
            Wish::Load { code, replace, joins } => {
                // With REPLACE the group skips its check for an existing library, which leaves that decision
                // to meta.
                let replaces = (replace || joins).then(|| Bytes::from_static(b"REPLACE"));
                let args = std::iter::once(code).chain(replaces).collect();
                let library = record(self.read(Id::ReadLibrary, args).await?)?;
                let name = library.name.clone();
                self.change(spec, LibraryChange::Load { library, replace, joins }).await?;
                Ok(Reply::bulk(name))
            }
            Wish::Restore { payload, policy } => {
                let Reply::Array(read) = self.read(Id::ReadLibraries, vec![payload]).await? else {
                    return Err(malformed());
                };
                let libraries = read.into_iter().map(record).collect::<Result<_, _>>()?;
                self.change(spec, LibraryChange::Restore { libraries, policy }).await?;
                Ok(Reply::OK)
            }
        }
    }

    async fn change(&self, spec: &Spec, change: LibraryChange) -> Result<(), Reply> {
        authorization::confirm(&self.conn, spec).await?;
        self.conn.worker.cluster.change_libraries(change).await
    }

    /// Executes FUNCTION STATS. All groups have the same libraries, so it prefers the reply of a group that
    /// is running a function.
    async fn stats(&self) -> Result<Reply, Reply> {
        let protocol = self.asker.protocol;
        let answers = ask_urgently(&*self.backend, Id::LibraryStats, &[], protocol).await;
        let mut answers: Vec<_> = answers.into_iter().flatten().collect();
        let running = answers.iter().position(|answer| runs_something(answer, protocol)).unwrap_or(0);
        match answers.is_empty() {
            true => Err(RouteError::NO_CLUSTER.into()),
            false => Ok(Reply::Raw(answers.swap_remove(running))),
        }
    }

    /// Sends an internal command to one group and parses the reply. An error reply becomes `Err`.
    async fn read(&self, id: Id, args: Vec<Bytes>) -> Result<Reply, Reply> {
        let bytes = self.ask(id, args, Protocol::Resp2).await?;
        match resp::parse(&bytes, Protocol::Resp2) {
            Ok(Some((error @ Reply::Error(_), _))) => Err(error),
            Ok(Some((reply, _))) => Ok(reply),
            _ => Err(malformed()),
        }
    }

    async fn ask(&self, id: Id, args: Vec<Bytes>, protocol: Protocol) -> Result<Bytes, Reply> {
        let group = self.backend.groups().first().copied().ok_or(RouteError::NO_CLUSTER)?;
        let asker = Asker { protocol, ..self.asker };
        ask_group(&*self.backend, asker, group, id, args).await.map_err(Reply::from)
    }
}

/// Returns true if a FUNCTION STATS reply names a running function.
fn runs_something(answer: &Bytes, protocol: Protocol) -> bool {
    match resp::parse(answer, protocol) {
        Ok(Some((Reply::Map(fields), _))) => fields.first().is_some_and(|(_, running)| is_something(running)),
        Ok(Some((Reply::Array(items), _))) => items.get(1).is_some_and(is_something),
        _ => false,
    }
}

fn is_something(reply: &Reply) -> bool {
    !matches!(reply, Reply::Null | Reply::NullArray)
}

/// Converts a group's description of a library (name, function names, stored form) into the record that meta
/// keeps.
fn record(described: Reply) -> Result<LibraryRecord, Reply> {
    let Reply::Array(fields) = described else { return Err(malformed()) };
    let Ok([Reply::Bulk(name), Reply::Array(functions), Reply::Bulk(stored)]) =
        <[Reply; 3]>::try_from(fields)
    else {
        return Err(malformed());
    };
    let functions = functions.into_iter().map(|function| match function {
        Reply::Bulk(name) => text(&name),
        _ => Err(malformed()),
    });
    Ok(LibraryRecord {
        name: text(&name)?,
        functions: functions.collect::<Result<_, _>>()?,
        stored: stored.to_vec(),
    })
}

/// Converts a library or function name to a string. Valid names have only letters, digits and underscores.
fn text(name: &[u8]) -> Result<String, Reply> {
    String::from_utf8(name.to_vec()).map_err(|_| malformed())
}
