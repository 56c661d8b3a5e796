//! Carries greetings to another cluster, at whichever of its proxies answers first (ADR 103).

use std::time::Duration;

use anyhow::{Context as _, anyhow, ensure};
use daemon::env::Env;
use futures::future::select_ok;
use prost::Message as _;
use proto::v1::{Greeting, ImportPlan, RegionRoute, StandbyRead};

use super::{
    OwnTls,
    feed::{STANDBY, decode},
};
use crate::live::{
    Origin,
    link::{Link, Refused},
};

/// The time without an answer after which all proxies are asked.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The way to the proxies of another cluster, with the connection to the last one that has answered.
pub struct Line {
    other: Origin,
    servers: Vec<String>,
    link: Option<Link>,
}

impl Line {
    /// Creates a line that connects only to the addresses which match a pattern of `allowed`, or to all without one.
    pub fn new(env: Env, route: RegionRoute, own: OwnTls, allowed: Vec<String>) -> anyhow::Result<Self> {
        let RegionRoute { url, mut servers, user, password, authorities, .. } = route;
        let plan = ImportPlan {
            origin: url,
            user,
            password: password.into(),
            authorities: authorities.into(),
            certificate: own.certificate,
            key: own.key,
            ..ImportPlan::default()
        };
        let other = Origin::new(env, plan, allowed)?;
        if !servers.contains(&other.address.server) {
            servers.push(other.address.server.clone());
        }
        Ok(Self { other, servers, link: None })
    }

    /// Returns the answer to a greeting, which may arrive several times.
    pub async fn greet(&mut self, greeting: &Greeting) -> anyhow::Result<Greeting> {
        if let Some(link) = self.link.take()
            && let Ok((link, answer)) = greet_at(link, greeting).await
        {
            self.link = Some(link);
            return Ok(answer);
        }
        let other = &self.other;
        let calls = self.servers.iter().map(|server| {
            Box::pin(async move {
                let link = other.connect(server).await.map_err(|error| match error.is::<Refused>() {
                    true => anyhow!("{server} refuses the login of the user \"{}\"", other.plan.user),
                    false => error,
                })?;
                greet_at(link, greeting).await
            })
        });
        let (link, answer) = select_ok(calls).await?.0;
        self.link = Some(link);
        Ok(answer)
    }
}

async fn greet_at(mut link: Link, greeting: &Greeting) -> anyhow::Result<(Link, Greeting)> {
    let request = StandbyRead { greeting: Some(greeting.clone()), ..StandbyRead::default() }.encode_to_vec();
    link.connection.set_timeout(ANSWER_TIMEOUT);
    let (page, _) = decode(link.call(&[STANDBY, &request]).await)?;
    let answer = page.greeting.with_context(|| format!("{} is older than Miraft 0.14", link.name))?;
    ensure!(answer.sender_id == greeting.receiver_id, "{} belongs to another cluster", link.name);
    Ok((link, answer))
}
