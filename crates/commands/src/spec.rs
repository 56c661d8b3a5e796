//! [`Spec`], the row type of the command table, and the builders with which rows are written.

use datatypes::{EncodingLimits, ReadView, Slot, Type, WriteView, slot_of};
use resp::{Protocol, Reply};

use crate::blocking::Timeout;
use crate::doc::{Arg, Deprecated, Doc, Group};
use crate::flags::{Categories, Flags, flag};
use crate::handler::keyspace;
use crate::keyspec::{Begin, Find, KeyShape, KeySpec, key_flag};
use crate::namespace::Spread;
use crate::{Args, CommandError, Id};

pub type ReadFn = fn(&mut dyn ReadView, &Args<'_>, &Cx) -> Result<Reply, CommandError>;
pub type WriteFn = fn(&mut dyn WriteView, &Args<'_>, &Cx) -> Result<Reply, CommandError>;
/// A function that derives the [`key_flag`] bits of a command's keys from its arguments.
pub type KeyFlagsFn = fn(&[&[u8]]) -> u16;

/// The context in which a handler executes one command.
#[derive(Debug, Clone, Copy)]
pub struct Cx {
    /// The group's current time in Unix milliseconds, which decides expiry.
    pub now_ms: u64,
    /// The milliseconds that are added to each new TTL, because `now_ms` may prove to be so far behind (ADR 24).
    pub ttl_margin_ms: u64,
    /// True if the calling script has read `now_ms`, and so may derive deadlines from it.
    pub has_read_time: bool,
    /// The command's database. Handlers need its [stored number](Self::for_store).
    pub db: u8,
    /// The number of databases that the cluster has.
    pub databases: u8,
    /// A random seed that is new for each execution.
    pub seed: u64,
    pub protocol: Protocol,
    /// True if a Lua script calls the command.
    pub in_script: bool,
    pub reach: Reach,
    /// The size limits up to which written collections keep their compact encoding.
    pub limits: EncodingLimits,
    /// The place for a long reply, if the command's caller only sends that on.
    pub spool: Option<Spool>,
}

/// A function that appends bytes to a spool, and returns their offset there. It returns `None` if the spool has no room.
pub type Spool = fn(&[u8]) -> Option<u64>;

impl Cx {
    /// Returns the milliseconds to add to a new deadline, so that it does not come early if it counts from `now_ms`. A
    /// deadline that has passed gets none, because it is meant to delete.
    #[inline]
    pub fn margin_ms(&self, deadline_ms: u64, is_relative: bool) -> u64 {
        if deadline_ms > self.now_ms && (is_relative || self.has_read_time) { self.ttl_margin_ms } else { 0 }
    }

    /// Replaces the database that the client has selected by the number under which `kv` stores it.
    #[inline]
    pub fn for_store(self, kv: &(impl datatypes::Kv + ?Sized)) -> Self {
        Self { db: kv.databases().stored(self.db), ..self }
    }
}

/// The keys that a command may access besides those in its arguments, as SORT does with BY and GET patterns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// The command may access keys in the slot of its own keys, because its client is a cluster client.
    Slot,
    /// The command may access any key: its client sees a single keyspace, and this group holds all of it.
    All,
    /// The client sees a single keyspace, but this group holds only part of it, so keys in other slots may be
    /// out of reach.
    Partial,
}

/// The function with which a storage node executes a command. A read handler gets a read-only view of the
/// data.
#[derive(Debug, Clone, Copy)]
pub enum Handler {
    Read(ReadFn),
    Write(WriteFn),
}

/// The component that executes a command, together with its handler.
#[derive(Debug, Clone, Copy)]
pub enum Kind {
    /// The group that serves the keys' slot executes this read.
    Read(ReadFn),
    /// The group that serves the keys' slot executes this write and replicates its effects through the log.
    Write(WriteFn),
    /// Every group with keys that the client can see executes the command, and the proxy merges the replies.
    Broadcast { handler: Handler, merge: Merge },
    /// The evaluator of the keys' group executes the command itself, because it involves other commands or
    /// the group's state.
    Group { command: GroupCommand, writes: bool },
    /// The proxy executes the command itself, with the function that its own table has for the row's id.
    Local,
    /// The row only holds subcommands and cannot be executed; `resolve` never returns such a row.
    Container,
}

/// A command that a group's evaluator executes itself instead of calling a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupCommand {
    /// Returns one token for each key of WATCH, which EXEC later uses to detect changes.
    Watch,
    /// Executes a MULTI … EXEC transaction, encoded as described at [`crate::wire::put_watched`].
    Transaction,
    /// Unblocks the blocking command that was sent in the same session.
    StopWaiting,
    Script(ScriptCommand),
    /// Reports the group's replication progress for WAIT and WAITAOF ([`crate::replication`]).
    Replication,
    /// Runs a command on the group's shards of a namespace ([`crate::namespace`]).
    Spread,
    /// Returns a group's statistics for INFO, in this order: stored scripts, expired keys, keyspace hits and
    /// keyspace misses; for each database the number of keys and of keys with an expiry; for each database an
    /// estimate of their remaining time to live in milliseconds.
    Stats,
    /// Reads or changes the marker of a live import.
    Marker,
    /// Reads the journal, or changes for whom it is kept.
    Journal,
    /// Runs a long query of a search index on another thread. The arguments are its time, the milliseconds that it may take, and
    /// those of `searchpart`.
    Reader,
}

/// A command about Lua scripts or functions that a group's evaluator executes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ScriptCommand {
    /// Runs a script given as source code (EVAL, EVAL_RO).
    Eval,
    /// Runs a stored script given by its SHA-1 digest (EVALSHA, EVALSHA_RO).
    EvalSha,
    /// Calls a library function (FCALL, FCALL_RO).
    Call,
    /// Stores a script in this group for SCRIPT LOAD. The next two variants serve SCRIPT EXISTS and SCRIPT
    /// FLUSH.
    Store,
    Exists,
    Flush,
    /// Lists the libraries for FUNCTION LIST. Any group can serve this, and also FUNCTION DUMP and STATS.
    ListLibraries,
    DumpLibraries,
    LibraryStats,
    /// Stops the script running in this group, for SCRIPT KILL and FUNCTION KILL.
    Kill,
    /// Loads a library's code to learn which functions it registers, before meta stores the library. The next
    /// variant does so for all libraries in a FUNCTION RESTORE payload.
    ReadLibrary,
    ReadLibraries,
}

/// The way the proxy merges the replies of several groups into one reply.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// The array elements are put back into the order of the keys in the request.
    ByKeyOrder,
    /// The integer replies are added.
    Sum,
    /// The result is OK if all replies are OK, and the first error otherwise.
    AllOk,
    /// The array replies are concatenated.
    Concat,
    /// SCAN visits one group at a time, in slot order. The proxy sends the arguments `cursor end-slot
    /// [options]`, where the slots `cursor >> 39 .. end-slot` belong to one group; cursor 0 in the reply
    /// means that this slot range is exhausted.
    Scan,
    /// The result is one of the non-null replies, chosen at random (for RANDOMKEY).
    RandomKey,
    /// The command concerns search indexes. The proxy merges the answers to an inquiry, and sends a change to one group.
    Search,
}

/// One row of the command table: the complete definition of a command.
#[derive(Debug, Clone, Copy)]
pub struct Spec {
    pub id: Id,
    /// The command's name in lower case; `container|name` for a subcommand.
    pub full_name: &'static str,
    /// The number of arguments including the command's name, as in Redis; a negative number is a minimum.
    pub arity: i32,
    pub flags: Flags,
    pub keys: &'static [KeySpec],
    /// The function that computes the key flags, if they depend on the arguments (`variable_flags` in Redis).
    pub variable_key_flags: Option<KeyFlagsFn>,
    pub kind: Kind,
    /// The way to merge the replies if the proxy may split the command by the groups of its keys; `None` if
    /// it must not be split.
    pub split: Option<Merge>,
    /// The way the command is routed on a namespace; `None` if namespaces do not support the command.
    pub spread: Option<Spread>,
    /// The position of the timeout argument, if the command can block.
    pub timeout: Option<Timeout>,
    /// The type of value that a blocking command waits for.
    pub blocks_on_type: Option<Type>,
    /// True if the blocked command is also woken when a key that it waits for is deleted.
    pub on_nokey: bool,
    /// True for a command of the proxy that cannot run before the proxy knows the groups.
    pub needs_groups: bool,
    /// The command's ACL categories that its flags do not imply.
    pub explicit_categories: u32,
    pub tips: &'static [&'static str],
    pub doc: Doc,
    pub subcommands: &'static [Spec],
    /// True for a command that only proxies send to storage nodes; clients cannot call it.
    pub internal: bool,
}

impl Spec {
    /// Returns the command's name; for a subcommand, only the part after the `|`.
    pub fn name(&self) -> &'static str {
        self.full_name.split_once('|').map_or(self.full_name, |(_, name)| name)
    }

    /// Returns the name of the top-level command, such as `config` for `config|get`.
    pub fn container(&self) -> &'static str {
        self.full_name.split_once('|').map_or(self.full_name, |(container, _)| container)
    }

    /// Returns true if `argc` arguments, including the command's name, satisfy the arity.
    #[inline]
    pub fn accepts(&self, argc: usize) -> bool {
        let arity = self.arity.unsigned_abs() as usize;
        if self.arity >= 0 { argc == arity } else { argc >= arity }
    }

    /// Returns false if the last key of a command such as MSET lacks its value; `argc` excludes the command's
    /// name.
    pub fn completes_pairs(&self, argc: usize) -> bool {
        let series = self.keys.iter().find_map(KeySpec::open_step);
        series.is_none_or(|(first, step)| (argc + 1 - first).is_multiple_of(step))
    }

    /// Returns how the keys divide `args`, for splitting the command by group. Returns `None` unless the command
    /// has exactly one key spec and that spec locates its keys in `args`.
    pub fn split_shape(&self, args: &[&[u8]]) -> Option<KeyShape> {
        let [keys] = self.keys else { return None };
        keys.shape(args)
    }

    /// Returns the indices of the keys in `args`, which exclude the command's name.
    pub fn key_positions<'a>(&self, args: &'a [&'a [u8]]) -> impl Iterator<Item = usize> + use<'a> {
        self.keys.iter().flat_map(move |spec| spec.indices(args))
    }

    /// Returns the [`key_flag`] bits with which the command, given `args`, uses the keys of its key spec `keys`.
    pub fn key_flags(&self, keys: &KeySpec, args: &[&[u8]]) -> u16 {
        self.variable_key_flags.map_or(keys.flags, |flags_of| flags_of(args))
    }

    /// Returns the indices in `args` of the keys that a blocking command waits for, which are the keys that
    /// it reads.
    pub fn blocking_key_positions<'a>(&self, args: &'a [&'a [u8]]) -> impl Iterator<Item = usize> + use<'a> {
        let awaited = self.keys.iter().filter(|spec| spec.flags & key_flag::ACCESS != 0);
        awaited.flat_map(move |spec| spec.indices(args))
    }

    /// Returns the slot of the keys in `args`: `None` if there are no keys, and CROSSSLOT if they are in
    /// different slots.
    pub fn slot(&self, args: &[&[u8]]) -> Result<Option<Slot>, CommandError> {
        let mut slots = self.key_positions(args).map(|at| slot_of(args[at]));
        let Some(first) = slots.next() else { return Ok(None) };
        if slots.all(|slot| slot == first) { Ok(Some(first)) } else { Err(CommandError::CrossSlot) }
    }

    /// Returns an error if the command uses a second database, which cluster mode does not have.
    pub fn check_one_database(&self, args: &[&[u8]]) -> Result<(), CommandError> {
        match self.id {
            Id::Move | Id::Swapdb => Err(CommandError::NotInCluster(self.full_name)),
            Id::Copy if keyspace::copies_elsewhere(&Args::new(args)) => Err(CommandError::CopyInCluster),
            _ => Ok(()),
        }
    }

    /// Returns the handler with which a storage node executes the command, if the command has one.
    #[inline]
    pub fn handler(&self) -> Option<Handler> {
        match self.kind {
            Kind::Read(handler) => Some(Handler::Read(handler)),
            Kind::Write(handler) => Some(Handler::Write(handler)),
            Kind::Broadcast { handler, .. } => Some(handler),
            Kind::Group { .. } | Kind::Local | Kind::Container => None,
        }
    }

    /// Returns true if the command applies to all keys of a database, like DBSIZE, instead of keys in its
    /// arguments.
    pub fn is_database_wide(&self) -> bool {
        matches!(self.kind, Kind::Broadcast { .. })
    }

    /// Returns true if the command reads or changes search indexes in groups.
    pub fn is_search(&self) -> bool {
        matches!(self.kind, Kind::Broadcast { merge: Merge::Search, .. })
    }

    /// Returns the [`GroupCommand`] if a group's evaluator executes this command itself.
    #[inline]
    pub fn group_command(&self) -> Option<GroupCommand> {
        match self.kind {
            Kind::Group { command, .. } => Some(command),
            _ => None,
        }
    }

    #[inline]
    pub fn is_write(&self) -> bool {
        matches!(self.handler(), Some(Handler::Write(_)))
            || matches!(self.kind, Kind::Group { writes: true, .. })
    }

    pub fn categories(&self) -> Categories {
        Categories::implied(self.flags, self.explicit_categories)
    }

    /// Returns the row of the subcommand `name`, ignoring case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands.iter().find(|sub| sub.name().as_bytes().eq_ignore_ascii_case(name))
    }
}

/// The documentation group and the ACL categories that the rows of a command family share.
pub(crate) struct Family {
    pub group: Group,
    /// The [`crate::flags::category`] bits of the family's commands. As in Redis, containers do not get them.
    pub categories: u32,
}

impl Family {
    /// Returns the rows as members of this family. A list of subcommands needs its own call.
    pub const fn rows<const N: usize>(&self, mut rows: [Spec; N]) -> [Spec; N] {
        let mut at = 0;
        while at < N {
            let row = &mut rows[at];
            if !matches!(self.group, Group::Generic) {
                row.doc.group = self.group;
            }
            if !matches!(row.kind, Kind::Container) {
                row.explicit_categories |= self.categories;
            }
            at += 1;
        }
        rows
    }
}

pub(crate) const fn exactly(argc: i32) -> i32 {
    argc
}

pub(crate) const fn at_least(argc: i32) -> i32 {
    -argc
}

pub(crate) const fn read(
    id: Id,
    name: &'static str,
    arity: i32,
    keys: &'static [KeySpec],
    handler: ReadFn,
) -> Spec {
    let mut row = new(id, name, arity, Kind::Read(handler)).flags(flag::READONLY);
    row.keys = keys;
    row
}

pub(crate) const fn write(
    id: Id,
    name: &'static str,
    arity: i32,
    keys: &'static [KeySpec],
    handler: WriteFn,
) -> Spec {
    let mut row = new(id, name, arity, Kind::Write(handler)).flags(flag::WRITE);
    row.keys = keys;
    row
}

pub(crate) const fn broadcast_read(
    id: Id,
    name: &'static str,
    arity: i32,
    handler: ReadFn,
    merge: Merge,
) -> Spec {
    new(id, name, arity, Kind::Broadcast { handler: Handler::Read(handler), merge }).flags(flag::READONLY)
}

pub(crate) const fn broadcast_write(
    id: Id,
    name: &'static str,
    arity: i32,
    handler: WriteFn,
    merge: Merge,
) -> Spec {
    new(id, name, arity, Kind::Broadcast { handler: Handler::Write(handler), merge }).flags(flag::WRITE)
}

pub(crate) const fn group(
    id: Id,
    name: &'static str,
    arity: i32,
    keys: &'static [KeySpec],
    kind: Kind,
) -> Spec {
    let mut row = new(id, name, arity, kind);
    row.keys = keys;
    row
}

pub(crate) const fn script(command: ScriptCommand, writes: bool) -> Kind {
    Kind::Group { command: GroupCommand::Script(command), writes }
}

pub(crate) const fn local(id: Id, name: &'static str, arity: i32) -> Spec {
    new(id, name, arity, Kind::Local)
}

/// Returns the row of a container's HELP subcommand, whose reply derives from the container's rows.
pub(crate) const fn help(id: Id, name: &'static str, since: &'static str) -> Spec {
    local(id, name, exactly(2)).flags(flag::LOADING | flag::STALE).doc(
        since,
        "O(1)",
        "Lists the subcommands.",
    )
}

pub(crate) const fn container(id: Id, name: &'static str, subcommands: &'static [Spec]) -> Spec {
    new(id, name, at_least(2), Kind::Container).subcommands(subcommands)
}

const fn new(id: Id, full_name: &'static str, arity: i32, kind: Kind) -> Spec {
    Spec {
        id,
        full_name,
        arity,
        flags: Flags(0),
        keys: &[],
        variable_key_flags: None,
        kind,
        split: None,
        spread: None,
        timeout: None,
        blocks_on_type: None,
        on_nokey: false,
        needs_groups: false,
        explicit_categories: 0,
        tips: &[],
        doc: Doc {
            summary: "",
            since: "",
            group: Group::Generic,
            complexity: "",
            deprecated: None,
            system: false,
            args: &[],
        },
        subcommands: &[],
        internal: false,
    }
}

impl Spec {
    /// Adds command flags, given as [`flag`] bits, to the row.
    pub(crate) const fn flags(mut self, bits: u32) -> Self {
        self.flags = Flags(self.flags.0 | bits);
        self
    }

    /// Reports a write command as read-only, as Redis does for a command that writes only a cached result
    /// (PFCOUNT).
    pub(crate) const fn shown_as_read(mut self) -> Self {
        self.flags = Flags(self.flags.0 & !flag::WRITE | flag::READONLY);
        self
    }

    /// Marks the command as blocking until a key holds a value of type `blocks_on_type`. The handler tries once and
    /// returns [`CommandError::WouldBlock`] if there is no data yet.
    pub const fn blocking(mut self, timeout: Timeout, blocks_on_type: Type) -> Self {
        self.timeout = Some(timeout);
        self.blocks_on_type = Some(blocks_on_type);
        self.flags(flag::BLOCKING)
    }

    pub(crate) const fn on_nokey(mut self) -> Self {
        self.on_nokey = true;
        self
    }

    pub(crate) const fn needs_groups(mut self) -> Self {
        self.needs_groups = true;
        self
    }

    /// Adds ACL categories, given as [`crate::flags::category`] bits, to the row.
    pub(crate) const fn acl(mut self, bits: u32) -> Self {
        self.explicit_categories |= bits;
        self
    }

    /// Sets the key specs of a row whose constructor does not take them.
    pub(crate) const fn keys(mut self, keys: &'static [KeySpec]) -> Self {
        self.keys = keys;
        self
    }

    /// Makes the key flags depend on the arguments, for ACL checks and COMMAND GETKEYSANDFLAGS.
    pub(crate) const fn variable_key_flags(mut self, flags_of: KeyFlagsFn) -> Self {
        self.variable_key_flags = Some(flags_of);
        self
    }

    /// Lets the proxy split the command by the groups of its keys and merge the replies.
    ///
    /// A part consists of some keys with their values and the trailing arguments. The proxy does not rewrite
    /// leading arguments such as `numkeys`, so a row with any other key layout fails to compile.
    pub(crate) const fn split(mut self, merge: Merge) -> Self {
        assert!(
            matches!(
                self.keys,
                [KeySpec { begin: Begin::Index(1), find: Find::Range { last: ..0, .. }, .. }]
            ),
            "only a command whose arguments begin with an open range of keys can be split"
        );
        self.split = Some(merge);
        self
    }

    pub(crate) const fn spread(mut self, spread: Spread) -> Self {
        self.spread = Some(spread);
        self
    }

    pub(crate) const fn tips(mut self, tips: &'static [&'static str]) -> Self {
        self.tips = tips;
        self
    }

    pub(crate) const fn internal(mut self) -> Self {
        self.internal = true;
        self
    }

    pub(crate) const fn subcommands(mut self, subcommands: &'static [Spec]) -> Self {
        self.subcommands = subcommands;
        self
    }

    pub(crate) const fn doc(
        mut self,
        since: &'static str,
        complexity: &'static str,
        summary: &'static str,
    ) -> Self {
        self.doc.since = since;
        self.doc.complexity = complexity;
        self.doc.summary = summary;
        self
    }

    /// Moves a row of a generic family to another documentation group.
    pub(crate) const fn group(mut self, group: Group) -> Self {
        self.doc.group = group;
        self
    }

    pub(crate) const fn deprecated(mut self, since: &'static str, replaced_by: &'static str) -> Self {
        self.doc.deprecated = Some(Deprecated { since, replaced_by });
        self
    }

    pub(crate) const fn system(mut self) -> Self {
        self.doc.system = true;
        self
    }

    pub(crate) const fn args(mut self, args: &'static [Arg]) -> Self {
        self.doc.args = args;
        self
    }
}
