//! The [`Host`] that executes a script's commands on a key-value store, using the command table.

use std::time::Duration;

use commands::args::{database, int32};
use commands::flags::flag;
use commands::{
    Args, CommandError, Cx, Handler, Id, Spec, introspect, named,
    replication::{Progress, WaitRequest},
};
use datatypes::{SLOT_COUNT, Slot, TransactionView, slot_of};
use resp::Reply;

use crate::call_stats::CallStats;
use crate::host::{Call, Host, LogLevel, Rights};
use crate::info::ServerInfo;

const TOO_MANY_MESSAGES: &str = "ERR Script attempted to publish too much";

/// A callback for MONITOR that receives the database and arguments of each command before it is executed.
pub type Monitor<'a> = dyn FnMut(u8, &[&[u8]]) + 'a;
/// A callback for the audit trail that receives the database, row, arguments and reply of a command after its execution.
pub type Audit<'a> = dyn FnMut(u8, &Spec, &[&[u8]], &Reply) + 'a;

/// A callback for client-side caching that receives each key that the script reads.
pub type NoteRead<'a> = &'a dyn Fn(&[u8]);

/// Executes a script's commands through the command table. A failed command is rolled back.
pub struct TableHost<'a> {
    kv: &'a mut dyn TransactionView,
    cx: Cx,
    /// Returns true if this group serves a slot, so that the script may access its keys.
    serves: &'a dyn Fn(Slot) -> bool,
    /// True if the disk is full, so that commands that may need more space are refused.
    is_full: bool,
    /// Returns true if a key is, or is becoming, a namespace. Scripts may not access such keys.
    is_namespace: &'a dyn Fn(&[u8]) -> bool,
    /// True for clients of the plain listener, whose scripts may mix all slots of this group and use any
    /// database.
    any_slots: bool,
    /// The script's slot: that of its first declared key, or else of the first key it accessed.
    slot: Option<Slot>,
    log: &'a mut dyn FnMut(LogLevel, &[u8]),
    /// The ACL permissions of the script's user; `None` if the user may do everything.
    rights: Option<&'a dyn Rights>,
    /// The callback that receives the keys of read-only commands, for client-side caching.
    note_read: Option<NoteRead<'a>>,
    /// The callback that takes published messages; `None` if the script may not publish.
    publish: Option<&'a mut Publish<'a>>,
    show: Option<&'a mut Monitor<'a>>,
    /// The callback for administrative commands, and true if it gets all writes too.
    audit: Option<(&'a mut Audit<'a>, bool)>,
    /// The source of the replication progress for WAIT; `None` if WAIT is not allowed.
    progress: Option<&'a dyn Fn() -> Progress>,
    /// The offset that TIME adds to the moment at which the script started.
    time_offset: Duration,
    /// The moment that TIME takes for the script's start, instead of the real one.
    kept_start: Option<Duration>,
    call_stats: CallStats,
    has_effects: bool,
    has_written: bool,
    is_waiting: bool,
    /// The state of the server for INFO; `None` if there is no server.
    info: Option<&'a dyn Fn() -> ServerInfo>,
    /// The error text of the last call, if it was a refusal.
    refusal: Option<Vec<u8>>,
}

/// A callback that publishes a message: (is a shard channel, channel, payload). It returns the known number
/// of receivers, or `None` if it refuses the message.
pub type Publish<'a> = dyn FnMut(bool, &[u8], &[u8]) -> Option<u64> + 'a;

/// The part of a script's host state that must survive between two time slices.
#[derive(Debug, Clone, Copy)]
pub struct ScriptContext {
    cx: Cx,
    slot: Option<Slot>,
    /// True if the script has written or published, or is a part of a transaction.
    has_effects: bool,
    /// True if the script has called a write command, after which `maxmemory` refuses none.
    has_written: bool,
    /// True if the last command waits for records, so that the next call repeats it.
    is_waiting: bool,
}

impl ScriptContext {
    /// Creates the state of a new script; `slot` is the slot of its declared keys, if any.
    pub fn new(cx: Cx, slot: Option<Slot>) -> Self {
        Self {
            cx: Cx { in_script: true, ..cx },
            slot,
            has_effects: false,
            has_written: false,
            is_waiting: false,
        }
    }

    /// Sets whether the script is a part of a transaction. Every refusal then fails the script, because the
    /// transaction's other commands may write.
    pub fn in_transaction(self, is_part: bool) -> Self {
        Self { has_effects: self.has_effects || is_part, ..self }
    }
}

/// The reason why a script's command is not executed. Earlier writes stay, as in Redis, except after `NotHere`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rejection {
    Unknown,
    Arity,
    NotAllowed,
    ReadOnly,
    CrossSlot(&'static str),
    NotHere,
    OtherSlot,
    Namespace,
}

impl From<Rejection> for Reply {
    fn from(rejection: Rejection) -> Self {
        let text = match rejection {
            Rejection::Unknown => "ERR Unknown Redis command called from script",
            Rejection::Arity => "ERR Wrong number of args calling Redis command from script",
            Rejection::NotAllowed => "ERR This Redis command is not allowed from script",
            Rejection::ReadOnly => "ERR Write commands are not allowed from read-only scripts.",
            Rejection::CrossSlot(name) => {
                return Reply::error(format!(
                    "ERR Command '{name}' in script attempted to access keys that don't hash to the same slot"
                ));
            }
            Rejection::NotHere => "ERR Script attempted to access a non local key in a cluster node",
            Rejection::Namespace => "ERR Script attempted to access a namespace",
            Rejection::OtherSlot => "ERR Script attempted to access keys that do not hash to the same slot",
        };
        Reply::Error(bytes::Bytes::from_static(text.as_bytes()))
    }
}

impl<'a> TableHost<'a> {
    /// Creates a host for a new script. `slot` is the slot of its declared keys; `serves` says which slots
    /// this group has.
    pub fn new(
        kv: &'a mut dyn TransactionView,
        cx: Cx,
        slot: Option<Slot>,
        serves: &'a dyn Fn(Slot) -> bool,
        log: &'a mut dyn FnMut(LogLevel, &[u8]),
    ) -> Self {
        Self::resuming(kv, ScriptContext::new(cx, slot), serves, log)
    }

    /// Creates a host for the next time slice of a script, from the state that the previous slice left.
    pub fn resuming(
        kv: &'a mut dyn TransactionView,
        ScriptContext { cx, slot, has_effects, has_written, is_waiting }: ScriptContext,
        serves: &'a dyn Fn(Slot) -> bool,
        log: &'a mut dyn FnMut(LogLevel, &[u8]),
    ) -> Self {
        Self {
            kv,
            cx,
            serves,
            is_full: false,
            is_namespace: &|_| false,
            any_slots: false,
            slot,
            log,
            rights: None,
            note_read: None,
            publish: None,
            show: None,
            audit: None,
            progress: None,
            time_offset: Duration::ZERO,
            kept_start: None,
            call_stats: CallStats::default(),
            has_effects,
            has_written,
            is_waiting,
            info: None,
            refusal: None,
        }
    }

    /// Returns the script's current state, to be passed to the host of its next time slice.
    pub fn context(&self) -> ScriptContext {
        ScriptContext {
            cx: self.cx,
            slot: self.slot,
            has_effects: self.has_effects,
            has_written: self.has_written,
            is_waiting: self.is_waiting,
        }
    }

    /// Consumes the host, and returns the statistics of the commands that the script called.
    pub fn into_stats(self) -> CallStats {
        self.call_stats
    }

    /// Allows PUBLISH and SPUBLISH, and passes their messages to `publish`.
    pub fn publishing(mut self, publish: &'a mut Publish<'a>) -> Self {
        self.publish = Some(publish);
        self
    }

    /// Passes each executed or denied administrative command to `audit`, and `with_writes` also each write.
    pub fn audited_by(mut self, audit: &'a mut Audit<'a>, with_writes: bool) -> Self {
        self.audit = Some((audit, with_writes));
        self
    }

    /// Passes each executed command to `show`, for MONITOR.
    pub fn monitored_by(mut self, show: Option<&'a mut Monitor<'a>>) -> Self {
        self.show = show;
        self
    }

    /// Allows WAIT, which returns at once with the replication progress that `progress` reports.
    pub fn with_replication(mut self, progress: &'a dyn Fn() -> Progress) -> Self {
        self.progress = Some(progress);
        self
    }

    /// Sets the source of the fields of INFO.
    pub fn with_info(mut self, info: &'a dyn Fn() -> ServerInfo) -> Self {
        self.info = Some(info);
        self
    }

    /// Makes TIME return a moment `time_offset` after the script's start. All other commands, and expiry, keep
    /// the start time.
    pub fn time_offset(mut self, time_offset: Duration) -> Self {
        self.time_offset = time_offset;
        self
    }

    /// Makes TIME count from `start`, so that a script that is tried again derives the same keys from it.
    pub fn keeping_start(mut self, start: Option<Duration>) -> Self {
        self.kept_start = start;
        self
    }

    /// Sets whether the disk is full, in which case commands that may need more space are refused.
    pub fn disk_full(mut self, is_full: bool) -> Self {
        self.is_full = is_full;
        self
    }

    /// Sets whether commands may mix all slots of this group and use any database, as on the plain listener.
    pub fn across_slots(mut self, any_slots: bool) -> Self {
        self.any_slots = any_slots;
        self
    }

    /// Refuses commands on the keys for which `is_namespace` returns true.
    pub fn refusing_namespaces(mut self, is_namespace: &'a dyn Fn(&[u8]) -> bool) -> Self {
        self.is_namespace = is_namespace;
        self
    }

    /// Restricts the script's commands to an ACL user's permissions.
    pub fn with_rights(mut self, rights: Option<&'a dyn Rights>) -> Self {
        self.rights = rights;
        self
    }

    /// Passes the keys of read-only commands to `note`, for client-side caching.
    pub fn tracking_reads(mut self, note: Option<NoteRead<'a>>) -> Self {
        self.note_read = note;
        self
    }

    /// Returns the reply for a command's error, and remembers the error if it is a refusal.
    fn fail(&mut self, error: CommandError) -> Reply {
        if error.is_refusal() {
            self.refusal = Some(error.text().into_owned());
        }
        error.into()
    }

    fn too_much(&self) -> CommandError {
        self.kv.exceeded_memory().map_or(CommandError::TooMuchAtOnce, CommandError::OverMemoryLimit)
    }

    fn check_rights(&self, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let Some(rights) = self.rights else { return Ok(()) };
        rights.check(self.cx.db, spec, args).map_err(|text| Reply::Error(text.into()))
    }

    fn check_slots(&mut self, spec: &Spec, args: &[&[u8]], cross_slot: bool) -> Result<(), Rejection> {
        let slot = spec.slot(args);
        if slot.is_err() && !self.any_slots {
            return Err(Rejection::CrossSlot(spec.full_name));
        }
        if spec.key_positions(args).any(|at| (self.is_namespace)(args[at])) {
            return Err(Rejection::Namespace);
        }
        match slot {
            Ok(slot) => slot.map_or(Ok(()), |slot| self.check_slot(slot, cross_slot)),
            Err(_) => {
                spec.key_positions(args).try_for_each(|at| self.check_slot(slot_of(args[at]), cross_slot))
            }
        }
    }

    fn check_slot(&mut self, slot: Slot, cross_slot: bool) -> Result<(), Rejection> {
        if !(self.serves)(slot) {
            return Err(Rejection::NotHere);
        }
        let first = *self.slot.get_or_insert(slot);
        if !cross_slot && !self.any_slots && first != slot {
            return Err(Rejection::OtherSlot);
        }
        Ok(())
    }

    /// Checks that the script may run a command, or returns the error reply that refuses it.
    fn admit(&mut self, spec: &'static Spec, args: &[&[u8]], call: Call) -> Result<(), Reply> {
        if spec.flags.has(flag::NOSCRIPT) {
            return Err(Rejection::NotAllowed.into());
        }
        if let Err(refusal) = self.check_rights(spec, args) {
            if self.rights.is_some_and(|rights| rights.refused(self.cx.db, spec, args)) {
                self.audit_call(spec, args, &Reply::error("NOPERM"));
            }
            return Err(refusal);
        }
        if let Some(Err(error)) = self.rights.map(|rights| rights.check_available(spec)) {
            return Err(self.fail(error));
        }
        let writes = spec.is_write() || spec.flags.has(flag::WRITE);
        let publishes = matches!(spec.id, Id::Publish | Id::Spublish);
        if call.read_only && (writes || publishes) {
            return Err(Rejection::ReadOnly.into());
        }
        if self.is_full && writes && spec.flags.has(flag::DENYOOM) {
            return Err(self.fail(CommandError::DiskFull));
        }
        if call.is_out_of_memory && !self.has_written && spec.flags.has(flag::DENYOOM) {
            return Err(CommandError::OutOfMemory.into());
        }
        if !spec.completes_pairs(args.len()) {
            return Err(CommandError::WrongArity(spec.full_name).into());
        }
        commands::journal::cursor::check_keys(spec, args)?;
        // One Lua string can be passed many times.
        if datatypes::memory::check(args.iter().map(|arg| arg.len()).sum()).is_err() {
            return Err(self.fail(self.too_much()));
        }
        // PUBLISH and SPUBLISH skip the slot check, because messages are routed to their channel's group
        // later.
        if !publishes && let Err(rejection) = self.check_slots(spec, args, call.cross_slot) {
            // The script cannot know which slots share a group, so this is no mistake of its own.
            if let (Rejection::NotHere, Reply::Error(text)) = (rejection, rejection.into()) {
                self.refusal = Some(text.to_vec());
            }
            return Err(rejection.into());
        }
        if !self.any_slots {
            spec.check_one_database(args)?;
        }
        Ok(())
    }

    fn execute(&mut self, spec: &'static Spec, args: &[&[u8]], may_wait: bool) -> Option<Reply> {
        let Some(handler) = spec.handler() else { return Some(self.local(spec.id, args)) };
        let seed = self.cx.seed;
        self.cx.seed = next_seed(seed);
        // SCAN's handler expects a slot bound from the proxy after the cursor; a script scans all of the
        // group's slots.
        let (every_slot, bounded);
        let args = Args::new(match args {
            [cursor, options @ ..] if spec.id == Id::Scan => {
                every_slot = SLOT_COUNT.to_string();
                bounded = [&[*cursor, every_slot.as_bytes()], options].concat();
                &bounded
            }
            args => args,
        });
        self.kv.savepoint();
        let cx = self.cx.for_store(self.kv);
        let result = match handler {
            Handler::Read(read) => read(self.kv, &args, &cx),
            Handler::Write(write) => commands::journal::write(spec, write, self.kv, &args, &cx),
        };
        if may_wait && self.kv.begin_wait() {
            self.kv.roll_back();
            self.cx.seed = seed;
            self.is_waiting = true;
            return None;
        }
        Some(match result {
            _ if self.kv.is_overfull() => {
                let error = self.too_much();
                self.kv.roll_back();
                self.fail(error)
            }
            Ok(reply) => {
                self.kv.release();
                self.has_written |= matches!(handler, Handler::Write(_));
                self.has_effects |= self.has_written;
                reply
            }
            Err(error) => {
                self.kv.roll_back();
                match error {
                    CommandError::WouldBlock(null) => null.into(),
                    error => self.fail(error),
                }
            }
        })
    }

    /// Executes the few proxy-local commands that scripts may call, such as PING, TIME and SELECT.
    fn local(&mut self, command: Id, args: &[&[u8]]) -> Reply {
        let text = |at: usize| args.get(at).map_or(Reply::Null, Reply::bulk);
        self.cx.has_read_time |= matches!(command, Id::Time | Id::Info);
        match command {
            Id::Ping if args.is_empty() => Reply::Simple("PONG"),
            Id::Ping if args.len() > 1 => CommandError::WrongArity("ping").into(),
            Id::Ping | Id::Echo => text(0),
            Id::Time => {
                let now = self.kept_start.unwrap_or(Duration::from_millis(self.cx.now_ms)) + self.time_offset;
                let parts = [now.as_secs(), now.subsec_micros().into()];
                Reply::Array(parts.map(|part| Reply::bulk(part.to_string())).into())
            }
            Id::Select => self.select(args),
            Id::CommandCount => introspect::count(),
            Id::Info => self.info.map(|info| info()).unwrap_or_default().reply(args, self.cx.now_ms),
            Id::Wait => self.wait(WaitRequest::wait(&Args::new(args), self.cx.now_ms)),
            Id::Waitaof => self.wait(WaitRequest::wait_aof(&Args::new(args), self.cx.now_ms)),
            Id::Publish => self.publish(false, args),
            Id::Spublish => self.publish(true, args),
            _ => Rejection::NotAllowed.into(),
        }
    }

    /// Executes WAIT or WAITAOF for a script: returns the current number of replicas without blocking.
    fn wait(&self, request: Result<WaitRequest, CommandError>) -> Reply {
        let Some(progress) = self.progress else { return Rejection::NotAllowed.into() };
        let groups = [progress()];
        request
            .and_then(|wait| wait.refusal(&groups).map_or(Ok(wait.reply(&groups)), Err))
            .unwrap_or_else(Reply::from)
    }

    fn publish(&mut self, to_shard: bool, args: &[&[u8]]) -> Reply {
        let Some(publish) = &mut self.publish else { return Rejection::NotAllowed.into() };
        let Some(receivers) = publish(to_shard, args[0], args[1]) else {
            self.refusal = Some(TOO_MANY_MESSAGES.into());
            return Reply::error(TOO_MANY_MESSAGES);
        };
        self.has_effects = true;
        Reply::Int(receivers as i64)
    }

    /// Executes SELECT for a script. It lasts until the script ends and does not affect the client.
    fn select(&mut self, args: &[&[u8]]) -> Reply {
        let db = match int32(args[0]) {
            Ok(db) if db != 0 && !self.any_slots => Err(CommandError::NotInCluster("select")),
            _ => database(args[0], self.cx.databases),
        };
        match db {
            Ok(db) => {
                self.cx.db = db;
                Reply::OK
            }
            Err(error) => error.into(),
        }
    }

    /// Checks and executes a command. Returns `None` if it `may_wait`, and has to.
    fn try_call(&mut self, argv: &[&[u8]], call: Call, may_wait: bool) -> Option<Reply> {
        let is_repeated = std::mem::take(&mut self.is_waiting);
        let spec = match find(argv) {
            Ok(spec) => spec,
            Err(refusal) => return Some(refusal.into()),
        };
        let args = &argv[1..];
        if let Err(refusal) = self.admit(spec, args, call) {
            self.call_stats.rejected(spec, &refusal);
            return Some(refusal);
        }
        if let Some(note) = self.note_read.filter(|_| spec.flags.has(flag::READONLY)) {
            spec.key_positions(args).for_each(|at| note(args[at]));
        }
        if let Some(show) = &mut self.show
            && !is_repeated
            && !spec.flags.has(flag::SKIP_MONITOR | flag::ADMIN)
        {
            show(self.cx.db, argv);
        }
        self.cx.protocol = call.protocol;
        let reply = self.execute(spec, args, may_wait)?;
        self.call_stats.executed(spec, &reply);
        self.audit_call(spec, args, &reply);
        Some(reply)
    }

    #[inline]
    fn audit_call(&mut self, spec: &Spec, args: &[&[u8]], reply: &Reply) {
        if let Some((audit, with_writes)) = &mut self.audit
            && (spec.is_administrative() || *with_writes && spec.is_write())
        {
            audit(self.cx.db, spec, args, reply);
        }
    }
}

impl Host for TableHost<'_> {
    fn call(&mut self, argv: &[&[u8]], call: Call) -> Reply {
        self.try_call(argv, call, false).expect("a command that may not wait has a reply")
    }

    fn call_or_wait(&mut self, argv: &[&[u8]], call: Call) -> Option<Reply> {
        let may_wait = self.kv.prepare_wait();
        let reply = self.try_call(argv, call, may_wait)?;
        if may_wait && !matches!(reply, Reply::Bulk(_)) {
            self.kv.note_strings(&mut *strings(&reply));
        }
        Some(reply)
    }

    fn take_refusal(&mut self) -> Option<Vec<u8>> {
        self.refusal.take()
    }

    fn has_effects(&self) -> bool {
        self.has_effects
    }

    fn may_call(&mut self, argv: &[&[u8]]) -> Option<bool> {
        let spec = named(argv)?;
        Some(self.check_rights(spec, &argv[1..]).is_ok())
    }

    fn log(&mut self, level: LogLevel, text: &[u8]) {
        (self.log)(level, text);
    }
}

/// Returns the bulk strings of a reply at any depth, in their order.
fn strings(reply: &Reply) -> Box<dyn Iterator<Item = &[u8]> + '_> {
    match reply {
        Reply::Bulk(string) => Box::new(std::iter::once(&string[..])),
        Reply::Bulks(_, bulks) => Box::new(bulks.iter()),
        Reply::Array(items) | Reply::Set(items) => Box::new(items.iter().flat_map(strings)),
        Reply::Map(pairs) => {
            Box::new(pairs.iter().flat_map(|(field, value)| [field, value]).flat_map(strings))
        }
        _ => Box::new(std::iter::empty()),
    }
}

/// Looks a command up in the command table and checks its arity.
fn find(argv: &[&[u8]]) -> Result<&'static Spec, Rejection> {
    let spec = named(argv).ok_or(Rejection::Unknown)?;
    if spec.accepts(argv.len()) { Ok(spec) } else { Err(Rejection::Arity) }
}

fn next_seed(seed: u64) -> u64 {
    datatypes::Random::new(seed).next_u64()
}
