//! The change stream: XREAD of the name `__miraft__:changes`, and MIRAFT.CHANGES (ADR 77).
//!
//! The journals of all groups are merged by the ids of their commands, up to the stamp that every group has reached.

mod page;

use std::{cell::Cell, rc::Rc, sync::Arc};

use acl::User;
use commands::{CommandError, Id, StreamId, blocking::block_ms, journal::cursor};
use moment::Moment;
use proto::v1::{
    ChangeStream, ImportPhase, JournalRequest, JournalState, JournalWindow, journal_request::Step,
};
use resp::{Protocol, Reply};
use tokio::time::sleep;
use topology::GroupId;

use self::page::Page;
use super::{Outcome, integer, is, journal::Groups, syntax_error};
use crate::{
    authorization,
    connection::{ClientContext, Connection},
    forward::blocking::{BlockedGuard, StopReason, until_stopped},
    transport::{Backoff, DelayRange},
    users::{Account, Context},
    worker::Call,
};

/// The bytes that each group keeps by default, and at least.
const BYTES_DEFAULT: u64 = 1 << 30;
const BYTES_MIN: u64 = 1 << 20;
/// The first guess at the bytes of a command, by which COUNT limits what the groups send.
const COMMAND_BYTES: u64 = 128;
const POLL_DELAY: DelayRange = DelayRange { first_ms: 1, max_ms: 20 };
const OFF: &str = "ERR the change stream is off: turn it on with MIRAFT.CHANGES ON";
const LOST: &str = "LOST the changes after this id are no longer kept: begin again with an export (redis-cli --rdb), and read on after its miraft-changes-cursor";
const NO_READER: &str = "NOPERM the change stream shows only what its user may read with other commands: allow those, for example with +@read";

/// Executes MIRAFT.CHANGES.
pub fn steer(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let bytes_max = match args {
        [word] if is(word, "CURSOR") => Ok(None),
        [word] if is(word, "OFF") => Ok(Some(0)),
        [word] if is(word, "ON") => Ok(Some(BYTES_DEFAULT)),
        [word, option, bytes] if is(word, "ON") && is(option, "MAXBYTES") => {
            integer(bytes).and_then(|bytes| {
                let bytes = u64::try_from(bytes).ok().filter(|&bytes| bytes >= BYTES_MIN);
                bytes
                    .map(Some)
                    .ok_or_else(|| Reply::error(format!("ERR MAXBYTES must be at least {BYTES_MIN}")))
            })
        }
        _ => Err(Reply::error(
            "ERR write MIRAFT.CHANGES ON [MAXBYTES bytes], MIRAFT.CHANGES OFF or MIRAFT.CHANGES CURSOR",
        )),
    };
    let bytes_max = match bytes_max {
        Ok(parsed) => parsed,
        Err(refusal) => return ctx.reply(&refusal),
    };
    let groups = Groups::of(ctx);
    let since = cursor::stamp_at(ctx.worker.shared.env.clock.now_ms());
    ctx.reply_async(call, async move {
        let outcome: Outcome = match bytes_max {
            Some(bytes_max) => groups
                .journals(Some(Step::ChangeStream(ChangeStream { bytes_max, since })))
                .await
                .map(|_| Reply::OK),
            None => end(&groups).await.map(|id| Reply::bulk(id.to_string())),
        };
        outcome.unwrap_or_else(|refusal| refusal)
    });
}

/// Asks all journals, and fails unless all that have slots are kept for readers.
async fn journals(groups: &Groups, request: &JournalRequest) -> Result<Vec<(GroupId, JournalState)>, Reply> {
    let states = groups.ask_journals(request).await?;
    let has_way_back = |state: &JournalState| {
        matches!(state.phase(), ImportPhase::ImportFinished | ImportPhase::ImportReturning)
    };
    let is_kept = |(_, state): &(_, JournalState)| {
        state.slots == 0 || state.change_stream_bytes > 0 || has_way_back(state)
    };
    if states.iter().all(is_kept) { Ok(states) } else { Err(Reply::error(OFF)) }
}

fn latest(states: &[(GroupId, JournalState)], stamp: impl Fn(&JournalState) -> u64) -> u64 {
    states.iter().map(|(_, state)| stamp(state)).max().unwrap_or(0)
}

/// Returns the cursor that comes after all changes so far, and before all later ones.
async fn end(groups: &Groups) -> Result<StreamId, Reply> {
    let mut states = journals(groups, &JournalRequest::default()).await?;
    let stamp = latest(&states, |state| state.clock);
    while states.iter().any(|(_, state)| state.clock < stamp) {
        groups.advance(&states, stamp).await?;
        states = journals(groups, &JournalRequest::default()).await?;
    }
    Ok(cursor::after(stamp))
}

/// Returns the request for about `bytes` of the records after a cursor.
fn records_after(after: StreamId, bytes: u64) -> JournalRequest {
    JournalRequest {
        step: Some(Step::FromStamp(cursor::first_stamp_after(after))),
        window: Some(JournalWindow { after_ms: after.ms, after_seq: after.seq, bytes }),
    }
}

/// Returns true if the changes after `stamp` are exactly those that a moment lacks, and makes sure that this stays so.
pub(super) async fn goes_on_after(groups: &Groups, moment: &Moment, stamp: u64) -> Result<bool, Reply> {
    for (stream, held) in moment.groups.iter().zip(&moment.holds) {
        let Some(frozen) = held.stamp.filter(|&frozen| frozen < stamp) else { continue };
        groups.journal(stream.group(), Some(Step::Advance(stamp))).await?;
        // A new leader may have written before this promise, because it knows nothing of the release.
        let state = groups.ask_journal(stream.group(), &records_after(cursor::after(frozen), 1)).await?;
        if state.lost_through > frozen || state.records.iter().any(|record| record.stamp <= stamp) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// An XREAD of the change stream.
struct Read {
    groups: Groups,
    conn: Rc<Connection>,
    count: usize,
    block_ms: Option<u64>,
    /// The id after which it reads; `None` for the end of the stream.
    after: Option<StreamId>,
}

/// Executes an XREAD that names the change stream.
pub fn read_changes(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let mut read = match Read::parse(ctx, args) {
        Ok(read) => read,
        Err(refusal) => return ctx.reply(&refusal),
    };
    let conn = ctx.conn.clone();
    let protocol = ctx.session.protocol;
    ctx.reply_async(call, async move {
        let mut found = read.next().await;
        let stop_reason = Rc::new(Cell::default());
        if let (Ok(None), Some(timeout_ms)) = (&found, read.block_ms) {
            let _blocked = BlockedGuard::without_keys(&conn);
            tokio::select! {
                entries = read.wait() => found = entries.map(Some),
                () = until_stopped(conn.clone(), timeout_ms, stop_reason.clone(), std::future::pending()) => {}
            }
        }
        match (found, stop_reason.take(), Reply::bulk(cursor::STREAM)) {
            (Err(refusal), ..) | (_, StopReason::Refused(refusal), _) => refusal,
            (Ok(None), ..) => Reply::NullArray,
            (Ok(Some(entries)), _, name) if protocol == Protocol::Resp3 => Reply::Map(vec![(name, entries)]),
            (Ok(Some(entries)), _, name) => Reply::Array(vec![Reply::Array(vec![name, entries])]),
        }
    });
}

impl Read {
    fn parse(ctx: &ClientContext, mut args: &[&[u8]]) -> Result<Self, Reply> {
        let conn = ctx.conn.clone();
        let mut read = Self { groups: Groups::of(ctx), conn, count: usize::MAX, block_ms: None, after: None };
        loop {
            match args {
                [word, _, id] if is(word, "STREAMS") => {
                    let invalid =
                        || Reply::error("ERR the change stream is read after an id, after 0 or after $");
                    read.after =
                        (*id != b"$").then(|| StreamId::parse(id, 0).ok_or_else(invalid)).transpose()?;
                    return Ok(read);
                }
                [word, ..] if is(word, "STREAMS") => {
                    return Err(Reply::error("ERR read the change stream in an XREAD of its own"));
                }
                [word, count, ..] if is(word, "COUNT") => {
                    read.count = usize::try_from(integer(count)?)
                        .ok()
                        .filter(|&count| count > 0)
                        .unwrap_or(usize::MAX);
                }
                [word, ms, ..] if is(word, "BLOCK") => {
                    read.block_ms = Some(
                        block_ms(ms, ctx.worker.shared.env.clock.now_ms())
                            .map_err(<CommandError as Into<Reply>>::into)?,
                    );
                }
                _ => return Err(syntax_error()),
            }
            args = &args[2..];
        }
    }

    async fn wait(&mut self) -> Result<Reply, Reply> {
        let mut backoff = Backoff::new(POLL_DELAY);
        loop {
            sleep(backoff.next_delay()).await;
            if let Some(entries) = self.next().await? {
                return Ok(entries);
            }
        }
    }

    /// Returns the client's user with its present rules. Fails unless these let it read the change stream.
    fn account(&self) -> Result<Arc<Account>, Reply> {
        let shared = &self.conn.worker.shared;
        let client = &self.conn.info;
        let account = shared.users.table().of_account(&client.login.account()).cloned();
        let account = account.ok_or_else(|| Reply::error(authorization::NOAUTH))?;
        let spec = Id::Xread.spec();
        let args = ["STREAMS", cursor::STREAM, "$"].map(str::as_bytes);
        if let Err(denial) = account.user.check(client.selected_db(), spec, &args) {
            return Err(authorization::deny(
                shared,
                client,
                &account,
                denial,
                Context::Toplevel,
                spec,
                &args,
            ));
        }
        if account.user.sees_any_changes() { Ok(account) } else { Err(Reply::error(NO_READER)) }
    }

    /// Returns the array of the next entries. It returns none only if the user may see none of the changes so far.
    async fn next(&mut self) -> Result<Option<Reply>, Reply> {
        let after = match self.after {
            None => end(&self.groups).await?,
            Some(StreamId::MIN) => {
                let states = journals(&self.groups, &JournalRequest::default()).await?;
                cursor::after(latest(&states, |state| state.lost_through))
            }
            Some(id) => id,
        };
        loop {
            let account = self.account()?;
            let page = self.page(&account.user, after).await?;
            // The rules may have changed while the groups answered.
            if Arc::ptr_eq(&account, &self.account()?) {
                self.after = Some(page.after);
                return Ok(page.finish());
            }
        }
    }

    /// Fills a page with the changes after an id, as far as they were made before this call.
    async fn page<'a>(&self, user: &'a User, after: StreamId) -> Result<Page<'a>, Reply> {
        let mut page = Page::new(user, after, self.count);
        let mut bytes = COMMAND_BYTES.saturating_mul(self.count as u64);
        let mut goal = None;
        loop {
            let states = journals(&self.groups, &records_after(page.after, bytes)).await?;
            bytes = bytes.saturating_mul(2);
            if latest(&states, |state| state.lost_through) >= cursor::first_stamp_after(page.after) {
                return Err(Reply::error(LOST));
            }
            let horizon = states.iter().map(|(_, state)| state.horizon).min().unwrap_or(0);
            let records = || states.iter().flat_map(|(_, state)| &state.records);
            page.merge(records(), horizon);
            if page.is_full() {
                return Ok(page);
            }
            if page.after < cursor::after(horizon) {
                // A record has further parts.
                continue;
            }
            let clock = latest(&states, |state| state.clock);
            let has_later = records().any(|record| record.stamp > horizon)
                || states.iter().any(|(_, state)| state.horizon < state.clock);
            if horizon >= *goal.get_or_insert(clock) && !page.is_open() || !has_later {
                return Ok(page);
            }
            if states.iter().any(|(_, state)| state.clock == horizon) {
                // An idle group holds the rest back, and its promise takes a commit.
                if !page.is_empty() && !page.is_open() {
                    return Ok(page);
                }
                self.groups.advance(&states, clock).await?;
            }
        }
    }
}
