//! ACL selectors. A user may run a command if a single selector allows the command with all its keys and
//! channels.

use commands::glob;

use crate::{
    Databases, RuleError, User,
    access::{self, grant},
    command_set::CommandSet,
    has_spaces,
};

/// A glob pattern for keys, with the permissions that it grants on matching keys.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeyPattern {
    pub pattern: Vec<u8>,
    /// The read and write permissions on matching keys, as [`grant`] bits.
    pub access: u8,
}

/// An ACL selector: a set of commands, key patterns and channel patterns that are allowed together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    pub commands: CommandSet,
    pub all_keys: bool,
    pub keys: Vec<KeyPattern>,
    pub all_channels: bool,
    pub channels: Vec<Vec<u8>>,
    pub databases: Databases,
}

impl Selector {
    /// Creates a selector that allows no commands and no keys, and all channels only if `all_channels` is
    /// true.
    pub fn new(all_channels: bool) -> Self {
        Self {
            commands: CommandSet::nothing(),
            all_keys: false,
            keys: Vec::new(),
            all_channels,
            channels: Vec::new(),
            databases: Databases::All,
        }
    }

    /// Returns true if the selector allows all commands, keys, channels and databases.
    pub fn is_unrestricted(&self) -> bool {
        self.commands.is_all() && self.all_keys && self.all_channels && self.databases == Databases::All
    }

    /// Applies one ACL rule about commands, keys or channels to the selector.
    pub fn apply(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match rule.to_ascii_lowercase().as_slice() {
            b"allkeys" | b"~*" => {
                self.all_keys = true;
                self.keys.clear();
            }
            b"resetkeys" => {
                self.all_keys = false;
                self.keys.clear();
            }
            b"allchannels" | b"&*" => {
                self.all_channels = true;
                self.channels.clear();
            }
            b"resetchannels" => {
                self.all_channels = false;
                self.channels.clear();
            }
            b"alldbs" => self.databases = Databases::All,
            b"resetdbs" => self.databases = Databases::Only(Default::default()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Databases::parse(list)?,
            b"allcommands" => self.commands = CommandSet::everything(),
            b"nocommands" => self.commands = CommandSet::nothing(),
            _ => return self.apply_pattern(rule),
        }
        Ok(())
    }

    fn apply_pattern(&mut self, rule: &[u8]) -> Result<(), RuleError> {
        match rule {
            [b'~' | b'%', ..] if self.all_keys => Err(RuleError::KeysAfterAll),
            [b'~', pattern @ ..] => self.add_keys(pattern, grant::ALL),
            [b'%', rest @ ..] => {
                let (access, pattern) = permissions(rest)?;
                self.add_keys(pattern, access)
            }
            [b'&', ..] if self.all_channels => Err(RuleError::ChannelsAfterAll),
            [b'&', pattern @ ..] if has_spaces(pattern) => Err(RuleError::Syntax),
            [b'&', pattern @ ..] => {
                if !self.channels.iter().any(|known| known == pattern) {
                    self.channels.push(pattern.to_vec());
                }
                Ok(())
            }
            [b'+', what @ ..] => self.commands.apply(true, what),
            [b'-', what @ ..] => self.commands.apply(false, what),
            _ => Err(RuleError::Syntax),
        }
    }

    fn add_keys(&mut self, pattern: &[u8], access: u8) -> Result<(), RuleError> {
        if has_spaces(pattern) {
            return Err(RuleError::Syntax);
        }
        match self.keys.iter_mut().find(|known| known.pattern == pattern) {
            Some(known) => known.access |= access,
            None => self.keys.push(KeyPattern { pattern: pattern.to_vec(), access }),
        }
        Ok(())
    }

    /// Returns true if the selector allows accessing `key` as `flags` (`commands::keyspec::key_flag` bits)
    /// describe.
    pub fn allows_key(&self, key: &[u8], flags: u16) -> bool {
        let needed = access::needed(flags);
        let allows = |keys: &KeyPattern| keys.access & needed == needed && glob::matches(&keys.pattern, key);
        self.all_keys || self.keys.iter().any(allows)
    }

    /// Returns true if the selector allows this access to every key that begins with `prefix`.
    pub fn allows_prefix(&self, prefix: &[u8], flags: u16) -> bool {
        let needed = access::needed(flags);
        // The final star must be neither escaped nor within a class.
        let is_open = |pattern: &[u8]| {
            pattern.ends_with(b"*") && !pattern.ends_with(b"\\*") && !pattern.contains(&b'[')
        };
        let matches = |pattern: &[u8]| pattern == b"*" || is_open(pattern) && glob::matches(pattern, prefix);
        self.all_keys || self.keys.iter().any(|keys| keys.access & needed == needed && matches(&keys.pattern))
    }

    /// Returns true if the selector allows reading every key.
    pub fn reads_all_keys(&self) -> bool {
        let reads = |keys: &KeyPattern| keys.access & grant::READ != 0 && keys.pattern == b"*";
        self.all_keys || self.keys.iter().any(reads)
    }

    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.all_channels || matches_channel(&self.channels, channel, is_pattern)
    }

    /// Returns the ACL rules that recreate this selector from scratch.
    pub fn words(&self) -> Vec<Vec<u8>> {
        let mut words = Vec::new();
        if self.all_keys {
            words.push(b"~*".to_vec());
        }
        words.extend(self.keys.iter().map(KeyPattern::word));
        words.push(if self.all_channels { b"&*".to_vec() } else { b"resetchannels".to_vec() });
        words.extend(self.channels.iter().map(|channel| [b"&", &channel[..]].concat()));
        words.extend(self.databases.word());
        words.extend(self.commands.words().map(<[u8]>::to_vec));
        words
    }
}

impl KeyPattern {
    pub fn word(&self) -> Vec<u8> {
        let sigil: &[u8] = match self.access {
            grant::READ => b"%R~",
            grant::WRITE => b"%W~",
            _ => b"~",
        };
        [sigil, &self.pattern].concat()
    }
}

/// Returns true if `patterns` allow `channel`. A channel must match a pattern; a PSUBSCRIBE pattern must
/// equal one literally.
fn matches_channel(patterns: &[Vec<u8>], channel: &[u8], is_pattern: bool) -> bool {
    patterns.iter().any(|known| if is_pattern { known == channel } else { glob::matches(known, channel) })
}

/// Parses the `RW~pattern` after `%` in a key rule into permission bits and the pattern. R and W may be in
/// any order and case.
fn permissions(text: &[u8]) -> Result<(u8, &[u8]), RuleError> {
    let mut halves = text.splitn(2, |&byte| byte == b'~');
    let access = match halves.next().unwrap_or_default().to_ascii_uppercase().as_slice() {
        b"R" => grant::READ,
        b"W" => grant::WRITE,
        b"RW" | b"WR" => grant::READ | grant::WRITE,
        _ => return Err(RuleError::Syntax),
    };
    // Like Redis, treat a missing `~pattern` as the empty pattern.
    Ok((access, halves.next().unwrap_or_default()))
}

impl User {
    /// Returns true if any of the user's selectors allows subscribing to the channel or pattern.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        self.selectors.iter().any(|selector| selector.allows_channel(channel, is_pattern))
    }

    /// Returns true if this user may have lost access to a channel that the user `old` could subscribe to.
    pub fn lost_channels_since(&self, old: &User) -> bool {
        if self.selectors.iter().any(|selector| selector.all_channels) {
            return false;
        }
        let known = |channel: &Vec<u8>| self.selectors.iter().any(|s| s.channels.contains(channel));
        old.selectors.iter().any(|s| s.all_channels || !s.channels.iter().all(known))
    }
}
