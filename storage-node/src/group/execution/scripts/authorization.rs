//! Access control for the commands that scripts call. For a restricted user, the proxy sends the user's name
//! and ACL rules with the script.

use std::{cell::RefCell, collections::HashMap, rc::Rc};

use acl::{Channels, Denial, User};
use bytes::Bytes;
use commands::{
    CommandError, Spec,
    error::NamespaceError,
    indexes::overlapped_rule,
    namespace::disturbs_change,
    wire::{FLAG_USER, WireCommand},
};
use proto::v1::{DeniedCall, denied_call::Reason};
use scripting::Rights;
use topology::Namespaces;

use crate::group::view::Scope;

/// The most parsed users that are cached. The cache is cleared when it is full.
const USERS_MAX: usize = 256;
/// The most ACL denials of one script that are reported to the proxy. Further ones are dropped.
pub const DENIED_MAX: usize = 64;
/// The length, in bytes, to which a denied key or channel name is truncated in the report.
const OBJECT_BYTES_MAX: usize = 4096;

thread_local! {
    static USERS: RefCell<HashMap<Vec<u8>, Rc<ScriptUser>>> = RefCell::default();
}

/// The ACL user that a script runs as.
pub struct ScriptUser {
    name: Vec<u8>,
    user: User,
    /// The denied calls of the user's script that have not been reported yet.
    denied: RefCell<Vec<DeniedCall>>,
}

/// Splits the ACL user off the arguments of a scripting command. Returns `None` if the user is unrestricted.
pub fn take<'a>(command: &WireCommand<'a>) -> Option<(WireCommand<'a>, Rc<ScriptUser>)> {
    if command.flags & FLAG_USER == 0 {
        return None;
    }
    let (text, args) = command.args.split_last().map_or((&b""[..], &[][..]), |(text, args)| (*text, args));
    Some((WireCommand { args: args.iter().copied().collect(), ..*command }, parse_cached(text)))
}

/// Returns the user that `text` describes, from the cache if it was parsed before.
fn parse_cached(text: &[u8]) -> Rc<ScriptUser> {
    USERS.with_borrow_mut(|known| {
        if let Some(user) = known.get(text) {
            return user.clone();
        }
        if known.len() >= USERS_MAX {
            known.clear();
        }
        let user = match User::from_named(text) {
            Ok((name, rules)) => ScriptUser::new(name, rules),
            // A user whose rules cannot be parsed gets no permissions.
            Err(_) => ScriptUser::new(b"", User::new(Channels::None)),
        };
        let user = Rc::new(user);
        known.insert(text.to_vec(), user.clone());
        user
    })
}

impl ScriptUser {
    fn new(name: &[u8], user: User) -> Self {
        Self { name: name.to_vec(), user, denied: RefCell::default() }
    }

    pub fn take_denied(&self) -> Vec<DeniedCall> {
        self.denied.take()
    }
}

impl Rights for ScriptUser {
    fn check(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Vec<u8>> {
        self.user.check_atomic(db, spec, args).map_err(|denial| match denial {
            Denial::SortOption(_) => denial.text(&self.name, spec),
            _ => [b"ERR ACL failure in script: ", &denial.reason(&self.name, spec)[..]].concat(),
        })
    }

    fn refused(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> bool {
        let Err(denial) = self.user.check_atomic(db, spec, args) else { return false };
        let reason = match denial {
            Denial::Command => Reason::Command,
            Denial::Key(_) => Reason::Key,
            Denial::Channel(_) => Reason::Channel,
            Denial::Database(_) => Reason::Database,
            Denial::SortOption(_) => return true,
        };
        let mut denied = self.denied.borrow_mut();
        if denied.len() < DENIED_MAX {
            let object = denial.object(spec, args);
            let object = Bytes::copy_from_slice(&object[..object.len().min(OBJECT_BYTES_MAX)]);
            denied.push(DeniedCall { command: 0, reason: reason.into(), object });
        }
        true
    }
}

/// The restrictions on which commands a script may call.
pub struct Restrictions<'a> {
    pub namespaces: &'a Namespaces,
    /// The ACL user that the script runs as; `None` for an unrestricted user.
    pub user: Option<&'a ScriptUser>,
    /// The slots that whole-database commands cover.
    pub scope: Scope<'a>,
    /// True if the script's client would take those slots for all.
    pub refuses_part: bool,
}

impl Rights for Restrictions<'_> {
    fn check(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> Result<(), Vec<u8>> {
        self.user.map_or(Ok(()), |user| user.check(db, spec, args))?;
        match overlapped_rule(self.namespaces, spec.id, args) {
            Some(rule) => Err(search::Error::OverlapsNamespace(rule.into()).to_string().into()),
            None => Ok(()),
        }
    }

    fn check_available(&self, spec: &Spec) -> Result<(), CommandError> {
        if self.refuses_part && spec.is_database_wide() && !spec.is_search() {
            return Err(CommandError::SlotsNotRead);
        }
        // The script would mistake this group's part of the database for all of it.
        if spec.is_database_wide() && !self.scope.is_here() {
            return Err(CommandError::SeveralGroups(spec.full_name));
        }
        if disturbs_change(self.namespaces, spec.id) { Err(NamespaceError::Changing.into()) } else { Ok(()) }
    }

    fn refused(&self, db: u8, spec: &Spec, args: &[&[u8]]) -> bool {
        self.user.is_some_and(|user| user.refused(db, spec, args))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_user_is_split_off_the_arguments_and_restricts_the_script() {
        let mut user = User::new(Channels::None);
        user.set(&[b"~own", b"+@all", b"-incr"], Channels::None).unwrap();
        let text = user.named(b"u");
        let args: &[&[u8]] = &[b"script", b"0", &text];
        let mut command = WireCommand {
            id: 1,
            flags: FLAG_USER,
            db: 2,
            writer: 0,
            args: args.iter().copied().collect(),
            slots: &[],
        };
        let (stripped, user) = take(&command).unwrap();
        assert_eq!((&stripped.args[..], stripped.db), (&args[..2], 2));
        let check = |name: &[u8], args: &[&[u8]]| {
            let refused = user.check(0, commands::lookup(name).unwrap(), args);
            refused.map_err(|text| String::from_utf8(text).unwrap())
        };
        assert_eq!(check(b"get", &[b"own"]), Ok(()));
        let denied = "ERR ACL failure in script: User u has no permissions to run the 'incr' command";
        assert_eq!(check(b"incr", &[b"own"]), Err(denied.to_owned()));
        assert!(check(b"get", &[b"other"]).is_err());

        command.args.pop();
        let (_, nobody) = take(&command).unwrap();
        assert!(nobody.check(0, commands::lookup(b"get").unwrap(), &[b"own"]).is_err(), "not a user");
        command.flags = 0;
        assert!(take(&command).is_none());
    }
}
