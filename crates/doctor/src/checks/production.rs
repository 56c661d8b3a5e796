//! The checks of `miraft doctor --production`: what a working cluster still lacks before it is trusted with data.

use admin::names;

use super::survival::only_machine;
use crate::{
    collect::{Collected, is_open, needs_login},
    finding::{CheckResult, Fault, Unknown},
};

const RESTART: &str = "and restart the servers one at a time";

/// Returns a warning that begins with `what` and names the processes whose options `lack` something, if there are any.
fn processes(
    seen: &Collected,
    what: &str,
    lack: impl Fn(&toml::Table) -> bool,
) -> Result<Option<Fault>, Unknown> {
    let all = seen.options.as_ref().ok_or(Unknown("not every process has shown its options"))?;
    let lacking =
        Vec::from_iter(all.iter().filter(|(_, options)| lack(options)).map(|(name, _)| name.clone()));
    Ok((!lacking.is_empty()).then(|| Fault::warning(format!("{what} {}", names::list(lacking)))))
}

/// Returns true if a role's options have this value. Options with their default value are not shown.
fn has(role: &toml::Value, key: &str, value: &str) -> bool {
    role.get(key).and_then(toml::Value::as_str) == Some(value)
}

fn found(fault: Option<Fault>, why: &str, next: String) -> CheckResult {
    Ok(Vec::from_iter(fault.map(|fault| fault.because(why).next(next))))
}

pub(super) fn machines(seen: &Collected) -> CheckResult {
    seen.state()?;
    seen.members().ok_or(Unknown("no meta node answers"))?;
    found(
        only_machine(seen).map(|machine| Fault::warning(format!("{machine} is the only machine"))),
        "the cluster stops with it, and its data is lost with its disk",
        "add two servers (docs/operating/servers.md)".to_owned(),
    )
}

pub(super) fn password(seen: &Collected) -> CheckResult {
    let state = seen.state()?;
    if !needs_login(state) {
        return found(
            Some(Fault::warning("the user `default` needs no password")),
            "whoever can connect can read and change all keys",
            format!("set `requirepass` in [proxy], {RESTART}"),
        );
    }
    let open = state.users.by_name.iter().filter(|(_, user)| is_open(user));
    let open = Vec::from_iter(open.map(|(name, _)| format!("`{}`", names::printable(name.as_bytes()))));
    found(
        (!open.is_empty()).then(|| Fault::warning(format!("any password admits {}", names::list(open)))),
        "whoever knows the name of such a user has its rights",
        "give each a password with ACL SETUSER (docs/operating/users.md)".to_owned(),
    )
}

pub(super) fn cluster_tls(seen: &Collected) -> CheckResult {
    let lack = |roles: &toml::Table| roles.values().any(|role| !has(role, "tls_cluster", "yes"));
    found(
        processes(seen, "TLS between the machines is not required by", lack)?,
        "whoever can read the network sees all data",
        "make certificates with `miraft certs`, and set `tls_cluster` in two rounds (docs/operating/security.md)".to_owned(),
    )
}

pub(super) fn client_tls(seen: &Collected) -> CheckResult {
    let is_plain = |proxy: &toml::Value| {
        let is_open = |key| proxy.get(key).is_some();
        [
            (!has(proxy, "listen", ""), "cluster_listener_tls"),
            (is_open("plain_listen"), "plain_listener_tls"),
            (is_open("sentinel_listen"), "sentinel_listener_tls"),
        ]
        .into_iter()
        .any(|(is_open, option)| is_open && !has(proxy, option, "yes"))
    };
    found(
        processes(seen, "clients may connect without TLS to", |roles| roles.get("proxy").is_some_and(is_plain))?,
        "whoever can read the network sees their passwords and data",
        "set `plain_listener_tls`, `cluster_listener_tls` and `sentinel_listener_tls` in [proxy] (docs/operating/security.md)"
            .to_owned(),
    )
}

pub(super) fn sentinel(seen: &Collected) -> CheckResult {
    let lack =
        |roles: &toml::Table| roles.get("proxy").is_some_and(|proxy| proxy.get("sentinel_listen").is_none());
    found(
        processes(seen, "there is no Sentinel listener at", lack)?,
        "some Sentinel clients cannot find another server when theirs fails",
        format!("set `sentinel_listen = \"0.0.0.0:26379\"` in [proxy], {RESTART}"),
    )
}

pub(super) fn ports(seen: &Collected) -> CheckResult {
    let closed = seen.closed_ports.clone().ok_or(Unknown("the cluster state is not available from meta"))?;
    found(
        (!closed.is_empty())
            .then(|| Fault::warning(format!("no connection can be opened to {}", names::list(closed)))),
        "applications are sent there, at the latest after a failover",
        "open these ports in the firewall, and let the listeners bind the announced host".to_owned(),
    )
}

pub(super) fn metrics(seen: &Collected) -> CheckResult {
    let serves = |role: &toml::Value| role.get("http_listen").is_some();
    // The listener of a server has the metrics of all its roles.
    let lack = |roles: &toml::Table| {
        !roles.get("server").is_some_and(serves)
            && roles.iter().any(|(name, role)| name != "server" && !serves(role))
    };
    found(
        processes(seen, "there are no metrics and health checks of", lack)?,
        "nobody learns of a failure until the next one stops the cluster",
        format!(
            "set `http_listen = \"0.0.0.0:8080\"`, {RESTART}; then load the alerts (docs/operating/monitoring.md)"
        ),
    )
}

pub(super) fn zones(seen: &Collected) -> CheckResult {
    let lack =
        |roles: &toml::Table| roles.get("storage").is_some_and(|storage| storage.get("zone").is_none());
    found(
        processes(seen, "there is no zone for", lack)?,
        "a cluster that grows may put two replicas of a group into one rack or zone",
        format!("set `zone` in [storage], {RESTART}"),
    )
}

pub(super) fn durability(seen: &Collected) -> CheckResult {
    let lack = |roles: &toml::Table| roles.values().any(|role| has(role, "durability", "os"));
    found(
        processes(seen, "writes do not wait for the disk of", lack)?,
        "a power cut can lose acknowledged writes",
        format!("remove the option `durability`, {RESTART}"),
    )
}

pub(super) fn backups(seen: &Collected) -> CheckResult {
    const SCHEDULE: &str = "miraft backup policy --copy-every 1d --keep 30d";
    let backups = &seen.state()?.backups;
    let next = match (backups.archive.is_empty(), backups.policy) {
        (true, _) => format!("set `archive` in [storage], {RESTART}; then: {SCHEDULE}"),
        (false, None) => SCHEDULE.to_owned(),
        (false, Some(_)) if backups.completed_ms == 0 => "miraft backup now".to_owned(),
        (false, Some(_)) => return Ok(Vec::new()),
    };
    found(
        Some(Fault::warning("no scheduled backup is complete")),
        "replicas do not help after a mistake such as FLUSHALL, or the loss of the cluster",
        next,
    )
}
