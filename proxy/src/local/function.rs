//! The FUNCTION command. Meta stores the libraries and every group has a copy in its log. So any group can
//! serve reads, and can load a library's code to find the function names that meta needs.

use std::rc::Rc;

use bytes::Bytes;
use commands::{Args, CommandError, Id, Spec, functions, wire};
use import::live::Status;
use proto::v1::ImportPhase;
use resp::{Protocol, Reply};
use topology::{Libraries, LibraryChange, LibraryRecord, RestorePolicy};

use crate::{
    backend_api::{RouteError, Submit},
    clients::Keyspace,
    connection::{ClientContext, Connection},
    local::{import::role, journal::Groups},
    requests::internal::{Caller, malformed_reply, send_to_group, send_urgent},
    worker::Call,
};

/// A parsed FUNCTION subcommand.
enum FunctionCommand {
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

pub fn run(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let executor = FunctionExecutor::of(ctx);
    let command = match executor.parse(call.spec.id, args) {
        Ok(command) => command,
        Err(reply) => return ctx.reply(&reply),
    };
    ctx.reply_async(call, async move { executor.run(call.spec, command).await });
}

/// Returns true if the client uses the cluster listener of a node that knows no node with slots. To its
/// clients, such a node looks empty.
fn is_isolated(ctx: &ClientContext) -> bool {
    let mut isolated = false;
    if ctx.session.keyspace == Keyspace::Announced {
        ctx.worker.backend.with_announced(&mut |announced| isolated = announced.is_empty());
    }
    isolated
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
fn parse(id: Id, args: &[&[u8]], joins: bool) -> Result<FunctionCommand, Reply> {
    let table = Args::new(args);
    let copy = |arg: &[u8]| Bytes::copy_from_slice(arg);
    Ok(match id {
        Id::FunctionList => {
            functions::parse_list(&table)?;
            FunctionCommand::Read(Id::ListLibraries, args.iter().map(|arg| copy(arg)).collect())
        }
        Id::FunctionDump => FunctionCommand::Read(Id::DumpLibraries, Vec::new()),
        Id::FunctionStats => FunctionCommand::Stats,
        Id::FunctionLoad => {
            let (code, replace) = functions::parse_load(&table)?;
            FunctionCommand::Load { code: copy(code), replace, joins }
        }
        Id::FunctionRestore => {
            let (payload, policy) = functions::parse_restore(&table)?;
            let policy = match policy {
                functions::Policy::Append if joins => RestorePolicy::Join,
                functions::Policy::Append => RestorePolicy::Append,
                functions::Policy::Replace => RestorePolicy::Replace,
                functions::Policy::Flush => RestorePolicy::Flush,
            };
            FunctionCommand::Restore { payload: copy(payload), policy }
        }
        Id::FunctionDelete => {
            // A lossy conversion is harmless: library names are always valid UTF-8.
            let name = String::from_utf8_lossy(args[1]).into_owned();
            FunctionCommand::Change(LibraryChange::Delete { name, joins })
        }
        Id::FunctionFlush => {
            functions::parse_flush(&table)?;
            FunctionCommand::Change(LibraryChange::Flush)
        }
        _ => return Err(super::too_many_args("function", args)),
    })
}

/// Executes FUNCTION subcommands for one client.
pub struct FunctionExecutor {
    conn: Rc<Connection>,
    backend: Rc<dyn Submit>,
    caller: Caller,
    /// True if this node knows no node with slots, and so shows no libraries.
    is_isolated: bool,
    /// True on the cluster listener, where clients repeat each change on every master although the first call
    /// changes the whole cluster.
    joins: bool,
    /// The way to the state of an import; `None` if there can be none, or if this client does its work.
    markers: Option<Groups>,
}

impl FunctionExecutor {
    pub fn of(ctx: &ClientContext) -> Self {
        let conn = ctx.conn.clone();
        let backend = ctx.worker.backend.clone();
        let joins = ctx.session.keyspace == Keyspace::Announced;
        let markers = (ctx.session.wire_flags & wire::FLAG_IMPORT == 0).then(|| Groups::of(ctx));
        Self { conn, backend, caller: ctx.caller(), is_isolated: is_isolated(ctx), joins, markers }
    }

    /// Parses and executes a FUNCTION subcommand.
    pub async fn execute(&self, spec: &Spec, args: &[&[u8]]) -> Reply {
        match self.parse(spec.id, args) {
            Ok(command) => self.run(spec, command).await,
            Err(reply) => reply,
        }
    }

    /// Parses a FUNCTION subcommand. `Err` holds the final reply if nothing needs to be executed.
    fn parse(&self, id: Id, args: &[&[u8]]) -> Result<FunctionCommand, Reply> {
        match without_libraries(id).filter(|_| self.is_isolated) {
            Some(reply) => Err(reply),
            None => parse(id, args, self.joins),
        }
    }

    async fn run(&self, spec: &Spec, command: FunctionCommand) -> Reply {
        self.try_run(spec, command).await.unwrap_or_else(|refusal| refusal)
    }

    async fn try_run(&self, spec: &Spec, command: FunctionCommand) -> Result<Reply, Reply> {
        match command {
            FunctionCommand::Read(id, args) => {
                self.send(id, args, self.caller.protocol).await.map(Reply::Raw)
            }
            FunctionCommand::Stats => self.stats().await,
            FunctionCommand::Change(change) => self.change(spec, change).await.map(|()| Reply::OK),
            FunctionCommand::Load { code, replace, joins } => {
                // With REPLACE the group skips its check for an existing library, which leaves that decision
                // to meta.
                let replaces = (replace || joins).then(|| Bytes::from_static(b"REPLACE"));
                let args = std::iter::once(code).chain(replaces).collect();
                let library = record(self.read(Id::ReadLibrary, args).await?)?;
                let name = library.name.clone();
                self.change(spec, LibraryChange::Load { library, replace, joins }).await?;
                Ok(Reply::bulk(name))
            }
            FunctionCommand::Restore { payload, policy } => {
                let libraries = self.records(payload).await?;
                self.change(spec, LibraryChange::Restore { libraries, policy }).await?;
                Ok(Reply::OK)
            }
        }
    }

    async fn change(&self, spec: &Spec, change: LibraryChange) -> Result<(), Reply> {
        self.conn.confirm_permission(spec).await?;
        match self.refusal_by_import(&change).await? {
            None => {
                self.conn.worker.cluster.change_libraries(change).await?;
                role::confirm(self.markers.as_ref()).await
            }
            // Many applications load their libraries at each start.
            Some(_) if self.changes_nothing(&change).await? => Ok(()),
            Some(refusal) => Err(refusal.into()),
        }
    }

    /// Returns the error with which a live import keeps this client from making a change.
    async fn refusal_by_import(&self, change: &LibraryChange) -> Result<Option<CommandError>, Reply> {
        let Some(groups) = &self.markers else { return Ok(None) };
        let marker = role::read(groups).await?;
        let status = Status::from((*marker).clone());
        // A library of the cluster's own may be in the way of the origin's.
        let deletes_own = !status.is_standby()
            && matches!(change, LibraryChange::Delete { name, .. } if !status.notes.libraries.contains(name));
        Ok(match status.access {
            _ if status.is_unfinished() && (status.skips_libraries() || deletes_own) => None,
            ImportPhase::ImportLoading => Some(CommandError::Importing),
            ImportPhase::ImportFinished if self.reaches_spared(change, &status).await? => {
                Some(CommandError::OnlyAtOrigin)
            }
            phase => phase.is_read_only().then_some(CommandError::ReadOnly).or_else(|| role::fence(&marker)),
        })
    }

    /// Returns true if a change would succeed and leave the libraries as they are.
    async fn changes_nothing(&self, change: &LibraryChange) -> Result<bool, Reply> {
        Ok(self.libraries().await?.apply(change) == Ok(false))
    }

    /// Returns true if the way back would repeat a change on a library that only the origin has, or on its functions.
    async fn reaches_spared(&self, change: &LibraryChange, status: &Status) -> Result<bool, Reply> {
        let notes = &status.notes;
        if notes.spared_libraries.is_empty() {
            return Ok(false);
        }
        let before = self.libraries().await?;
        let mut after = before.clone();
        // Meta gives a change that is not possible its own error.
        if after.apply(change).is_err() {
            return Ok(false);
        }
        let is_taken = |name: &String| notes.spared_functions.iter().any(|it| it.eq_ignore_ascii_case(name));
        let mut deleted = before.iter().filter(|old| after.iter().all(|new| new.name != old.name));
        let mut loaded = after.iter().filter(|new| before.iter().all(|old| old != *new));
        Ok(deleted.any(|it| notes.spared_libraries.contains(&it.name))
            || loaded
                .any(|it| notes.spared_libraries.contains(&it.name) || it.functions.iter().any(is_taken)))
    }

    /// Returns the libraries that the cluster has now.
    async fn libraries(&self) -> Result<Libraries, Reply> {
        let Reply::Bulk(payload) = self.read(Id::DumpLibraries, Vec::new()).await? else {
            return Err(malformed_reply());
        };
        let present =
            LibraryChange::Restore { libraries: self.records(payload).await?, policy: RestorePolicy::Flush };
        let mut libraries = Libraries::default();
        libraries.apply(&present).map_err(|_| malformed_reply())?;
        Ok(libraries)
    }

    /// Lets a group compile the libraries of a FUNCTION DUMP payload.
    async fn records(&self, payload: Bytes) -> Result<Vec<LibraryRecord>, Reply> {
        let Reply::Array(read) = self.read(Id::ReadLibraries, vec![payload]).await? else {
            return Err(malformed_reply());
        };
        read.into_iter().map(record).collect()
    }

    /// Executes FUNCTION STATS. All groups have the same libraries, so it prefers the reply of a group that
    /// is running a function.
    async fn stats(&self) -> Result<Reply, Reply> {
        let protocol = self.caller.protocol;
        let answers = send_urgent(&*self.backend, Id::LibraryStats, &[], protocol).await;
        let mut answers: Vec<_> = answers.into_iter().flatten().collect();
        let running = answers.iter().position(|answer| has_running_function(answer, protocol)).unwrap_or(0);
        match answers.is_empty() {
            true => Err(RouteError::NO_CLUSTER.into()),
            false => Ok(Reply::Raw(answers.swap_remove(running))),
        }
    }

    /// Sends an internal command to one group and parses the reply. An error reply becomes `Err`.
    async fn read(&self, id: Id, args: Vec<Bytes>) -> Result<Reply, Reply> {
        let bytes = self.send(id, args, Protocol::Resp2).await?;
        match resp::parse(&bytes, Protocol::Resp2) {
            Ok(Some((error @ Reply::Error(_), _))) => Err(error),
            Ok(Some((reply, _))) => Ok(reply),
            _ => Err(malformed_reply()),
        }
    }

    async fn send(&self, id: Id, args: Vec<Bytes>, protocol: Protocol) -> Result<Bytes, Reply> {
        let group = self.backend.groups().first().copied().ok_or(RouteError::NO_CLUSTER)?;
        let caller = Caller { protocol, ..self.caller };
        send_to_group(&*self.backend, caller, group, id, args).await.map_err(Reply::from)
    }
}

/// Returns true if a FUNCTION STATS reply names a running function.
fn has_running_function(answer: &Bytes, protocol: Protocol) -> bool {
    match resp::parse(answer, protocol) {
        Ok(Some((Reply::Map(fields), _))) => fields.first().is_some_and(|(_, running)| is_present(running)),
        Ok(Some((Reply::Array(items), _))) => items.get(1).is_some_and(is_present),
        _ => false,
    }
}

fn is_present(reply: &Reply) -> bool {
    !matches!(reply, Reply::Null | Reply::NullArray)
}

/// Converts a group's description of a library (name, function names, stored form) into the record that meta
/// keeps.
fn record(description: Reply) -> Result<LibraryRecord, Reply> {
    let Reply::Array(fields) = description else { return Err(malformed_reply()) };
    let Ok([Reply::Bulk(name), Reply::Array(functions), Reply::Bulk(stored)]) =
        <[Reply; 3]>::try_from(fields)
    else {
        return Err(malformed_reply());
    };
    let functions = functions.into_iter().map(|function| match function {
        Reply::Bulk(name) => text(&name),
        _ => Err(malformed_reply()),
    });
    Ok(LibraryRecord {
        name: text(&name)?,
        functions: functions.collect::<Result<_, _>>()?,
        stored: stored.to_vec(),
    })
}

/// Converts a library or function name to a string. Valid names have only letters, digits and underscores.
fn text(name: &[u8]) -> Result<String, Reply> {
    String::from_utf8(name.to_vec()).map_err(|_| malformed_reply())
}
