//! The form that each writing command has in the journal.

use datatypes::{Elements, Reader, Record, Spared};
use resp::Reply;
use search::Catalog;

use super::{Key, Recorder, items, plain, streams::Before, text};
use crate::{
    CommandError, Id, Spec,
    args::{counted_fields, is},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Form {
    Unchanged,
    /// The values that the written keys have afterwards.
    Values,
    /// The expiry time that the key has afterwards, or its deletion.
    Expiry,
    /// The state of the named fields afterwards, with or without their values.
    Fields {
        has_values: bool,
    },
    /// The command that does not block, without the argument at this index.
    WithoutTimeout(Id, usize),
    /// This command, on the key that the reply names.
    OnRepliedKey(Id),
    /// SREM of the members in the reply.
    RemovedMembers,
    /// The entry with its id, and the exact length that trimming has left.
    Entries,
    /// The pending entries that the command has touched, and the position of its group.
    Deliveries,
    /// The command with only its first argument. The handler has recorded the keys that it has deleted.
    OnlyName,
    /// The command without the options that only Miraft knows.
    Portable,
    /// The commands that make all indexes and aliases.
    Indexes,
    /// No record of its own, because the handler or the client's command is recorded.
    Nothing,
}

impl Form {
    /// Returns the form of a command, which every writing row of the table must have.
    pub fn of(id: Id, args: &[&[u8]]) -> Option<Self> {
        use Id::*;
        Some(match id {
            Set if args.len() == 2 => Self::Unchanged,
            // Older servers lack these options.
            Bitop
                if !["AND", "OR", "XOR", "NOT"]
                    .iter()
                    .any(|name| args.first().is_some_and(|word| is(word, name))) =>
            {
                Self::Values
            }
            Zinterstore | Zunionstore if args.iter().any(|word| is(word, "COUNT")) => Self::Values,
            // Servers differ in the lexicographic ranges of members whose scores differ.
            Zrangestore if args.iter().skip(4).any(|word| is(word, "BYLEX")) => Self::Values,
            Set | Setex | Psetex | Msetex | Incrbyfloat | Increx | Delex | Delifeq | Restore
            | RestoreAsking | Rewrite | Xadopt | Sort | Georadius | Georadiusbymember | Geosearchstore
            | Pfdebug => Self::Values,
            Expire | Expireat | Pexpire | Pexpireat | Persist | Getex => Self::Expiry,
            Hexpire | Hexpireat | Hpexpire | Hpexpireat | Hpersist | Hgetex | Hgetdel => {
                Self::Fields { has_values: false }
            }
            Hsetex | Hincrbyfloat => Self::Fields { has_values: true },
            Blmove => Self::WithoutTimeout(Lmove, 4),
            Brpoplpush => Self::WithoutTimeout(Rpoplpush, 2),
            Blmpop => Self::WithoutTimeout(Lmpop, 0),
            Bzmpop => Self::WithoutTimeout(Zmpop, 0),
            Blpop => Self::OnRepliedKey(Lpop),
            Brpop => Self::OnRepliedKey(Rpop),
            Bzpopmin => Self::OnRepliedKey(Zpopmin),
            Bzpopmax => Self::OnRepliedKey(Zpopmax),
            Vadd => Self::Portable,
            FtDropindex | FtDropindexifx => Self::OnlyName,
            SearchPurge | DropIndexes => Self::Nothing,
            RewriteIndexes => Self::Indexes,
            FtCreate | FtAlter | FtAliasadd | FtAliasupdate | FtAliasdel | FtCreateifnx | FtAlterifnx
            | FtAliasaddifnx | FtAliasdelifx => Self::Unchanged,
            Spop => Self::RemovedMembers,
            Xadd | Xtrim => Self::Entries,
            Xreadgroup | Xclaim | Xautoclaim => Self::Deliveries,
            Copy | Del | Flushall | Flushdb | Move | Rename | Renamenx | Swapdb | Unlink | Append | Decr
            | Decrby | Getdel | Getset | Incr | Incrby | Mset | Msetnx | Setnx | Setrange | Bitfield
            | Bitop | Setbit | Pfadd | Pfcount | Pfmerge | Hdel | Hincrby | Hmset | Hset | Hsetnx
            | Linsert | Lmove | Lmpop | Lpop | Lpush | Lpushx | Lrem | Lset | Ltrim | Rpop | Rpoplpush
            | Rpush | Rpushx | Sadd | Sdiffstore | Sinterstore | Smove | Srem | Sunionstore | Geoadd
            | Zadd | Zdiffstore | Zincrby | Zinterstore | Zmpop | Zpopmax | Zpopmin | Zrangestore | Zrem
            | Zremrangebylex | Zremrangebyrank | Zremrangebyscore | Zunionstore | Xack | Xackdel
            | Xcfgset | Xdel | Xdelex | XgroupCreate | XgroupCreateconsumer | XgroupDelconsumer
            | XgroupDestroy | XgroupSetid | Xidmprecord | Xnack | Xsetid | Ardel | Ardelrange | Arinsert
            | Armset | Arring | Arseek | Arset | BfAdd | BfInsert | BfLoadchunk | BfMadd | BfReserve
            | JsonArrappend | JsonArrinsert | JsonArrpop | JsonArrtrim | JsonClear | JsonDel | JsonForget
            | JsonMerge | JsonMset | JsonNumincrby | JsonNummultby | JsonSet | JsonStrappend | JsonToggle
            | Vrem | Vsetattr => Self::Unchanged,
            _ => return None,
        })
    }
}

impl Recorder<'_> {
    /// Records a command that has changed something.
    pub(super) fn command(
        &mut self,
        form: Form,
        spec: &Spec,
        (args, keys): (&[&[u8]], &[Key<'_>]),
        reply: &Reply,
        before: &Before,
    ) -> Result<(), CommandError> {
        match form {
            Form::Unchanged => self.put(spec.id, args),
            Form::OnlyName => self.put(spec.id, &args[..1]),
            Form::Portable => self.put(spec.id, &super::portable_arguments(spec.id, args)),
            Form::Indexes => self.indexes(),
            Form::Nothing => Ok(()),
            Form::Values => {
                keys.iter().filter(|key| key.is_written).try_for_each(|key| self.value(key.db, key.name))
            }
            Form::Expiry => match self.record(self.cx.db, args[0])?.map(|record| record.expiry_ms) {
                None => self.put(Id::Del, &args[..1]),
                Some(None) => self.put(Id::Persist, &args[..1]),
                Some(Some(when_ms)) => self.put(Id::Pexpireat, &[args[0], when_ms.to_string().as_bytes()]),
            },
            Form::Fields { has_values } => {
                let step = if spec.id == Id::Hsetex { 2 } else { 1 };
                let names = match counted_fields(args, step) {
                    _ if matches!(spec.id, Id::Hincrby | Id::Hincrbyfloat) => &args[1..2],
                    Some(at) => &args[at + 2..],
                    // Options may follow the fields.
                    None => return self.value(self.cx.db, args[0]),
                };
                names.iter().step_by(step).try_for_each(|name| self.field(args[0], name, has_values))
            }
            Form::WithoutTimeout(id, at) => self.put(id, &[&args[..at], &args[at + 1..]].concat()),
            Form::OnRepliedKey(id) => {
                items(&plain(reply)).first().and_then(text).map_or(Ok(()), |key| self.put(id, &[key]))
            }
            Form::RemovedMembers => {
                let members = plain(reply);
                self.put(
                    Id::Srem,
                    &Vec::from_iter([args[0]].into_iter().chain(items(&members).iter().filter_map(text))),
                )
            }
            Form::Entries => self.entries(spec, args, &plain(reply), before),
            Form::Deliveries => self.deliveries(spec, args, keys, &plain(reply), before),
        }
    }

    /// Records each index and alias in the first form that the other server has. One without search gets nothing, and neither
    /// does one whose indexes were skipped.
    fn indexes(&mut self) -> Result<(), CommandError> {
        if self.kv.journal_spares(Spared::Indexes) {
            return Ok(());
        }
        let catalog = Catalog::read(self.kv)?;
        let db = self.kv.databases().stored(0);
        let known = |forms: [Id; 2]| forms.into_iter().find(|id| !self.kv.journal_refuses(*id as u16));
        let Some(create) = known([Id::FtCreateifnx, Id::FtCreate]) else { return Ok(()) };
        let add_alias = known([Id::FtAliasaddifnx, Id::FtAliasupdate]);
        for definition in catalog.indexes().iter().map(|index| &index.definition) {
            self.put_in(db, create, &Vec::from_iter(definition.arguments().iter().map(|word| &word[..])))?;
            for alias in catalog.aliases_of(&definition.name)? {
                add_alias.map_or(Ok(()), |id| self.put_in(db, id, &[&alias, &definition.name]))?;
            }
        }
        Ok(())
    }

    pub(super) fn record(&mut self, db: u8, key: &[u8]) -> Result<Option<Record>, CommandError> {
        Ok(Reader::new(self.kv, db, self.cx.now_ms).peek(key)?)
    }

    fn field(&mut self, key: &[u8], name: &[u8], has_value: bool) -> Result<(), CommandError> {
        let db = self.cx.db;
        let now_ms = self.cx.now_ms;
        let hash = self
            .record(db, key)?
            .map_or(Ok(Elements::None), |record| Elements::of(&record, db, key)?.at(now_ms))?;
        let Some((value, expiry_ms)) = hash.field(self.kv, name)? else {
            return self.put(Id::Hdel, &[key, name]);
        };
        // HPERSIST would come too late if the other server's clock had passed the field's earlier expiry time.
        if has_value || expiry_ms.is_none() {
            self.put(Id::Hset, &[key, name, &value])?;
        }
        expiry_ms.map_or(Ok(()), |when_ms| {
            self.put(Id::Hpexpireat, &[key, when_ms.to_string().as_bytes(), b"FIELDS", b"1", name])
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Handler;

    #[test]
    fn every_writing_command_has_a_form() {
        for spec in crate::table::all() {
            let writes = matches!(spec.handler(), Some(Handler::Write(_)));
            assert_eq!(Form::of(spec.id, &[]).is_some(), writes, "{}", spec.full_name);
        }
    }
}
