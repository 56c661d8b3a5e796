//! Executes a client's commands on search indexes: checks the user's access to the indexed keys, and merges the groups' answers.

use std::{rc::Rc, sync::Arc};

use bytes::Bytes;
use commands::{
    Id, Spec,
    indexes::{deletes_keys, inquiry, overlapped_rule},
};
use resp::Reply;
use search::{Allowance, Definition, Error, Finished};
use tokio::{
    sync::Semaphore,
    task::spawn_blocking,
    time::{Instant, timeout_at},
};

use crate::{
    authorization,
    backend_api::{ReplyTarget, Target},
    clients::ClientInfo,
    connection::ClientContext,
    cursors::Use,
    requests::{
        args::{borrow_args, copy_args},
        internal::Caller,
        search::Searcher,
    },
    users::{Account, Context},
    worker::{Call, Worker},
};

/// The bytes of answers and the units of work beyond which another thread merges them, so that the worker's other clients do not wait.
const BYTES_HERE_MAX: usize = 1 << 20;
const WORK_HERE_MAX: usize = 50_000;
/// The permits of the merges on other threads. Each may take as much memory as all cursors.
static MERGERS: Semaphore = Semaphore::const_new(4);

/// The client that sends a command on indexes.
pub struct SearchClient {
    worker: Rc<Worker>,
    info: Arc<ClientInfo>,
    account: Arc<Account>,
    connection: Rc<dyn ReplyTarget>,
}

/// Executes a command on indexes outside a transaction. The client's later commands wait for it.
pub fn forward_search(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if let Err(error) = search::check_size(args) {
        return ctx.reply(&error.into());
    }
    if call.spec.is_write() {
        ctx.worker
            .backend
            .groups()
            .into_iter()
            .for_each(|group| ctx.session.written.record(Target::Group(group)));
    }
    let client = SearchClient::of(ctx);
    let caller = ctx.caller();
    let args = copy_args(args);
    let search = async move { client.execute(caller, call.spec, &borrow_args(&args)).await };
    if ctx.instant_reader().is_some() {
        ctx.reply_in_turn(call, search)
    } else {
        ctx.reply_async(call, search)
    };
}

impl SearchClient {
    pub fn of(ctx: &ClientContext) -> Self {
        Self {
            worker: ctx.worker.clone(),
            info: ctx.conn.info.clone(),
            account: ctx.session.access.account().clone(),
            connection: ctx.conn.clone(),
        }
    }

    pub async fn execute(&self, caller: Caller, spec: &'static Spec, args: &[&[u8]]) -> Reply {
        let deadline_ms = self.worker.shared.settings.deadline_ms;
        let outcome =
            match Searcher::new(self.worker.backend.clone(), caller, self.connection.clone(), deadline_ms) {
                Ok(searcher) if spec.is_write() => self.change(&searcher, spec, args).await,
                Ok(searcher) => self.inquire(&searcher, caller, spec, args).await,
                Err(error) => Err(error),
            };
        outcome.unwrap_or_else(|error| error)
    }

    fn may_use_all_keys(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        self.account.user.check_index(spec, args, &[b""]).is_ok()
    }

    fn check_access(&self, spec: &Spec, args: &[&[u8]], prefixes: &[Bytes]) -> Result<(), Reply> {
        self.account.user.check_index(spec, args, prefixes).map_err(|denial| {
            authorization::deny(
                &self.worker.shared,
                &self.info,
                &self.account,
                denial,
                Context::Toplevel,
                spec,
                args,
            )
        })
    }

    async fn inquire(
        &self,
        searcher: &Searcher,
        caller: Caller,
        spec: &Spec,
        args: &[&[u8]],
    ) -> Result<Reply, Reply> {
        let inquiry = inquiry(spec.id, args)?;
        let begun = searcher.begun;
        let limit = searcher.limit(&inquiry);
        let protocol = caller.protocol;
        // An error of the query could tell something about the keys.
        if let Some(name) =
            inquiry.index().filter(|_| spec.id != Id::FtInfo && !self.may_use_all_keys(spec, args))
        {
            self.check_indexes(searcher, spec, args, &[name]).await?;
        }
        let (mut partials, bytes) = searcher.inquire(spec.id, args, limit).await?;
        let prefixes = partials.first().map(|partial| partial.prefixes.clone()).unwrap_or_default();
        self.check_access(spec, args, &prefixes)?;
        let shared = &self.worker.shared;
        let bytes_max = shared.cursors.bytes_max;
        let has_steps = matches!(spec.id, Id::FtAggregate | Id::FtHybrid);
        let finish = move |partials, is_late: &dyn Fn(usize) -> bool| {
            let elapsed_ms = begun.elapsed().as_secs_f64() * 1e3;
            inquiry.finish(partials, (protocol, elapsed_ms), &mut Allowance::new(is_late).within(bytes_max))
        };
        // Only the steps of an aggregation can make few bytes a long job.
        let mut for_here = || if has_steps { partials.clone() } else { std::mem::take(&mut partials) };
        let finished = match (bytes <= BYTES_HERE_MAX)
            .then(|| finish(for_here(), &|work| has_steps && work > WORK_HERE_MAX))
        {
            None | Some(Err(Error::Timeout)) => {
                let deadline = searcher.deadline(limit);
                let permit = timeout_at(deadline, MERGERS.acquire()).await.map_err(|_| Error::Timeout)?;
                let merge = move || (finish(partials, &|_| Instant::now() >= deadline), permit).0;
                spawn_blocking(merge).await.unwrap_or(Err(Error::Timeout))
            }
            Some(finished) => finished,
        };
        Ok(match finished? {
            Finished::Reply(reply) => reply,
            Finished::Rows(rows, options) => {
                let by = Use { user: &self.account.name, protocol, now_ms: shared.now_ms() };
                shared.cursors.open(&by, (rows, prefixes), options, shared.env.entropy.next_u64())
            }
        })
    }

    async fn change(&self, searcher: &Searcher, spec: &'static Spec, args: &[&[u8]]) -> Result<Reply, Reply> {
        if !self.may_use_all_keys(spec, args) {
            self.check_change(searcher, spec, args).await?;
        }
        if let Some(rules) = self.worker.backend.namespaces()
            && let Some(rule) = overlapped_rule(&rules, spec.id, args)
        {
            return Err(Error::OverlapsNamespace(rule.into()).into());
        }
        if matches!(spec.id, Id::FtDropindex | Id::FtDropindexifx) && deletes_keys(args)? {
            match searcher.delete_keys(args[0]).await {
                Err(error) if spec.id == Id::FtDropindexifx && error == Error::UnknownIndex.into() => {}
                deleted => deleted?,
            }
            return searcher.change(spec, &args[..1], true).await;
        }
        searcher.change(spec, args, false).await
    }

    /// Checks the access to each index that a command creates, names, or takes an alias from.
    async fn check_change(&self, searcher: &Searcher, spec: &Spec, args: &[&[u8]]) -> Result<(), Reply> {
        let names = match spec.id {
            Id::FtCreate | Id::FtCreateifnx => {
                return self.check_access(spec, args, &Definition::parse(args)?.prefixes);
            }
            Id::FtAliasadd | Id::FtAliasaddifnx | Id::FtAliasupdate => &args[..2],
            _ => &args[..1],
        };
        self.check_indexes(searcher, spec, args, names).await
    }

    /// Checks the access to those of the named indexes that exist.
    async fn check_indexes(
        &self,
        searcher: &Searcher,
        spec: &Spec,
        args: &[&[u8]],
        names: &[&[u8]],
    ) -> Result<(), Reply> {
        for name in names {
            match searcher.inquire(Id::FtInfo, &[name], searcher.default_limit).await {
                Ok((partials, _)) => partials
                    .iter()
                    .try_for_each(|partial| self.check_access(spec, args, &partial.prefixes))?,
                Err(error) if error == Error::UnknownIndex.into() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}
