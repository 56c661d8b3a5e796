//! Asks a cluster for its description and its next writes, at whichever of its proxies answers.

use std::{rc::Rc, time::Duration};

use anyhow::{Context as _, anyhow, bail, ensure};
use bytes::Bytes;
use prost::Message as _;
use proto::v1::{ReplicationPosition, StandbyPage, StandbyRead};
use resp::Reply;

use super::OwnTls;
use crate::live::{
    Cluster, Host, Origin, Status,
    link::{Link, Refused, bytes, items, text},
    machine::Notes,
};

pub(super) const STANDBY: &[u8] = b"MIRAFT.STANDBY";
/// The time without a piece of a reply after which another proxy is asked.
const PIECE_TIMEOUT: Duration = Duration::from_secs(4);

/// Returns the description and the pieces of the commands in a reply.
pub(super) fn decode(reply: anyhow::Result<Reply>) -> anyhow::Result<(StandbyPage, Vec<Bytes>)> {
    if let Err(error) = &reply
        && error.downcast_ref::<Refused>().is_some_and(|it| it.0.starts_with("ERR unknown command"))
    {
        bail!(
            "it is no Miraft of version 0.13 or newer: upgrade it, or follow a Redis with `miraft import URL`"
        );
    }
    let elements = items(reply?);
    let (page, pieces) = elements.split_first().context("its reply is not that of a Miraft")?;
    Ok((StandbyPage::decode(bytes(page))?, pieces.iter().map(bytes).collect()))
}

impl Cluster {
    /// Returns the cluster's answer to a read, without the commands.
    pub(super) async fn describe(&mut self, read: StandbyRead) -> anyhow::Result<StandbyPage> {
        Ok(decode(self.call(&[STANDBY, &read.encode_to_vec()]).await)?.0)
    }

    /// Returns the announced address of one of the cluster's servers.
    pub async fn announced_server(&mut self, uses_tls: bool) -> anyhow::Result<Option<String>> {
        let page = self.describe(StandbyRead { uses_tls, ..StandbyRead::default() }).await?;
        Ok(page.servers.into_iter().next())
    }

    /// Returns true if a standby has followed this cluster within the last week.
    pub async fn has_had_standby(&mut self) -> bool {
        let page = self.describe(StandbyRead::default()).await;
        page.is_ok_and(|page| page.proof.is_some_and(|proof| proof.unseen_ms.is_some()))
    }
}

/// Makes a proxy freeze its cluster, and returns the position of that moment. The file or the digests follow on the link.
pub(super) async fn freeze(link: &mut Link) -> anyhow::Result<ReplicationPosition> {
    let answer = text(&link.call(&["PSYNC", "?", "-1"]).await?);
    let ["FULLRESYNC", id, offset] = Vec::from_iter(answer.split(' '))[..] else {
        bail!("{} answers PSYNC with \"{}\"", link.name, crate::printable(answer.as_bytes()));
    };
    Ok(ReplicationPosition { id: id.to_owned(), offset: offset.parse()? })
}

/// The connection to one of the origin's proxies. After a failure the next proxy is tried.
pub(super) struct Feed<'a> {
    origin: &'a Origin,
    /// The id that the origin must have; empty if any will do.
    cluster_id: String,
    pub servers: Vec<String>,
    /// The number of failures, which selects the proxy.
    failures: usize,
    link: Option<Link>,
}

impl<'a> Feed<'a> {
    pub fn new(origin: &'a Origin, notes: &Notes) -> Self {
        let cluster_id = notes.standby_of.clone();
        let servers = notes.servers.clone();
        Self { origin, cluster_id, servers, failures: 0, link: None }
    }

    /// Returns the proxy that is tried next. The one in the URL comes first.
    pub fn server(&self) -> &str {
        match self.failures % (1 + self.servers.len()) {
            0 => &self.origin.address.server,
            at => &self.servers[at - 1],
        }
    }

    /// Returns the first answer of a proxy, or else the failure of the one in the URL.
    pub async fn read(&mut self, read: StandbyRead) -> anyhow::Result<(StandbyPage, Vec<Bytes>)> {
        let request = StandbyRead { uses_tls: self.origin.address.uses_tls, ..read }.encode_to_vec();
        let mut failure = None;
        for _ in 0..=self.servers.len() {
            match self.read_here(&request).await {
                Ok(answer) => return Ok(answer),
                Err(error) if error.downcast_ref().is_some_and(|it: &Refused| it.code() == "NOSTANDBY") => {
                    return Err(error);
                }
                Err(error) if failure.is_none() || self.server() == self.origin.address.server => {
                    failure = Some(error);
                }
                Err(_) => {}
            }
            self.failures += 1;
        }
        // A refused login is tried again too, because a proxy that has just started does not know its users.
        Err(anyhow!("{:#}", failure.expect("a proxy was asked")))
    }

    async fn read_here(&mut self, request: &[u8]) -> anyhow::Result<(StandbyPage, Vec<Bytes>)> {
        let server = self.server().to_owned();
        let mut link = match self.link.take() {
            Some(link) => link,
            None => self.origin.connect(&server).await.map_err(|error| match error.is::<Refused>() {
                true => anyhow!(
                    "{server} refuses the login of the user \"{}\"{}",
                    self.user(),
                    self.login_advice()
                ),
                false => error,
            })?,
        };
        link.connection.set_timeout(PIECE_TIMEOUT);
        let (page, pieces) = match decode(link.call(&[STANDBY, request]).await) {
            Err(error) if error.is::<Refused>() => {
                let text =
                    format!("{server} refuses: {}", error.to_string().trim_start_matches("NOSTANDBY "));
                return Err(error.context(text));
            }
            answer => answer.with_context(|| format!("cannot follow {server}"))?,
        };
        ensure!(
            self.cluster_id.is_empty() || page.cluster_id == self.cluster_id,
            "{server} belongs to another cluster than the origin"
        );
        self.link = Some(link);
        Ok((page, pieces))
    }

    fn login_advice(&self) -> &'static str {
        let is_own = self.user().starts_with(super::attach::USER_PREFIX);
        if is_own { "; if that user was deleted, repeat `miraft standby follow URL`" } else { "" }
    }

    fn user(&self) -> &str {
        if self.origin.plan.user.is_empty() { "default" } else { &self.origin.plan.user }
    }
}

/// Returns a client of the cluster that `origin` names. With the notes of its standby, it also tries the other proxies.
pub fn client_of(origin: Origin, notes: Notes) -> Cluster {
    let shared = Rc::new((origin, notes));
    Cluster::new(move || {
        let shared = shared.clone();
        Box::pin(async move {
            let mut feed = Feed::new(&shared.0, &shared.1);
            feed.read(StandbyRead::default()).await.map_err(|error| anyhow!("{error}"))?;
            Ok(feed.link.take().context("the connection is lost")?.connection)
        })
    })
}

/// Fails unless this proxy could work as the standby that `planned` describes.
pub async fn probe(host: Host, own: OwnTls, planned: &Status) -> anyhow::Result<()> {
    let work = host.work(own.plan(&planned.notes), planned).await?;
    Feed::new(&work.origin, &planned.notes).read(StandbyRead::default()).await.map(drop)
}
