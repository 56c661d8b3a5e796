//! The ACL command: reads come from this proxy's user table, and changes go through meta.

use std::{collections::BTreeMap, path::Path};

use acl::{Channels, DEFAULT, User};
use bytes::Bytes;
use commands::{CommandError, Spec};
use resp::Reply;

use super::{
    Outcome, immediate,
    import::role::{markers, unless_standby},
    integer, is, reply_at_once,
};
use crate::{
    authorization::{UserEdit, UserEditor},
    connection::ClientContext,
    requests::args::{borrow_args, copy_args},
    settings::{self, Number},
    users::UserTable,
    worker::{Call, Shared},
};

/// The number of entries that ACL LOG shows by default.
const LOG_SHOWN: usize = 10;
const GENPASS_BITS: i64 = 256;
const GENPASS_BITS_MAX: i64 = 4096;

const NO_FILE: &str = "ERR This Redis instance is not configured to use an ACL file. You may want to specify users via \
    the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis configuration file set) in \
    order to store users in the Redis configuration.";

/// Executes an ACL subcommand that reads users. Waits for a lease of meta first, so that the reply includes
/// every confirmed change.
pub fn read_users(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    let cluster = ctx.worker.cluster.clone();
    if cluster.is_leased() {
        return reply_at_once(ctx, args, call.spec);
    }
    let args = copy_args(args);
    ctx.reply_after(call, async move { cluster.await_lease().await }, move |ctx, leased| {
        leased.err().unwrap_or_else(|| immediate(ctx, &borrow_args(&args), call.spec))
    });
}

pub fn users(ctx: &ClientContext) -> Reply {
    let table = ctx.worker.shared.users.table();
    Reply::Array(table.accounts().map(|account| Reply::Bulk(account.name.clone())).collect())
}

pub fn list(ctx: &ClientContext) -> Reply {
    let table = ctx.worker.shared.users.table();
    let lines = table.accounts().map(|account| (&account.name[..], &account.user));
    let line = |user| Reply::bulk(acl::file::render(std::iter::once(user)).trim_ascii_end());
    Reply::Array(lines.map(line).collect())
}

pub fn get_user(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let table = ctx.worker.shared.users.table();
    Ok(table.get(args[1]).map_or(Reply::Null, |account| acl::show::user(&account.user)))
}

pub fn categories(args: &[&[u8]]) -> Outcome {
    match args[1..] {
        [] => Ok(acl::show::categories()),
        [name] => acl::show::category(name).ok_or_else(|| error(b"Unknown category '", name, b"'")),
        _ => Err(too_many_args(args)),
    }
}

fn too_many_args(args: &[&[u8]]) -> Reply {
    error(b"unknown subcommand or wrong number of arguments for '", args[0], b"'. Try ACL HELP.")
}

/// Builds an error reply that quotes a client's argument, truncated to 128 bytes as in Redis.
fn error(head: &[u8], quoted: &[u8], tail: &[u8]) -> Reply {
    let quoted = &quoted[..quoted.len().min(128)];
    let mut text = [b"ERR ", head, quoted, tail].concat();
    text.iter_mut().filter(|byte| matches!(byte, b'\r' | b'\n')).for_each(|byte| *byte = b' ');
    Reply::Error(text.into())
}

pub fn dry_run(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let table = ctx.worker.shared.users.table();
    let name = args[1];
    let argv = &args[2..];
    let account = table.get(name).ok_or_else(|| error(b"User '", name, b"' not found"))?;
    let spec = match commands::resolve(argv) {
        Ok(spec) => spec,
        Err(refusal @ CommandError::WrongArity(_)) => return Err(refusal.into()),
        Err(_) => return Err(error(b"Command '", argv[0], b"' not found")),
    };
    let args = &argv[1..];
    Ok(match account.user.check(ctx.session.db, spec, args) {
        Ok(()) | Err(acl::Denial::SortOption(_)) => Reply::OK,
        Err(denial) => Reply::bulk(denial.details(&account.name, spec, args)),
    })
}

/// Executes ACL GENPASS: returns a random password in hex digits.
pub fn generate_password(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let bits = match args[1..] {
        [] => GENPASS_BITS,
        [bits] => integer(bits)?,
        _ => return Err(too_many_args(args)),
    };
    if !(1..=GENPASS_BITS_MAX).contains(&bits) {
        return Err(Reply::error(format!(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a positive number up to \
             {GENPASS_BITS_MAX}"
        )));
    }
    let digits = usize::try_from(bits + 3).unwrap_or(0) / 4;
    let mut bytes = vec![0; digits.div_ceil(2)];
    ctx.worker.shared.env.entropy.fill_secret(&mut bytes);
    let mut text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    text.truncate(digits);
    Ok(Reply::bulk(text))
}

pub fn log(shared: &Shared, args: &[&[u8]]) -> Outcome {
    if matches!(args[1..], [word] if is(word, "RESET")) {
        shared.users.log.lock().clear();
        return Ok(Reply::OK);
    }
    let count = log_count(args)?;
    Ok(shared.users.log.lock().show(count, shared.env.clock.now_ms()))
}

/// Returns the number of entries that ACL LOG asks for.
pub fn log_count(args: &[&[u8]]) -> Result<usize, Reply> {
    match args[1..] {
        [] => Ok(LOG_SHOWN),
        [count] => Ok(usize::try_from(integer(count)?).unwrap_or(0)),
        _ => Err(too_many_args(args)),
    }
}

/// Returns the channel permissions that new users and selectors start with (`acl-pubsub-default`).
fn channels(ctx: &ClientContext) -> Channels {
    match ctx.worker.shared.settings.number(Number::AclPubsubDefault) {
        0 => Channels::None,
        _ => Channels::All,
    }
}

pub fn set_user(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if acl::has_spaces(args[1]) {
        return ctx.reply(&Reply::error("ERR Usernames can't contain spaces or null characters"));
    }
    let name = Bytes::copy_from_slice(args[1]);
    let rules = copy_args(&args[2..]);
    let channels = channels(ctx);
    change(ctx, call, move |table| {
        let known = table.get(&name).map(|account| account.user.clone());
        let mut user = known.unwrap_or_else(|| User::new(channels));
        let rules = borrow_args(&rules);
        user.set(&rules, channels).map_err(|refusal| Reply::Error(refusal.text().into()))?;
        let users = BTreeMap::from([(name.clone(), Some(user))]);
        Ok((Some(UserEdit { users, replace_all: false }), Reply::OK))
    });
}

pub fn delete_users(ctx: &mut ClientContext, args: &[&[u8]], call: Call) {
    if args[1..].contains(&DEFAULT) {
        return ctx.reply(&Reply::error("ERR The 'default' user cannot be removed"));
    }
    let names = copy_args(&args[1..]);
    change(ctx, call, move |table| {
        let known = names.iter().filter(|name| table.get(name).is_some());
        let users: BTreeMap<Bytes, Option<User>> = known.map(|name| (name.clone(), None)).collect();
        let count = users.len() as i64;
        Ok(((count > 0).then_some(UserEdit { users, replace_all: false }), Reply::Int(count)))
    });
}

/// Executes ACL LOAD: replaces the cluster's users with those in this proxy's ACL file.
pub fn load(ctx: &mut ClientContext, call: Call) {
    let Some(path) = ctx.worker.shared.settings.acl_file.clone() else {
        return ctx.reply(&Reply::error(NO_FILE));
    };
    let channels = channels(ctx);
    let editor = editor(ctx, call.spec);
    let work = async move {
        let read = {
            let path = path.clone();
            tokio::task::spawn_blocking(move || daemon::secret_file::read(path.as_ref()))
                .await
                .map_err(std::io::Error::from)
                .flatten()
        };
        let users = match read {
            Ok(content) => acl::file::parse(&path, &content, channels)
                .map_err(|errors| Reply::Error([b"ERR ", &errors[..]].concat().into())),
            Err(error) => {
                Err(Reply::error(format!("ERR Error loading ACLs, opening file '{path}': {error}")))
            }
        };
        match users {
            Ok(users) => editor.change(|table| Ok((Some(replace_all(table, &users)), Reply::OK))).await,
            Err(reply) => Err(reply),
        }
    };
    ctx.reply_after(call, unless_standby(markers(ctx), work), finish_edit);
}

/// Returns the edit that leaves only these users, and those of links.
fn replace_all(table: &UserTable, users: &BTreeMap<Vec<u8>, User>) -> UserEdit {
    let of_links = table.accounts().filter(|account| proto::is_link_user(&account.name));
    let kept = of_links.map(|account| (account.name.clone(), Some(account.user.clone())));
    let users = users.iter().filter(|(name, _)| !proto::is_link_user(name));
    let users = users.map(|(name, user)| (Bytes::copy_from_slice(name), Some(user.clone())));
    UserEdit { users: users.chain(kept).collect(), replace_all: true }
}

/// Executes ACL SAVE: writes the cluster's users to this proxy's ACL file, on a blocking thread.
pub fn save(ctx: &mut ClientContext, call: Call) {
    let shared = ctx.worker.shared.clone();
    let Some(path) = shared.settings.acl_file.clone() else {
        return ctx.reply(&Reply::error(NO_FILE));
    };
    let cluster = ctx.worker.cluster.clone();
    ctx.reply_async(call, async move {
        if let Err(reply) = cluster.await_lease().await {
            return reply;
        }
        let table = shared.users.table();
        let accounts = table.accounts().filter(|account| !proto::is_link_user(&account.name));
        let text = match acl::file::saved(accounts.map(|account| (&account.name[..], &account.user))) {
            Ok(text) => text,
            Err(name) => {
                return Reply::error(format!(
                    "ERR Nothing is saved, because a file with the rules of user '{}' would not load: write the \
                     parentheses and quotes in its selectors' patterns as `?`",
                    name.escape_ascii()
                ));
            }
        };
        let write = move || settings::replace_private_file(Path::new(&path), &text);
        match tokio::task::spawn_blocking(write).await.map_err(std::io::Error::from).flatten() {
            Ok(()) => Reply::OK,
            Err(error) => {
                tracing::warn!(%error, "the ACL file cannot be written");
                Reply::error(
                    "ERR There was an error trying to save the ACLs. Please check the server logs for more information",
                )
            }
        }
    });
}

/// Returns an editor of users for this client, and marks the client so that it gets its reply even if the
/// change deletes its own user.
fn editor(ctx: &ClientContext, spec: &'static Spec) -> UserEditor {
    ctx.conn.info.login.set_edits_users(true);
    let worker = &ctx.worker;
    UserEditor::new(worker.shared.clone(), worker.cluster.clone(), Some((ctx.conn.info.clone(), spec)))
}

fn finish_edit(ctx: &mut ClientContext, outcome: Outcome) -> Reply {
    ctx.conn.info.login.set_edits_users(false);
    outcome.unwrap_or_else(|error| error)
}

/// Applies `edit` to the users through meta, and replies to the client when the change is done.
fn change(
    ctx: &mut ClientContext,
    call: Call,
    edit: impl Fn(&UserTable) -> Result<(Option<UserEdit>, Reply), Reply> + 'static,
) {
    let editor = editor(ctx, call.spec);
    ctx.reply_after(
        call,
        unless_standby(markers(ctx), async move { editor.change(edit).await }),
        finish_edit,
    );
}
