//! `miraft token`: prints a token that stands for the cluster's secret in the calls of other gRPC tools. It asks no node.

use anyhow::{Context as _, ensure};
use daemon::security::TOKEN_SECONDS_MAX;

use crate::{Outcome, backup::parse_span, cluster, target::Target};

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Time for which the token is valid, at most 1d.
    #[arg(long, value_name = "SPAN", default_value = "10m", value_parser = parse_span)]
    valid: u64,
    #[command(flatten)]
    target: Target,
}

pub(crate) async fn run(Args { valid, target }: &Args) -> anyhow::Result<Outcome> {
    ensure!((1..=TOKEN_SECONDS_MAX).contains(valid), "--valid takes a time from 1s to 1d");
    let env = target.env()?;
    let secret =
        env.security.secret().context("no secret is known here; name its file with --cluster-secret-file")?;
    let token = secret.token(env.clock.now_ms() / 1000 + valid);
    cluster::print(target, &serde_json::json!({ "token": token }), || format!("{token}\n"))?;
    Ok(Outcome::Fine)
}
