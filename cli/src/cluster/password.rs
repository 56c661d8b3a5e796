//! `miraft cluster reset-password`: replaces a lost password through meta, which asks for no login.

use acl::{DEFAULT, User};
use anyhow::{Context as _, bail, ensure};
use daemon::env::Env;
use serde::Serialize;
use topology::{Command, UsersChange};

use super::{Outcome, Target};
use crate::login::read_password;

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The user whose passwords are replaced.
    #[arg(long, default_value = "default")]
    user: String,
    /// The new password [default: for the default user, that in the server's configuration file; else a random one].
    #[arg(long, env = "MIRAFT_NEW_PASSWORD", hide_env_values = true)]
    password: Option<String>,
    /// The file that holds the new password. It overrides --password.
    #[arg(long = "password-file", value_name = "FILE", value_parser = read_password)]
    password_from_file: Option<String>,
    /// Let the user run all commands on all keys and channels.
    #[arg(long)]
    all_rights: bool,
    #[command(flatten)]
    target: Target,
}

/// The result, as `--json` prints it.
#[derive(Serialize)]
struct Report<'a> {
    user: &'a str,
    /// The password, if this command has chosen it.
    generated: Option<&'a str>,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<Outcome> {
    let admin = super::admin(&args.target)?;
    let name = acl::latin1(args.user.as_bytes());
    let given = args.password_from_file.as_ref().or(args.password.as_ref());
    let chosen = match given {
        None if name.as_bytes() == DEFAULT => args.target.server_file().read_password()?,
        _ => given.cloned(),
    };
    let password = chosen.clone().unwrap_or_else(random_password);
    ensure!(
        !password.is_empty(),
        "the password is empty; give one, or leave --password out for a random one"
    );

    let state = admin.snapshot().await?.state;
    let health = admin.health().await.ok();
    let import = health.as_ref().and_then(|health| health.import(&state));
    if let Some(standby) = import.filter(|it| it.is_standby && !it.has_problem()) {
        bail!("the cluster is a standby, and has the users of {}: reset the password there", standby.origin);
    }
    let users = state.users;
    let stored = users.by_name.get(&name);
    ensure!(
        stored.is_some() || name.as_bytes() == DEFAULT,
        "there is no user {:?}; leave --user out, and then see ACL USERS",
        args.user
    );
    let mut user = match stored.filter(|_| !args.all_rights) {
        Some(stored) => User::from_state(&stored.rules)
            .context("this version cannot read the user's rules; use that of the servers")?,
        None => User::unrestricted(),
    };
    user.enabled = true;
    user.set_requirepass(password.as_bytes());
    let rules = [(name, Some(acl::latin1(&user.stored())))].into();
    admin.apply(&Command::ChangeUsers(UsersChange { seen: users.revision, rules, anew_but: None })).await?;

    let report = Report { user: &args.user, generated: chosen.is_none().then_some(password.as_str()) };
    let source = if given.is_some() { "that you gave" } else { "in the configuration file" };
    super::print(&args.target, &report, || {
        format!("the user {} now has the password {}\n", args.user, report.generated.unwrap_or(source))
    })?;
    Ok(Outcome::Fine)
}

fn random_password() -> String {
    let mut bytes = [0; 16];
    Env::real().entropy.fill_secret(&mut bytes);
    format!("{:032x}", u128::from_le_bytes(bytes))
}
