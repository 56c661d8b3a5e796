//! ACL users and the rules that change them.

use crate::{Digest, RuleError, Selector, SetError, text};

/// The pub/sub channels that a new selector may access by default (`acl-pubsub-default`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Channels {
    #[default]
    None,
    All,
}

/// An ACL user: its flags, password hashes and selectors.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct User {
    /// True if clients may authenticate as this user.
    pub enabled: bool,
    /// True if the user accepts any password.
    pub nopass: bool,
    /// The `skip-sanitize-payload` flag. It is only reported: RESTORE always validates its payload here.
    pub skip_sanitize: bool,
    pub(crate) passwords: Vec<Digest>,
    /// The user's selectors. The first is the root selector; the others are written in parentheses.
    pub selectors: Vec<Selector>,
}

impl User {
    /// Creates a user that is disabled and may run no commands, as ACL SETUSER does for a new name.
    pub fn new(channels: Channels) -> Self {
        Self {
            enabled: false,
            nopass: false,
            skip_sanitize: false,
            passwords: Vec::new(),
            selectors: vec![Selector::new(channels == Channels::All)],
        }
    }

    /// Creates an enabled user without a password and without restrictions: the default user of a new server.
    pub fn unrestricted() -> Self {
        let mut user = Self::new(Channels::All);
        user.enabled = true;
        user.nopass = true;
        let root = user.root();
        root.all_keys = true;
        root.commands = crate::command_set::CommandSet::everything();
        user
    }

    fn root(&mut self) -> &mut Selector {
        // Every user has a root selector.
        &mut self.selectors[0]
    }

    /// Returns true if the user is enabled and needs no password. New connections are authenticated
    /// automatically if the default user is open.
    pub fn is_open(&self) -> bool {
        self.enabled && self.nopass
    }

    /// Returns true if one of the user's selectors allows all commands, keys and channels.
    pub fn is_unrestricted(&self) -> bool {
        self.selectors.iter().any(Selector::is_unrestricted)
    }

    /// Returns true if a client may authenticate as this user with `password`.
    pub fn accepts_password(&self, password: &[u8]) -> bool {
        if !self.enabled {
            return false;
        }
        // Compare with every stored hash, so that timing does not reveal which one matched.
        let given = Digest::of(password);
        let known = self.passwords.iter().fold(false, |found, known| found | known.matches(&given));
        self.nopass || known
    }

    pub fn passwords(&self) -> impl Iterator<Item = String> {
        self.passwords.iter().map(Digest::hex)
    }

    /// Replaces the user's passwords with `password`, or with `nopass` if it is empty, as CONFIG SET
    /// requirepass does.
    pub fn set_requirepass(&mut self, password: &[u8]) {
        self.passwords.clear();
        self.nopass = password.is_empty();
        if !self.nopass {
            self.passwords.push(Digest::of(password));
        }
    }

    /// Parses the rules of a user as the cluster state holds them. Returns `None` if they are malformed.
    pub fn from_state(rules: &str) -> Option<Self> {
        Self::from_stored(&crate::unlatin1(rules)?).ok()
    }

    /// Returns this user with the passwords of `other`, or without the need for one if `other` has `nopass`.
    pub fn with_passwords_of(self, other: &Self) -> Self {
        Self { passwords: other.passwords.clone(), nopass: other.nopass, ..self }
    }

    /// Applies the rules of ACL SETUSER atomically: if one rule is invalid, the user stays unchanged.
    pub fn set(&mut self, args: &[&[u8]], channels: Channels) -> Result<(), SetError> {
        let merged = text::merge_selectors(args).map_err(|at| SetError::Unmatched(args[at].to_vec()))?;
        let mut next = self.clone();
        for rule in merged {
            next.apply(&rule, channels).map_err(|error| SetError::Rule(rule, error))?;
        }
        *self = next;
        Ok(())
    }

    /// Applies one ACL rule to the user; a parenthesized selector counts as one rule.
    pub fn apply(&mut self, rule: &[u8], channels: Channels) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"" => {}
            b"on" => self.enabled = true,
            b"off" => self.enabled = false,
            b"skip-sanitize-payload" => self.skip_sanitize = true,
            b"sanitize-payload" => self.skip_sanitize = false,
            b"nopass" => {
                self.nopass = true;
                self.passwords.clear();
            }
            b"resetpass" => {
                self.nopass = false;
                self.passwords.clear();
            }
            b"clearselectors" => self.selectors.truncate(1),
            b"reset" => *self = Self::new(channels),
            _ => return self.apply_other(rule, channels),
        }
        Ok(())
    }

    fn apply_other(&mut self, rule: &[u8], channels: Channels) -> Result<(), RuleError> {
        match rule {
            [b'>', password @ ..] => self.add_password(Digest::of(password)),
            [b'#', hex @ ..] => self.add_password(Digest::parse(hex).ok_or(RuleError::Digest)?),
            [b'<', password @ ..] => return self.remove_password(Digest::of(password)),
            [b'!', hex @ ..] => {
                return self.remove_password(Digest::parse(hex).ok_or(RuleError::Digest)?);
            }
            [b'(', rules @ .., b')'] => {
                let mut selector = Selector::new(channels == Channels::All);
                for rule in resp::inline::words(rules).map_err(|_| RuleError::Syntax)? {
                    selector.apply(&rule)?;
                }
                self.selectors.push(selector);
            }
            _ => return self.root().apply(rule),
        }
        Ok(())
    }

    fn add_password(&mut self, digest: Digest) {
        if !self.passwords.contains(&digest) {
            self.passwords.push(digest);
        }
        self.nopass = false;
    }

    fn remove_password(&mut self, digest: Digest) -> Result<(), RuleError> {
        let before = self.passwords.len();
        self.passwords.retain(|known| *known != digest);
        if self.passwords.len() < before { Ok(()) } else { Err(RuleError::NoSuchPassword) }
    }

    /// Returns the user's flags as ACL rules, such as `on` and `nopass`.
    pub fn flags(&self) -> [Option<&'static str>; 3] {
        [
            Some(if self.enabled { "on" } else { "off" }),
            self.nopass.then_some("nopass"),
            Some(if self.skip_sanitize { "skip-sanitize-payload" } else { "sanitize-payload" }),
        ]
    }
}
