//! An in-memory stand-in for a storage group, with a clock, databases, and rollback of failed commands.

use commands::{Args, CommandError, Cx, Handler, Id, Kind, Reach, Spec, introspect, memory, resolve};
use datatypes::EncodingLimits;
use datatypes::mem::MemKv;
use resp::{Aggregate, Protocol, Reply};

pub struct Shard {
    pub kv: MemKv,
    pub cx: Cx,
}

impl Default for Shard {
    fn default() -> Self {
        let cx = Cx {
            now_ms: 1_700_000_000_000,
            ttl_margin_ms: 0,
            spool: None,
            has_read_time: false,
            databases: 16,
            db: 0,
            seed: 1,
            protocol: Protocol::Resp2,
            in_script: false,
            reach: Reach::Slot,
            limits: EncodingLimits::default(),
        };
        Self { kv: MemKv::default(), cx }
    }
}

impl Shard {
    /// Resolves and executes a command and returns the reply that a client would get.
    pub fn run(&mut self, argv: &[&[u8]]) -> Reply {
        let result = resolve(argv).and_then(|spec| self.execute(spec, &argv[1..]));
        result.map_or_else(Reply::from, expand_bulks)
    }

    /// Executes the command of one table row; the writes of a failed command are rolled back.
    pub fn execute(&mut self, spec: &'static Spec, args: &[&[u8]]) -> Result<Reply, CommandError> {
        self.cx.seed = self.cx.seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        spec.slot(args)?;
        match spec.kind {
            Kind::Local => return local(spec, args),
            Kind::Group { .. } => return Ok(Reply::Simple("left to the group")),
            _ => {}
        }
        let mut args = args.to_vec();
        if spec.full_name == "scan" && !args.is_empty() {
            args.insert(1, b"16384");
        }
        let (args, cx) = (Args::new(&args), self.cx);
        let result = match spec.handler().expect("only containers have none") {
            Handler::Read(read) => read(&mut self.kv, &args, &cx),
            Handler::Write(write) => self.kv.transact(|kv| write(kv, &args, &cx)),
        };
        // A blocking command returns null instead of blocking, as it does in a transaction.
        match result {
            Err(CommandError::WouldBlock(null)) => Ok(null.into()),
            result => result,
        }
    }

    /// Asserts that the records stored for each key are consistent with each other.
    pub fn check_invariants(&self) {
        datatypes::check::check_invariants(&self.kv);
    }
}

/// Executes the proxy commands whose replies this crate builds, such as COMMAND INFO.
fn local(spec: &Spec, args: &[&[u8]]) -> Result<Reply, CommandError> {
    let args = Args::new(args);
    Ok(match spec.id {
        Id::Command => introspect::all_info(),
        Id::CommandCount => introspect::count(),
        Id::CommandDocs => introspect::docs(&args)?,
        Id::CommandGetkeys => introspect::get_keys(&args)?,
        Id::CommandGetkeysandflags => introspect::get_keys_and_flags(&args)?,
        Id::CommandInfo => introspect::info(&args)?,
        Id::CommandList => introspect::list(&args)?,
        Id::Debug => return Err(CommandError::DebugDisabled),
        Id::MemoryDoctor => memory::doctor(),
        Id::MemoryMallocStats => memory::malloc_stats(),
        Id::MemoryPurge => memory::purge(),
        Id::MemoryStats => memory::stats(&memory::Process {
            memory: Some(memory::Memory {
                allocated: 1000,
                active: 1500,
                heap: 3000,
                resident: 4500,
                peak: 8000,
                startup: 500,
            }),
            clients_bytes: 700,
            keys: Some(vec![(0, 2), (3, 1)]),
        }),
        _ if spec.name() == "help" => introspect::help(spec),
        _ => Reply::Simple("left to the proxy"),
    })
}

/// Expands a reply of pre-encoded bulk strings into a reply with one value for each item, as a client would
/// parse it.
pub fn expand_bulks(reply: Reply) -> Reply {
    if let Reply::Pieces(pieces) = reply {
        return Reply::Bulk(pieces.concat().into());
    }
    let Reply::Bulks(aggregate, bulks) = reply else { return reply };
    let mut items = bulks.iter().map(Reply::bulk);
    match aggregate {
        Aggregate::Array => Reply::Array(items.collect()),
        Aggregate::Set => Reply::Set(items.collect()),
        Aggregate::Map => Reply::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect()),
    }
}
