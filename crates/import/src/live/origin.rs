//! Connects to the origin, and finds its masters: alone, behind a Redis replica or a Sentinel, or in a cluster.

use std::cell::RefCell;

use anyhow::{Context as _, anyhow, bail, ensure};
use client::Connection;
use daemon::{env::Env, tls::Connector};
use proto::v1::ImportPlan;
use resp::Reply;
use topology::{Slot, SlotSet, host_of};

use super::{
    Address,
    link::{Info, LIMITS, Link, Refused, accepted, field, items, text},
    machine::{Note, Status},
};

/// The most replicas that are passed on the way to a master.
const HOPS_MAX: usize = 4;
const CLIENT_CERTIFICATE: &str =
    "if it demands a client certificate, give one that it trusts with --origin-cert and --origin-key";

/// The server that is imported, with the login for it.
pub struct Origin {
    pub(super) env: Env,
    pub(super) plan: ImportPlan,
    pub(super) address: Address,
    tls: Option<Connector>,
    /// The patterns of the addresses to which it may connect; empty for all.
    allowed: Vec<String>,
    /// The servers that were last known to belong to the origin. They are asked if the named one has no answer.
    known: RefCell<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Master {
    pub address: String,
    pub slots: SlotSet,
}

impl Master {
    /// Returns a name that stays the same when a Redis replica takes the master's place.
    pub fn name(&self) -> String {
        self.slots.iter().next().map_or(0, Slot::number).to_string()
    }
}

/// The masters of an origin, ordered by their first slots.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    pub masters: Vec<Master>,
    pub is_cluster: bool,
}

impl Layout {
    /// Returns a text that differs once a slot has moved.
    pub fn slots(&self) -> String {
        self.masters.iter().map(|master| format!("{} ", master.slots)).collect()
    }

    pub fn addresses(&self) -> String {
        self.masters.iter().map(|master| format!("{} ", master.address)).collect()
    }
}

impl Origin {
    pub fn new(env: Env, plan: ImportPlan, allowed: Vec<String>) -> anyhow::Result<Self> {
        let address = Address::parse(&plan.origin)?;
        let tls = address
            .uses_tls
            .then(|| Connector::from_pem(&plan.authorities, &plan.certificate, &plan.key))
            .transpose()?;
        Ok(Self { env, plan, address, tls, allowed, known: RefCell::default() })
    }

    /// Remembers the servers that the marker knows under this origin's URL.
    pub(super) fn recall(&self, status: &Status) {
        if status.notes.origin == self.address.to_string() {
            self.remember(&status.notes.masters);
        }
    }

    /// Returns the notes by which later commands find this origin.
    pub(super) fn notes(&self, layout: &Layout) -> [Note; 3] {
        [
            Note::Origin(self.address.to_string()),
            Note::User(self.plan.user.clone()),
            Note::Masters(layout.addresses()),
        ]
    }

    /// Remembers servers of the origin, given with spaces between them.
    fn remember(&self, addresses: &str) {
        *self.known.borrow_mut() = addresses.split_whitespace().map(str::to_owned).collect();
    }

    pub(super) async fn connect(&self, server: &str) -> anyhow::Result<Link> {
        let is_allowed = |pattern: &String| {
            [server, host_of(server)]
                .iter()
                .any(|it| commands::glob::matches(pattern.as_bytes(), it.as_bytes()))
        };
        ensure!(
            self.allowed.is_empty() || self.allowed.iter().any(is_allowed),
            "this proxy may not connect to {server}: add it to the option `import_from`"
        );
        let connection = Connection::open(&*self.env.net, server, LIMITS).await;
        let mut connection =
            connection.map_err(|error| anyhow!("cannot connect to {server} ({error}): check the address"))?;
        if let Some(tls) = &self.tls {
            let secured = connection.secure(tls, server).await;
            connection = secured.map_err(|error| {
                anyhow!(
                    "cannot connect to {server} with TLS ({error}): name its authority with --origin-cacert; {CLIENT_CERTIFICATE}"
                )
            })?;
        }
        let ImportPlan { user, password, .. } = &self.plan;
        let has_user = !matches!(&**user, "" | "default");
        let has_login = has_user || !password.is_empty();
        if has_user {
            connection.queue(&[&b"AUTH"[..], user.as_bytes(), password]);
        } else if has_login {
            // Before Redis 6, AUTH takes no user.
            connection.queue(&[&b"AUTH"[..], password]);
        }
        connection.queue(&["PING"]);
        let greeted = async {
            connection.send().await?;
            // A Sentinel often needs no password although its masters do, so only the reply to PING counts.
            let first = if has_login { connection.value().await? } else { Reply::OK };
            Ok::<_, std::io::Error>((first, connection.value().await?))
        };
        // With TLS 1.3, a client learns only after its handshake that the server has refused it.
        let advice = if self.tls.is_some() {
            CLIENT_CERTIFICATE
        } else {
            "check the address, and whether it needs rediss://"
        };
        let replies = greeted
            .await
            .map_err(|error| anyhow!("{server} does not answer as a Redis does ({error}): {advice}"))?;
        let mut link = Link::new(server, connection);
        let is_refused = match replies {
            (_, Reply::Error(text)) if text.starts_with(b"NOAUTH") => true,
            (Reply::Error(text), _) if text.starts_with(b"WRONGPASS") && has_user => {
                !link.info("server").await.is_ok_and(|info| is_sentinel(&info))
            }
            _ => false,
        };
        if is_refused { Err(wrong_login(server)) } else { Ok(link) }
    }

    /// Finds the masters. Fails while a cluster moves slots.
    pub(super) async fn discover(&self) -> anyhow::Result<Layout> {
        let mut found = self.discover_at(&self.address.server).await;
        for server in self.known.clone().into_inner() {
            if found.is_err()
                && let Ok(layout) = self.discover_at(&server).await
            {
                found = Ok(layout);
            }
        }
        found.inspect(|layout| self.remember(&layout.addresses()))
    }

    async fn discover_at(&self, server: &str) -> anyhow::Result<Layout> {
        let mut link = self.connect(server).await?;
        let mut info = link.info("default").await?;
        if is_sentinel(&info) {
            let master = self.master_at_sentinel(&mut link).await?;
            link = match self.connect(&master).await {
                Err(error) if error.is::<Refused>() => return Err(self.wrong_login_behind_sentinel(master)),
                connected => connected?,
            };
            info = link.info("default").await?;
        } else if info.number("cluster_enabled") == 1 && info.text("miraft_version").is_empty() {
            let masters = masters_of(&text(&link.call(&["CLUSTER", "NODES"]).await?), server)?;
            return Ok(Layout { masters, is_cluster: true });
        }
        for _ in 0..HOPS_MAX {
            let Some(master) = master_of(&info).filter(|_| info.text("master_link_status") == "up") else {
                break;
            };
            let Ok(mut above) = self.connect(&master).await else { break };
            match above.info("default").await {
                // After a cut-over the origin is a Redis replica of the cluster.
                Ok(of_master) if of_master.text("miraft_version").is_empty() => {
                    (link, info) = (above, of_master)
                }
                _ => break,
            }
        }
        Ok(Layout { masters: vec![Master { address: link.name, slots: SlotSet::all() }], is_cluster: false })
    }

    fn wrong_login_behind_sentinel(&self, master: String) -> anyhow::Error {
        let url = Address { server: master, master: String::new(), ..self.address.clone() };
        anyhow::Error::new(Refused("WRONGPASS".into())).context(format!(
            "the Sentinel's master refuses the login: give the master's user in the URL and its password in \
             MIRAFT_ORIGIN_PASSWORD; if the Sentinel needs another login, import from {url}"
        ))
    }

    async fn master_at_sentinel(&self, sentinel: &mut Link) -> anyhow::Result<String> {
        let shown = |master: &[Reply], name: &str| text(&field(master, name));
        let mut masters = Vec::from_iter(
            items(accepted(sentinel.ask(&["SENTINEL", "MASTERS"]).await?)?).into_iter().map(items),
        );
        ensure!(
            !masters.is_empty(),
            "the Sentinel at {} watches no master: give the URL of the master itself",
            sentinel.name
        );
        let names = Vec::from_iter(masters.iter().map(|master| shown(master, "name"))).join(", ");
        masters
            .retain(|master| self.address.master.is_empty() || shown(master, "name") == self.address.master);
        match &masters[..] {
            [master] => Ok(Address::join(&shown(master, "ip"), shown(master, "port"))),
            _ => bail!(
                "the Sentinel at {0} knows the masters [{names}]: name one, as in redis://{0}/NAME",
                sentinel.name
            ),
        }
    }
}

fn is_sentinel(info: &Info) -> bool {
    [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel")
}

fn wrong_login(server: &str) -> anyhow::Error {
    let advice = "give the user in the URL and the password in MIRAFT_ORIGIN_PASSWORD, or both with `masteruser` and `masterauth`; \
                  if it is a Sentinel with another login than its master, name that master";
    anyhow::Error::new(Refused("WRONGPASS".into())).context(format!("{server} refuses the login: {advice}"))
}

/// Returns the address of a Redis replica's master.
pub(super) fn master_of(info: &Info) -> Option<String> {
    (info.text("role") == "slave").then(|| Address::join(info.text("master_host"), info.text("master_port")))
}

/// Reads the masters from the reply to CLUSTER NODES of `server`.
pub(super) fn masters_of(nodes: &str, server: &str) -> anyhow::Result<Vec<Master>> {
    let mut masters = Vec::new();
    for words in nodes.lines().map(|line| Vec::from_iter(line.split(' '))).filter(|words| words.len() > 8) {
        ensure!(
            !words[8..].iter().any(|word| word.starts_with('[')),
            "the origin is moving slots: wait until that has ended"
        );
        let range = |word: &str| {
            let (first, last) = word.split_once('-').unwrap_or((word, word));
            Some(first.parse::<u16>().ok()?..=last.parse().ok()?)
        };
        let slots = SlotSet::from_slots(
            words[8..].iter().filter_map(|word| range(word)).flatten().filter_map(Slot::new),
        );
        let (host, port) = words[1]
            .split('@')
            .next()
            .and_then(|it| it.rsplit_once(':'))
            .context("CLUSTER NODES has no address")?;
        masters.push(Master {
            address: Address::join(if host.is_empty() { host_of(server) } else { host }, port),
            slots,
        });
    }
    masters.sort_by_key(|master| master.slots.iter().next());
    let served: usize = masters.iter().map(|master| master.slots.len()).sum();
    ensure!(
        served == SlotSet::all().len(),
        "the origin does not serve all slots: mend it with `redis-cli --cluster fix`"
    );
    Ok(masters)
}
