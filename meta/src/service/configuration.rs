//! Turns the edits in a starting proxy's configuration into changes of the cluster's users and settings (ADR 67).
//!
//! An edit is a difference from the configuration at the proxy's last start, so a plain restart undoes no command. A
//! deleted line takes effect only if the cluster has its value and no other running proxy has the line.

use std::collections::BTreeMap;

use acl::{DEFAULT, User};
use proto::v1::ConfiguredUsers;
use topology::{
    ClusterState, Command, Configuration, ProxyId, Setting, Settings, UserChecksums, UsersChange,
};

/// The consequences of one start.
#[derive(Default)]
pub(super) struct Edits {
    pub commands: Vec<Command>,
    /// The command that records the configuration for the next start.
    pub record: Option<Command>,
    /// The sentences for the proxy's log.
    pub notices: Vec<String>,
}

/// The things with which a configuration is compared.
struct Baseline<'a> {
    state: &'a ClusterState,
    before: &'a Configuration,
    /// The configurations of the other running proxies, with their hosts.
    others: Vec<(&'a str, &'a Configuration)>,
}

impl Edits {
    /// Compares a proxy's configuration with its last one. Returns `None` if the rules of a user are malformed.
    pub fn of(
        state: &ClusterState,
        id: &ProxyId,
        settings: &[Setting],
        configured: &ConfiguredUsers,
    ) -> Option<Self> {
        let users =
            configured.rules.iter().map(|(name, rules)| Some((name.clone(), User::from_state(rules)?)));
        let (mut users, is_shared): (BTreeMap<_, _>, _) =
            (users.collect::<Option<_>>()?, configured.is_shared);
        // A list of users without the default one implies an unrestricted one.
        users.retain(|name, user| !is_implied(name, user));
        let sums = users.iter().map(|(name, user)| (name.clone(), checksums(user)));
        let parameters = Some(configured.parameters.clone().into_iter().collect());
        let configuration = Configuration { settings: settings.to_vec(), users: sums.collect(), parameters };
        let own = state.proxies.get(id).and_then(|proxy| proxy.configuration.as_ref());
        let mut edits = Self::default();
        if own == Some(&configuration) {
            return Some(edits);
        }
        if let Some(before) = state.shared_configuration.as_ref().filter(|_| is_shared).or(own) {
            let others =
                state.proxies.iter().filter(|(other, proxy)| *other != id && proxy.live && !is_shared);
            let others = others
                .filter_map(|(_, proxy)| Some((proxy.announce_host.as_str(), proxy.configuration.as_ref()?)));
            let baseline = Baseline { state, before, others: others.collect() };
            edits.compare_settings(&baseline, settings);
            if let Some((before, now)) = before.parameters.as_ref().zip(configuration.parameters.as_ref()) {
                edits.compare_parameters(state, before, now);
            }
            // The proxy itself stores the first users.
            if state.users.revision > 0 {
                edits.compare_users(&baseline, users);
            }
        }
        edits.record = Some(Command::RecordConfiguration { proxy: id.clone(), configuration, is_shared });
        Some(edits)
    }

    fn compare_settings(&mut self, baseline: &Baseline<'_>, now: &[Setting]) {
        let state = baseline.state;
        let mut settings = Vec::new();
        let defaults = Settings::default()
            .to_list()
            .into_iter()
            .chain([Setting::NotifyKeyspaceEvents(Default::default())]);
        for default in defaults {
            let name = default.show().0;
            let find =
                |settings: &[Setting]| settings.iter().copied().find(|setting| setting.show().0 == name);
            let before = find(&baseline.before.settings);
            let configured = find(now);
            let wanted = configured.unwrap_or(default);
            let is_covered = matches!(wanted, Setting::Databases(count) if count < state.settings.databases);
            if before == configured || is_covered || state.has_setting(wanted) {
                continue;
            }
            let deleted = before.filter(|_| configured.is_none());
            match deleted.and_then(|before| baseline.keeps(state.has_setting(before), |other| find(&other.settings).is_some())) {
                Some(reason) => self.notices.push(format!("`{name}` is no longer configured, but stays in force, because {reason}: change it with CONFIG SET")),
                None => {
                    self.notices.push(format!("the configuration was edited: `{name}` is now \"{}\"", wanted.show().1));
                    settings.push(wanted);
                }
            }
        }
        self.commands.extend((!settings.is_empty()).then_some(Command::Configure { settings }));
    }

    /// Takes back each CONFIG SET of a parameter whose line was edited.
    fn compare_parameters(
        &mut self,
        state: &ClusterState,
        before: &BTreeMap<String, String>,
        now: &BTreeMap<String, String>,
    ) {
        let edited = state.parameters.keys().filter(|name| is_edited(name, before, now));
        let values: BTreeMap<_, _> = edited.map(|name| (name.clone(), None)).collect();
        self.notices.extend(values.keys().map(|name| {
            format!("the configuration was edited: `{name}` follows it again, and not CONFIG SET")
        }));
        self.commands.extend((!values.is_empty()).then_some(Command::SetParameters { values }));
    }

    fn compare_users(&mut self, baseline: &Baseline<'_>, now: BTreeMap<String, User>) {
        let stored = &baseline.state.users;
        let mut rules = BTreeMap::new();
        let in_force = |name: &String| User::from_state(&stored.by_name.get(name)?.rules);
        let is_configurable = |name: &String| !proto::is_link_user(name.as_bytes());
        let gone = baseline.before.users.iter().filter(|(name, _)| !now.contains_key(*name));
        for (name, before) in gone.filter(|(name, _)| is_configurable(name)) {
            let Some(user) = in_force(name).filter(|user| !is_implied(name, user)) else {
                continue;
            };
            let reason = baseline.keeps(checksums(&user) == *before, |other| other.users.contains_key(name));
            self.notices.push(match reason {
                _ if name.as_bytes() == DEFAULT => DEFAULT_STAYS.to_owned(),
                Some(reason) => format!("the user {name:?} is no longer configured, but stays in force, because {reason}: delete it with ACL DELUSER"),
                None => {
                    rules.insert(name.clone(), None);
                    format!("the configuration was edited: the user {name:?} is deleted")
                }
            });
        }
        for (name, configured) in now.into_iter().filter(|(name, _)| is_configurable(name)) {
            let unwritten = (name.as_bytes() == DEFAULT).then(|| checksums(&User::unrestricted()));
            let before = baseline.before.users.get(&name).copied().or(unwritten);
            let sums = checksums(&configured);
            let wanted = match before.zip(in_force(&name)) {
                _ if before == Some(sums) => continue,
                // A new password gives no rights back that a command has taken.
                Some((before, user)) if before.other_rules == sums.other_rules => {
                    user.with_passwords_of(&configured)
                }
                _ => configured,
            };
            if in_force(&name).as_ref() != Some(&wanted) {
                self.notices.push(format!("the configuration was edited: the user {name:?} is changed"));
                rules.insert(name, Some(acl::latin1(&wanted.stored())));
            }
        }
        if !rules.is_empty() {
            self.commands.push(Command::ChangeUsers(UsersChange {
                seen: stored.revision,
                rules,
                anew_but: None,
            }));
        }
    }
}

const DEFAULT_STAYS: &str = "neither `requirepass` nor the user `default` is configured any longer, but its password and \
    rules stay in force, because a missing line never opens a cluster: change them with ACL SETUSER";

impl Baseline<'_> {
    /// Returns the reason why a deleted line stays in force, if there is one.
    fn keeps(&self, has_its_value: bool, has_line: impl Fn(&Configuration) -> bool) -> Option<String> {
        match self.others.iter().find(|(_, other)| has_line(other)) {
            Some((host, _)) => Some(format!("the proxy on {host} was started with it")),
            None => (!has_its_value).then(|| "a command has changed it".to_owned()),
        }
    }
}

/// Returns true if the line of a parameter differs between two starts. A record of 0.12.0 does not show lines with default
/// values, so those then count as old, and an upgrade undoes no CONFIG SET.
fn is_edited(name: &str, before: &BTreeMap<String, String>, now: &BTreeMap<String, String>) -> bool {
    let has_default_line = |parameters: &BTreeMap<String, String>| {
        parameters.get(Configuration::AT_DEFAULT).map(|names| names.split(' ').any(|listed| listed == name))
    };
    before.get(name) != now.get(name)
        || has_default_line(before) == Some(false) && has_default_line(now) == Some(true)
}

fn is_implied(name: &str, user: &User) -> bool {
    name.as_bytes() == DEFAULT && *user == User::unrestricted()
}

fn checksums(user: &User) -> UserChecksums {
    let sum = |rules: User, passwords: &User| crc32fast::hash(&rules.with_passwords_of(passwords).stored());
    UserChecksums {
        passwords: sum(User::unrestricted(), user),
        other_rules: sum(user.clone(), &User::unrestricted()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_with_the_default_value_is_an_edit_only_if_it_is_known_to_be_new() {
        let lines = |names: &str| BTreeMap::from([(Configuration::AT_DEFAULT.to_owned(), names.to_owned())]);
        assert!(is_edited("timeout", &lines("repl-timeout"), &lines("repl-timeout timeout")));
        assert!(!is_edited("timeout", &lines("timeout"), &lines("maxclients timeout")));
        assert!(!is_edited("timeout", &lines("timeout"), &lines("")));
        assert!(!is_edited("timeout", &BTreeMap::new(), &lines("timeout")), "an upgrade");
        assert!(!is_edited("timeout", &lines("timeout"), &BTreeMap::new()), "a rollback");
    }
}
