//! Checks whether an ACL user may execute a command with given arguments.

use commands::keyspec::key_flag::{ACCESS, DELETE};
use commands::{Id, Spec};

use crate::{
    Selector, User,
    access::{self, Keys},
    error::shown,
};

/// The reason why an ACL check denies a command. Indices refer to the arguments without the command's name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Denial {
    Command,
    Key(usize),
    Channel(usize),
    /// The user may not access the database that this argument names, or else one that the command implies.
    Database(Option<usize>),
    /// This SORT option (BY or GET) reads keys through a pattern, and the user may not read all keys.
    SortOption(&'static str),
}

impl Denial {
    /// Returns the priority of this denial. If all selectors deny a command, the denial with the highest
    /// priority is reported.
    fn rank(self) -> (u8, usize) {
        match self {
            Self::SortOption(_) | Self::Database(_) => (0, 0),
            Self::Command => (1, 0),
            Self::Key(at) => (2, at),
            Self::Channel(at) => (4, at),
        }
    }

    /// Returns the text of the error reply for this denial.
    pub fn text(self, user: &[u8], spec: &Spec) -> Vec<u8> {
        match self {
            Self::SortOption(option) => {
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
                    .into_bytes()
            }
            _ => [b"NOPERM ", &self.reason(user, spec)[..]].concat(),
        }
    }

    /// Describes the missing permission without naming the key or channel.
    pub fn reason(self, user: &[u8], spec: &Spec) -> Vec<u8> {
        match self {
            Self::Command => {
                let name = spec.full_name.as_bytes();
                [b"User ", user, b" has no permissions to run the '", name, b"' command"].concat()
            }
            Self::Key(_) => b"No permissions to access a key".to_vec(),
            Self::Channel(_) => b"No permissions to access a channel".to_vec(),
            Self::Database(_) => b"No permissions to access database".to_vec(),
            Self::SortOption(_) => self.text(user, spec),
        }
    }

    /// Describes the missing permission and names the key or channel, for ACL DRYRUN.
    pub fn details(self, user: &[u8], spec: &Spec, args: &[&[u8]]) -> Vec<u8> {
        let (at, kind): (usize, &[u8]) = match self {
            Self::Key(at) => (at, b"key"),
            Self::Channel(at) => (at, b"channel"),
            Self::Database(_) => {
                return [b"User ", user, b" has no permissions to access database ", self.object(spec, args)]
                    .concat();
            }
            Self::Command | Self::SortOption(_) => return self.reason(user, spec),
        };
        let name = shown(args[at]);
        [b"User ", user, b" has no permissions to access the '", name, b"' ", kind].concat()
    }

    /// Returns the denied key, channel or command name, for the `object` field of ACL LOG.
    pub fn object<'a>(self, spec: &'a Spec, args: &[&'a [u8]]) -> &'a [u8] {
        match self {
            Self::Key(at) | Self::Channel(at) | Self::Database(Some(at)) => args[at],
            Self::Command | Self::Database(None) | Self::SortOption(_) => spec.full_name.as_bytes(),
        }
    }
}

impl User {
    /// Checks that one of the user's selectors allows the command in database `db`; `args` exclude the command's name.
    pub fn check(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        let mut keys = None;
        let mut denial: Option<Denial> = None;
        for selector in &self.selectors {
            match selector.check(db, spec, args, &mut keys) {
                Ok(()) => return self.check_sort(db, spec, args),
                Err(other) if denial.is_none_or(|known| other.rank() > known.rank()) => denial = Some(other),
                Err(_) => {}
            }
        }
        Err(denial.unwrap_or(Denial::Command))
    }

    /// Returns true if one of the user's selectors allows both the command and reading every key.
    pub fn may_read_all_keys_with(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> bool {
        let may = |selector: &Selector| {
            selector.reads_all_keys() && selector.check(db, spec, args, &mut None).is_ok()
        };
        self.selectors.iter().any(may)
    }

    /// Checks that a selector allows a command on an index of keys with these prefixes. The user must be able to read them all,
    /// and for a change of the index also to write them.
    pub fn check_index(
        &self,
        spec: &Spec,
        args: &[&[u8]],
        prefixes: &[impl AsRef<[u8]>],
    ) -> Result<(), Denial> {
        let flags = if spec.is_write() { ACCESS | DELETE } else { ACCESS };
        let may = |selector: &Selector| {
            prefixes.iter().all(|prefix| selector.allows_prefix(prefix.as_ref(), flags))
                && selector.check(0, spec, args, &mut None).is_ok()
        };
        if spec.id == Id::FtList || self.selectors.iter().any(may) { Ok(()) } else { Err(Denial::Key(0)) }
    }

    /// Checks a command of a script or transaction. There the prefixes of an index are not known, so its user needs all keys.
    pub fn check_atomic(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        self.check(db, spec, args)?;
        if spec.is_search() { self.check_index(spec, args, &[b""]) } else { Ok(()) }
    }

    /// Returns true if the user may read the key in the database. `None` stands for every database or every key.
    pub fn may_read(&self, db: Option<u8>, key: Option<&[u8]>) -> bool {
        self.selectors.iter().any(|selector| {
            let has_key = key.map_or(selector.reads_all_keys(), |key| selector.allows_key(key, ACCESS));
            has_key && selector.databases.includes(db)
        })
    }

    /// Checks that a user who runs SORT with a BY or GET pattern may read all keys, because a pattern can
    /// produce any key.
    fn check_sort(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Denial> {
        let Some(option) = access::sort_pattern(spec, args) else { return Ok(()) };
        match self.may_read_all_keys_with(db, spec, args) {
            true => Ok(()),
            false => Err(Denial::SortOption(option)),
        }
    }
}

impl Selector {
    fn check(&self, db: u8, spec: &Spec, args: &[&[u8]], keys: &mut Option<Keys>) -> Result<(), Denial> {
        self.databases.check(db, spec, args)?;
        let needs_no_auth = spec.flags.has(commands::flags::flag::NO_AUTH);
        if !needs_no_auth && !self.commands.allows(spec, args) {
            return Err(Denial::Command);
        }
        if !self.all_keys && !spec.keys.is_empty() {
            let keys = keys.get_or_insert_with(|| access::keys(spec, args));
            if let Some(&(at, _)) = keys.iter().find(|(at, flags)| !self.allows_key(args[*at], *flags)) {
                return Err(Denial::Key(at));
            }
        }
        if let Some((count, is_pattern)) = access::channels(spec, args) {
            let denied = |at: &usize| !self.allows_channel(args[*at], is_pattern);
            if let Some(at) = (0..count).find(denied) {
                return Err(Denial::Channel(at));
            }
        }
        Ok(())
    }
}
