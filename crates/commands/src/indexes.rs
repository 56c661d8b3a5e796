//! The handlers of the commands on search indexes.
//!
//! A proxy sends each group an inquiry for its slots, and merges the answers. Only scripts and transactions run a whole inquiry here.
//! No handler updates an index: the store does that after each write.

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use datatypes::{Borrowed, Coverage, Kv, ReadView, SLOT_COUNT, WriteView};
use resp::{Protocol, Reply};
use search::{
    Aggregation, Allowance, Answer, Basis, Catalog, Context, Definition, Error, Finished, Hybrid, Inquiry,
    Round, Search,
    backlog::{self, Slice},
};
use topology::{Namespaces, SlotSet};

use crate::{Args, CommandError, Cx, Id, args::is, handler::keyspace, journal, wire};

type Outcome = Result<Reply, CommandError>;
type Answered = Result<Result<Answer, Error>, CommandError>;

/// The longest time that TIMEOUT can allow.
const TIMEOUT_MAX: Duration = Duration::from_secs(600);
/// The longest time for an inquiry in a script or transaction, during which its group does nothing else, and the units of work
/// that are sure to take longer.
const ATOMIC_TIME_MAX: Duration = Duration::from_millis(200);
const ATOMIC_WORK_MAX: usize = 4_000_000;
/// The most keys that one step of FT.DROPINDEX DD deletes.
const PURGED_MAX: usize = 256;

const OTHER_DATABASE: CommandError = CommandError::Specific("Cannot create index on db != 0");

/// Parses a command that reads indexes.
pub fn inquiry(id: Id, args: &[&[u8]]) -> Result<Inquiry, Error> {
    search::check_size(args)?;
    let owned = Bytes::copy_from_slice;
    Ok(match (id, args) {
        (Id::FtSearch, _) => Inquiry::Search(Search::parse(args)?.into()),
        (Id::FtAggregate, _) => Inquiry::Aggregate(Aggregation::parse(args)?.into()),
        (Id::FtHybrid, _) => Inquiry::Hybrid(Hybrid::parse(args)?.into()),
        (Id::FtInfo, [name]) => Inquiry::Info(owned(name)),
        (Id::FtTagvals, [name, field]) => Inquiry::Tags(owned(name), owned(field)),
        (Id::FtAliaslist, [name]) => Inquiry::Aliases(owned(name)),
        (Id::FtList, []) => Inquiry::Indexes,
        _ => return Err(Error::Unsupported(id.spec().full_name.into())),
    })
}

/// Returns the arguments of an internal command that carries a client's inquiry. The first has its id and the basis of its scores.
pub fn wrap_inquiry(id: Id, basis: &Basis, args: &[&[u8]]) -> Vec<Bytes> {
    let first = [&(id as u16).to_le_bytes()[..], &basis.encode()].concat().into();
    [first].into_iter().chain(args.iter().map(|arg| Bytes::copy_from_slice(arg))).collect()
}

/// Parses the arguments that [`wrap_inquiry`] returns.
pub fn wrapped_inquiry(args: &[&[u8]]) -> Result<Inquiry, CommandError> {
    let (id, basis) = args.first().and_then(|first| first.split_first_chunk()).ok_or(CommandError::Syntax)?;
    let spec = crate::by_id(u16::from_le_bytes(*id)).ok_or(CommandError::Syntax)?;
    let mut inquiry = inquiry(spec.id, &args[1..])?;
    inquiry.set_basis(Basis::decode(basis).map_err(|_| CommandError::Syntax)?);
    Ok(inquiry)
}

/// Returns the namespace rule under whose names a command would create an index. Their fields lie in all groups, so no index could
/// find them.
pub fn overlapped_rule<'a>(rules: &'a Namespaces, id: Id, args: &[&[u8]]) -> Option<&'a str> {
    let definition = matches!(id, Id::FtCreate | Id::FtCreateifnx).then(|| Definition::parse(args))?.ok()?;
    definition.prefixes.iter().find_map(|prefix| rules.under(prefix).next()).map(|(text, _)| text)
}

/// Returns the indexes of the client's database. Only database 0 has any.
fn catalog(kv: &mut dyn Kv, cx: &Cx) -> Result<Arc<Catalog>, CommandError> {
    Ok(if kv.databases().selected(cx.db) == 0 { Catalog::read(kv)? } else { Arc::default() })
}

/// Answers an inquiry for the command's slots, or fails with [`Error::Timeout`].
fn answer(kv: &mut dyn ReadView, inquiry: &Inquiry, cx: &Cx, is_late: &dyn Fn(usize) -> bool) -> Answered {
    let catalog = catalog(kv, cx)?;
    let index = inquiry.index().filter(|_| inquiry.reads_keys()).and_then(|name| catalog.index(name).ok());
    let admitted = kv.admit_keys(&|key| index.is_some_and(|index| index.definition.covers(key)))?;
    kv.ignore_loans(true);

    let mut context = Context {
        kv,
        db: cx.db,
        slots: &admitted.slots,
        excluded: &[],
        now_ms: admitted.time_ms.min(cx.now_ms),
        allowance: Allowance::new(is_late),
    };
    let answer = inquiry.answer(&mut context, &catalog);
    kv.ignore_loans(false);
    Ok(answer)
}

/// Returns the time that an inquiry may take, which is `default` unless it has a TIMEOUT.
pub fn time_limit(inquiry: &Inquiry, default: Duration) -> Duration {
    match inquiry.timeout_ms() {
        None => default,
        Some(0) => TIMEOUT_MAX,
        Some(ms) => Duration::from_millis(ms).min(TIMEOUT_MAX),
    }
}

/// Executes `searchpart` with a wrapped inquiry, and returns the encoded answer.
pub fn part(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let inquiry = wrapped_inquiry(args.all())?;
    let limit = time_limit(&inquiry, kv.search_timeout());
    let elapsed = kv.stopwatch();
    let is_late = |_| elapsed() > limit;
    let answered = past_marks(kv, cx.now_ms, &is_late, &|kv| answer(kv, &inquiry, cx, &is_late))?;
    Ok(Reply::Bulk(answered?.encode()))
}

/// Answers `searchlong`, with which a proxy of format 13 follows an answer of an earlier leader. The proxy then asks anew.
pub fn ask_again() -> Reply {
    Reply::Bulk(Answer::Stale(0).encode())
}

/// Executes the inquiry with this id in a script or transaction. A cursor gets all rows at once.
pub fn whole<const ID: u16>(kv: &mut dyn ReadView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let spec = crate::by_id(ID).expect("the row has its own id");
    let mut inquiry = inquiry(spec.id, args.all())?;
    let coverage = if inquiry.reads_keys() { kv.coverage() } else { Coverage::OwnStore };
    if coverage == Coverage::SomeSlots {
        return Err(CommandError::SeveralGroups(spec.full_name));
    }
    let elapsed = kv.stopwatch();
    let is_late = |work| work > ATOMIC_WORK_MAX || elapsed() > ATOMIC_TIME_MAX;
    let mut basis = if coverage == Coverage::AllGroups { Basis::Unknown } else { Basis::Own };
    let partials = loop {
        let mut answers = Vec::new();
        inquiry.set_basis(basis.clone());
        if coverage == Coverage::AllGroups {
            answers =
                borrowed_answers(kv, &wrap_inquiry(spec.id, &basis, args.all()), &inquiry, cx, &is_late)?;
        }
        answers.push(past_marks(kv, cx.now_ms, &is_late, &|kv| answer(kv, &inquiry, cx, &is_late))?);
        match answers.into_iter().collect() {
            Ok(Round::Done(partials)) => break partials,
            Ok(Round::Again(all)) => basis = all,
            Ok(Round::Stale(slots)) => return Err(Error::building(slots).into()),
            Ok(Round::Long) | Err(Error::Timeout) => {
                return Err(Error::TooLongForAtomic(ATOMIC_TIME_MAX.as_millis()).into());
            }
            Err(error) => return Err(error.into()),
        }
    };
    Ok(
        match inquiry.finish(
            partials,
            (cx.protocol, elapsed().as_secs_f64() * 1e3),
            &mut Allowance::new(&is_late),
        )? {
            Finished::Reply(reply) => reply,
            Finished::Rows(mut table, _) => {
                Reply::Array(vec![table.take_reply(usize::MAX, cx.protocol), Reply::Int(0)])
            }
        },
    )
}

/// Runs `answer`. A script, transaction or job cannot wait for the keys that earlier commands have only marked, so if there are any, it
/// runs again on records that are rolled back.
fn past_marks(
    kv: &mut dyn ReadView,
    now_ms: u64,
    is_late: &dyn Fn(usize) -> bool,
    answer: &dyn Fn(&mut dyn ReadView) -> Answered,
) -> Answered {
    let mut answered = answer(kv);
    if matches!(answered, Ok(Ok(Answer::Stale(_)))) && !backlog::marked_slots(kv)?.is_empty() {
        let catalog = Catalog::read(kv)?;
        kv.try_out(&mut |kv| {
            kv.ignore_loans(true);
            let worked = Slice { kv, indexes: catalog.indexes(), now_ms, goes_on: &mut || !is_late(0) }
                .work_off_marks();
            kv.ignore_loans(false);
            answered = worked.map_err(CommandError::from).and_then(|_| answer(kv));
        });
    }
    answered
}

/// Returns the answers for the keys of other groups: those of the lenders, and one for the keys that the home has changed.
fn borrowed_answers(
    kv: &mut dyn ReadView,
    wrapped: &[Bytes],
    inquiry: &Inquiry,
    cx: &Cx,
    is_late: &dyn Fn(usize) -> bool,
) -> Result<Vec<Result<Answer, Error>>, CommandError> {
    kv.admit_keys(&|_| false)?;
    let catalog = catalog(kv, cx)?;
    let index = catalog.index(inquiry.index().map_or(&[], |name| name))?;
    let mut encoded = Vec::new();
    wire::put_command(
        &mut encoded,
        Id::SearchPart as u16,
        0,
        0,
        &Vec::from_iter(wrapped.iter().map(|arg| &arg[..])),
    );
    let Borrowed { replies, changed } = kv
        .ask_lenders(&encoded, &|key| index.definition.covers(key))?
        .ok_or(Error::ChangedInSameTransaction)?;
    let mut answers = Vec::from_iter(replies.iter().map(|reply| match reply.first() {
        Some(0) => Ok(Answer::decode(&reply.slice(1..))?),
        _ => Err(Error::OfLender(String::from_utf8_lossy(reply).into_owned())),
    }));
    if !changed.is_empty() {
        kv.try_out(&mut |kv| {
            answers.push(inquiry.answer_for_keys(kv, (index, &changed), cx.now_ms, Allowance::new(is_late)))
        });
    }
    Ok(answers)
}

/// Answers the inquiry of a group that has borrowed all keys. Its `request` is the encoded command, and then the names of the keys
/// that it has changed. The reply is a zero and the encoded answer, or the text of an error.
pub fn answer_home(kv: &mut dyn ReadView, mut request: &[u8], now_ms: u64) -> Vec<u8> {
    let mut answer = || {
        let args = wire::take_command(&mut request).map_err(|_| CommandError::Syntax)?.args;
        let changed = Vec::from_iter(
            std::iter::from_fn(|| wire::take_bytes(&mut request).ok()).map(Bytes::copy_from_slice),
        );
        let catalog = Catalog::read(kv)?;
        let admitted = kv.admit_keys(&|_| false)?;
        let elapsed = kv.stopwatch();
        let is_late = |work| work > ATOMIC_WORK_MAX || elapsed() > ATOMIC_TIME_MAX;
        let db = kv.databases().stored(0);
        let inquiry = wrapped_inquiry(&args)?;
        let answered = past_marks(kv, now_ms, &is_late, &|kv| {
            let slots = &admitted.slots;
            let allowance = Allowance::new(&is_late);
            Ok(inquiry
                .answer(&mut Context { kv, db, slots, excluded: &changed, now_ms, allowance }, &catalog))
        });
        Ok::<_, CommandError>(match answered? {
            Err(Error::Timeout) => Answer::Long(Default::default()),
            answer => answer?,
        })
    };
    answer().map_or_else(|error| error.text().into_owned(), |answer| [&[0], &answer.encode()[..]].concat())
}

/// Changes the catalog of all groups. A change that fails borrows nothing.
fn define(
    kv: &mut dyn WriteView,
    cx: &Cx,
    change: impl FnOnce(&mut Catalog) -> Result<(), Error>,
) -> Outcome {
    kv.admit_keys(&|_| false)?;
    let record = catalog(kv, cx)?.changed(cx.now_ms, change)?;
    keyspace::share_catalog(kv, &record)
}

pub fn create(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    if kv.databases().selected(cx.db) != 0 {
        return Err(OTHER_DATABASE);
    }
    let definition = Definition::parse(args.all())?;
    define(kv, cx, |catalog| catalog.create(definition))
}

pub fn alter(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    define(kv, cx, |catalog| catalog.alter(args.all()))
}

pub fn add_alias(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let alias = args.at(0)?;
    let name = args.at(1)?;
    define(kv, cx, |catalog| catalog.set_alias(alias, name, false))
}

pub fn update_alias(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let alias = args.at(0)?;
    let name = args.at(1)?;
    define(kv, cx, |catalog| catalog.set_alias(alias, name, true))
}

pub fn delete_alias(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let alias = args.at(0)?;
    define(kv, cx, |catalog| catalog.delete_alias(alias))
}

/// Returns true if the arguments of FT.DROPINDEX ask for the deletion of the keys.
pub fn deletes_keys(args: &[&[u8]]) -> Result<bool, Error> {
    match args.get(1..).unwrap_or_default() {
        [] => Ok(false),
        // Libraries send an empty word instead of none.
        [word] if word.is_empty() || is(word, "_FORCEKEEPDOCS") => Ok(false),
        [word] if is(word, "DD") => Ok(true),
        [.., word] => Err(Error::UnknownArgument(word.into())),
    }
}

/// Executes `FT.DROPINDEX index [DD]`. Outside scripts and transactions, the proxy deletes the keys in steps.
pub fn drop_index(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let name = args.at(0)?;
    if deletes_keys(args.all())? {
        let all: [&[u8]; 6] = [name, b"*", b"NOCONTENT", b"LIMIT", b"0", b"1000000"];
        let found =
            whole::<{ Id::FtSearch as u16 }>(kv, &Args::new(&all), &Cx { protocol: Protocol::Resp2, ..*cx })?;
        let Reply::Array(found) = found else { unreachable!("FT.SEARCH returns an array") };
        delete(
            kv,
            found.iter().filter_map(|it| if let Reply::Bulk(key) = it { Some(key) } else { None }),
            cx,
        )?;
    }
    define(kv, cx, |catalog| catalog.drop_index(name))
}

/// Turns the error of a change that was already made into success, for the commands that Redis sends to its replicas.
pub fn once(outcome: Outcome) -> Outcome {
    use Error::*;
    match outcome {
        Err(CommandError::Search(error))
            if matches!(
                *error,
                IndexExists | DuplicateField(_) | UnknownIndex | AliasExists | UnknownAlias
            ) =>
        {
            Ok(Reply::OK)
        }
        outcome => outcome,
    }
}

/// Executes `searchpurge index first-slot end-slot from-key`, which deletes some indexed keys. Returns the key with which the
/// next step begins, or null.
pub fn purge(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let slot = |at| {
        u16::try_from(args.int(at)?).ok().filter(|it| *it <= SLOT_COUNT).ok_or(CommandError::InvalidSlot)
    };
    let first = slot(1)?;
    let end = slot(2)?;
    let catalog = catalog(kv, cx)?;
    let index = catalog.index(args.at(0)?).ok();
    kv.admit_keys(&|key| index.is_some_and(|index| index.definition.covers(key)))?;
    let index = index.ok_or(Error::UnknownIndex)?;
    let slots = SlotSet::from_ranges((first < end).then(|| (first, end - 1)));
    if let stale @ 1.. = backlog::stale_among(kv, index, &slots)? {
        return Err(Error::building(stale).into());
    }
    let (keys, next) = index.keys_from(kv, (first, end), args.at(3)?, PURGED_MAX)?;
    delete(kv, keys.iter(), cx)?;
    Ok(next.map_or(Reply::Null, Reply::Bulk))
}

/// Deletes keys, and records that in the journal as DEL.
fn delete<'a>(
    kv: &mut dyn WriteView,
    keys: impl Iterator<Item = &'a Bytes>,
    cx: &Cx,
) -> Result<(), CommandError> {
    let keys = Vec::from_iter(keys.map(|key| &key[..]));
    if !keys.is_empty() {
        journal::record(Id::Del.spec(), keyspace::del, kv, &Args::new(&keys), cx)?;
    }
    Ok(())
}
