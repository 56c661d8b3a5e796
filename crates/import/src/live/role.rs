//! Changes the origin's replication role: makes it a Redis replica of the cluster, and gives it its own role and parameters back.
//!
//! The origin logs in as a user that only this cluster has. Any other server at the cluster's address refuses that login, and so
//! cannot send it a full copy. The cluster knows the origin by that user.

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use topology::host_of;

use super::{
    Cluster,
    link::{Link, accepted, bytes, items, text},
    machine::Note,
    sides::Sides,
};

/// The beginning of the name of the origin's user in the cluster.
pub const ORIGIN_USER: &str = proto::ORIGIN_USER_PREFIX;
/// The master of a Redis replica that only has to refuse writes. No server can have this port.
pub(super) const NOBODY: [&str; 2] = ["127.0.0.1", "0"];
pub(super) const NO_ONE: [&str; 2] = ["NO", "ONE"];
/// The command that holds the origin's writes for longer than a cut-over waits.
pub(super) const PAUSE_WRITES: [&str; 4] = ["CLIENT", "PAUSE", "15000", "WRITE"];

/// The parameters with which the origin logs in at the cluster, as the arguments of CONFIG SET.
pub(super) struct Login {
    pub user: String,
    parameters: Vec<Bytes>,
}

/// Returns the value of a parameter, if the server has it.
async fn parameter(link: &mut Link, name: &str) -> anyhow::Result<Option<Bytes>> {
    Ok(items(link.call(&["CONFIG", "GET", name]).await?).get(1).map(bytes))
}

/// Deletes the cluster's users for origins, apart from the one that is `kept`.
pub(super) async fn delete_users(cluster: &mut Cluster, kept: Option<&str>) -> anyhow::Result<()> {
    for user in items(cluster.call(&[b"ACL", b"USERS"]).await?).iter().map(text) {
        if user.starts_with(ORIGIN_USER) && kept != Some(&user) {
            cluster.call(&[b"ACL", b"DELUSER", user.as_bytes()]).await?;
        }
    }
    Ok(())
}

impl Sides<'_> {
    /// Fails if a way back in plain text would take TLS from the origin. One that already follows in plain text loses nothing.
    pub async fn check_plain_text(&mut self) -> anyhow::Result<()> {
        let replicates_with_tls =
            parameter(self.link(), "tls-replication").await?.is_some_and(|it| it == "yes");
        let follows = self.status.way_back().is_some() && self.own_user().await?.is_some();
        ensure!(
            !replicates_with_tls && (follows || !self.origin.address.uses_tls),
            "the origin uses TLS, but its `masterauth` and the cluster's writes would travel in plain text: add --tls and \
             --cacert for a proxy whose certificate the origin trusts, or accept that with --back-without-tls"
        );
        Ok(())
    }

    /// Creates the origin's user in the cluster, and records what is needed to undo the change of its role.
    pub async fn prepare_login(&mut self, back_to: &str, uses_tls: bool) -> anyhow::Result<Login> {
        let read_only = parameter(self.link(), "replica-read-only").await;
        ensure!(
            read_only.context("the origin's user needs the command CONFIG")?.is_some_and(|it| it == "yes"),
            "the origin would take writes as a Redis replica: set its `replica-read-only` to yes"
        );
        let entropy = &self.origin.env.entropy;
        let random = || {
            let mut secret = [0; 16];
            entropy.fill_secret(&mut secret);
            format!("{:032x}", u128::from_be_bytes(secret))
        };
        let (user, mut earlier) = match self.own_user().await? {
            Some(user) => (user, self.status.notes.parameters.clone()),
            None => (format!("{ORIGIN_USER}{}", random()), Vec::new()),
        };
        // The origin keeps a password that it has, so that no secret has to be stored for its return.
        let password = parameter(self.link(), "masterauth").await?.filter(|it| !it.is_empty());
        let password = password.unwrap_or_else(|| random().into());
        let mut wanted = vec![("masteruser", Bytes::from(user.clone())), ("masterauth", password.clone())];
        if parameter(self.link(), "tls-replication").await?.is_some_and(|it| it == "yes") != uses_tls {
            wanted.push(("tls-replication", if uses_tls { "yes" } else { "no" }.into()));
        }
        for (name, value) in &wanted {
            let present =
                parameter(self.link(), name).await?.with_context(|| format!("the origin lacks `{name}`"))?;
            let is_secret = *name == "masterauth" && !present.is_empty();
            if present != value && !is_secret && !earlier.iter().any(|line| line.starts_with(name)) {
                earlier.push(format!("{name}={}", String::from_utf8_lossy(&present)));
            }
        }
        let rule = [b">", &password[..]].concat();
        let mut words: Vec<&[u8]> = vec![b"ACL", b"SETUSER", user.as_bytes(), &rule];
        words.extend("on %R~* &* +ping +replconf +psync".split(' ').map(str::as_bytes));
        self.cluster.call(&words).await.context("the cluster cannot create a user for the origin")?;
        self.note([Note::BackTo(back_to.to_owned()), Note::Parameters(earlier)]).await?;
        Ok(Login {
            user,
            parameters: wanted.into_iter().flat_map(|(name, value)| [name.into(), value]).collect(),
        })
    }

    /// Returns the origin's `masteruser` if a cut-over has set it.
    async fn own_user(&mut self) -> anyhow::Result<Option<String>> {
        let user = parameter(self.link(), "masteruser").await?.unwrap_or_default();
        Ok(String::from_utf8(user.into()).ok().filter(|user| user.starts_with(ORIGIN_USER)))
    }

    /// Makes the origin a Redis replica of the address that was prepared. With `new_id` a Redis replica first gets a new replication id,
    /// because one without any cannot say which data a full copy would replace.
    pub async fn demote(&mut self, login: &Login, new_id: bool) -> anyhow::Result<()> {
        let back_to = self.status.notes.back_to.clone();
        // A link that is up would keep its earlier login.
        let detour = if new_id { Some(NO_ONE) } else { self.own_user().await?.is_none().then_some(NOBODY) };
        let link = self.link();
        let words = [&["CONFIG".into(), "SET".into()], &login.parameters[..]].concat();
        let needs_tls = login.parameters.windows(2).any(|pair| pair == ["tls-replication", "yes"]);
        link.call(&words).await.context(match needs_tls {
            true => "the origin cannot reach the cluster with TLS: set its `tls-cert-file`, `tls-key-file` and `tls-ca-cert-file`",
            false => "the origin cannot log in at the cluster",
        })?;
        let masters = Vec::from_iter(
            detour.into_iter().chain([[host_of(&back_to), back_to.rsplit(':').next().unwrap_or_default()]]),
        );
        // The server executes what arrives together without another command in between.
        masters.iter().for_each(|&[host, port]| link.connection.queue(&["REPLICAOF", host, port]));
        link.send().await?;
        let mut outcome = Ok(());
        for _ in masters {
            outcome = outcome.and(accepted(link.reply().await?).map(drop));
        }
        outcome
    }

    /// Gives the origin this master in the place of the cluster, and its earlier parameters.
    pub async fn release(&mut self, [host, port]: [&str; 2]) -> anyhow::Result<()> {
        self.link().call(&["REPLICAOF", host, port]).await?;
        let earlier = self.status.notes.parameters.clone();
        if !earlier.is_empty() && self.own_user().await?.is_some() {
            let pairs = earlier.iter().flat_map(|line| line.splitn(2, '='));
            self.link().call(&Vec::from_iter(["CONFIG", "SET"].into_iter().chain(pairs))).await?;
        }
        Ok(())
    }

    /// Writes the origin's replication role into its configuration file, unless that must be kept. Returns the reason if it does not.
    pub async fn save_first_role(&mut self, keeps_file: bool) -> anyhow::Result<Option<String>> {
        let obstacle = if keeps_file { Some("as asked") } else { obstacle_to_saving(self.link()).await? };
        if let Some(obstacle) = obstacle {
            return Ok(Some(obstacle.to_owned()));
        }
        self.note([Note::Rewritten(true)]).await?;
        self.save_role().await
    }

    /// Writes the origin's replication role into its configuration file if the cut-over has done so. Returns the reason if it does not.
    pub async fn save_role(&mut self) -> anyhow::Result<Option<String>> {
        if !self.status.notes.rewritten {
            return Ok(Some("the cut-over has not saved it either".to_owned()));
        }
        let reply = self.link().ask(&["CONFIG", "REWRITE"]).await?;
        Ok(accepted(reply).err().map(|error| error.to_string()))
    }
}

/// Returns the reason why CONFIG REWRITE must not be sent. It repeats the users and modules of included files and of the command
/// line, and the server then refuses to start.
pub(super) async fn obstacle_to_saving(link: &mut Link) -> anyhow::Result<Option<&'static str>> {
    if link.info("server").await?.text("config_file").is_empty() {
        return Ok(Some("it has no configuration file"));
    }
    let has_acl_file = parameter(link, "aclfile").await?.is_some_and(|path| !path.is_empty());
    if !has_acl_file && items(link.ask(&["ACL", "USERS"]).await?).len() != 1 {
        return Ok(Some("CONFIG REWRITE could declare its users twice"));
    }
    let is_file = |module| items(module).iter().any(|field| text(field).contains(['/', '.']));
    let has_none =
        accepted(link.ask(&["MODULE", "LIST"]).await?).is_ok_and(|all| !items(all).into_iter().any(is_file));
    Ok((!has_none).then_some("CONFIG REWRITE could load its modules twice"))
}
