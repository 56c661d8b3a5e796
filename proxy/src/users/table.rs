//! An immutable table of all ACL users at one revision.

use std::{
    collections::BTreeMap,
    sync::{Arc, LazyLock, OnceLock},
};

use acl::{Channels, DEFAULT, User};
use bytes::Bytes;

/// An ACL user together with its name and id.
pub struct Account {
    pub name: Bytes,
    /// The user's id in the cluster state ([`topology::User::id`]), or 0 for a user that only this proxy's
    /// configuration defines.
    pub id: u64,
    pub user: User,
    /// The user's ACL rules as the text that meta stores.
    rules: String,
    /// True if the user may run every command on every key and channel.
    pub is_unrestricted: bool,
    for_scripts: OnceLock<Bytes>,
}

impl Account {
    fn new(name: Bytes, id: u64, user: User, rules: String) -> Arc<Self> {
        let is_unrestricted = user.is_unrestricted();
        Arc::new(Self { name, id, user, rules, is_unrestricted, for_scripts: OnceLock::new() })
    }

    /// Returns the user's name and rules in the encoding that is sent to a storage node with a script.
    pub fn for_scripts(&self, renames: &crate::renames::Renames) -> Bytes {
        self.for_scripts
            .get_or_init(|| {
                let mut user = self.user.clone();
                for selector in &mut user.selectors {
                    renames.hidden().for_each(|name| {
                        selector.apply(format!("-{name}").as_bytes()).expect("a renamed command exists")
                    });
                }
                user.named(&self.name).into()
            })
            .clone()
    }

    /// Returns a default user that has all permissions and needs no password.
    pub fn anyone() -> Arc<Self> {
        static ANYONE: LazyLock<Arc<Account>> = LazyLock::new(|| {
            Account::new(Bytes::from_static(DEFAULT), 0, User::unrestricted(), String::new())
        });
        ANYONE.clone()
    }

    /// Returns the account of a standby's own work, which no change of users affects and nobody can log in as.
    pub fn of_standby() -> &'static Arc<Self> {
        static STANDBY: LazyLock<Arc<Account>> = LazyLock::new(|| {
            Account::new(Bytes::from_static(b"(standby)"), u64::MAX, User::unrestricted(), String::new())
        });
        &STANDBY
    }

    /// Returns the user's rules as the text that meta stores.
    pub fn rules(&self) -> String {
        if self.id == 0 { acl::latin1(&self.user.stored()) } else { self.rules.clone() }
    }

    /// Builds an account from the rules that meta stores. If the rules cannot be parsed, the user gets no
    /// permissions.
    fn stored(name: Bytes, id: u64, rules: &str) -> Arc<Self> {
        let user = acl::unlatin1(rules).and_then(|text| User::from_stored(&text).ok());
        let user = user.unwrap_or_else(|| {
            tracing::error!(user = %String::from_utf8_lossy(&name), "cannot parse the ACL rules of this user; it gets no permissions on this proxy");
            User::new(Channels::None)
        });
        Self::new(name, id, user, rules.to_owned())
    }
}

/// All ACL users at one revision, by name.
pub struct UserTable {
    /// The revision of the users in the cluster state ([`topology::Users::revision`]).
    pub revision: u64,
    by_name: BTreeMap<Bytes, Arc<Account>>,
    default: Arc<Account>,
}

impl UserTable {
    /// Builds a table from the configured users. Adds a default user with all permissions if none is
    /// configured.
    pub fn initial(users: BTreeMap<Bytes, User>) -> Self {
        let by_name = users.into_iter().map(|(name, user)| {
            let account = Account::new(name.clone(), 0, user, String::new());
            (name, account)
        });
        Self::of(0, by_name.collect(), User::unrestricted)
    }

    /// Builds a table from the users of the cluster state, reusing the accounts that have not changed.
    pub fn next(&self, users: &topology::Users) -> Self {
        let account = |(name, user): (&String, &topology::User)| {
            let name = Bytes::from(acl::unlatin1(name)?);
            let known =
                self.by_name.get(&name).filter(|known| known.id == user.id && known.rules == user.rules);
            let account =
                known.cloned().unwrap_or_else(|| Account::stored(name.clone(), user.id, &user.rules));
            Some((name, account))
        };
        let by_name = users.by_name.iter().filter_map(account).collect();
        // The cluster state has a default user after the first change; should it be missing, it gets no
        // permissions.
        Self::of(users.revision, by_name, || User::new(Channels::None))
    }

    fn of(revision: u64, mut by_name: BTreeMap<Bytes, Arc<Account>>, otherwise: fn() -> User) -> Self {
        let name = Bytes::from_static(DEFAULT);
        let new = || Account::new(name.clone(), 0, otherwise(), String::new());
        let default = by_name.entry(name.clone()).or_insert_with(new).clone();
        Self { revision, by_name, default }
    }

    /// Returns true if the name of some user begins with `prefix`.
    pub fn has_name_with(&self, prefix: &'static [u8]) -> bool {
        self.by_name
            .range(Bytes::from_static(prefix)..)
            .next()
            .is_some_and(|(name, _)| name.starts_with(prefix))
    }

    pub fn get(&self, name: &[u8]) -> Option<&Arc<Account>> {
        self.by_name.get(name)
    }

    /// Returns the current version of an account from an older table, or `None` if that user was deleted,
    /// even if a new user has the same name.
    pub fn of_account(&self, before: &Account) -> Option<&Arc<Account>> {
        if before.id == Account::of_standby().id {
            return Some(Account::of_standby());
        }
        let is_same = |now: &&Arc<Account>| now.id == before.id || before.id == 0 || before.name == DEFAULT;
        self.get(&before.name).filter(is_same)
    }

    pub fn default(&self) -> &Arc<Account> {
        &self.default
    }

    pub fn len(&self) -> usize {
        self.by_name.len()
    }

    /// Returns all accounts, sorted by name.
    pub fn accounts(&self) -> impl Iterator<Item = &Arc<Account>> {
        self.by_name.values()
    }
}
