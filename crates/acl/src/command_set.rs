//! The set of commands that an ACL selector allows.
//!
//! The set keeps the rules that built it, because it is listed and stored as those rules. So a command added
//! by a later version is covered by the existing rules for its category.

use commands::{Id, Spec, absent, flags::Categories, introspect, table};

use crate::RuleError;

const WORDS: usize = Id::COUNT.div_ceil(64);

/// The extent of a command set, which decides whether it includes commands that later versions add.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Coverage {
    /// The rules start with `-@all`, so only the commands and categories that they name are allowed.
    Listed,
    /// The rules start with `+@all` and then deny some commands.
    AllExcept,
    /// The rules start with `+@all`, and every command is still allowed.
    All,
}

/// A set of allowed commands: one bit for each row of the command table, and the ACL rules that set the bits.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CommandSet {
    bits: [u64; WORDS],
    coverage: Coverage,
    /// The commands that are allowed only with a specific first argument, which is kept in lower case.
    first_args: Vec<(Id, Vec<u8>)>,
    /// The rules applied since the last `+@all` or `-@all`, in lower case, such as `+get`, `-@slow` or
    /// `+select|0`.
    rules: Vec<Vec<u8>>,
}

impl CommandSet {
    pub fn nothing() -> Self {
        Self { bits: [0; WORDS], coverage: Coverage::Listed, first_args: Vec::new(), rules: Vec::new() }
    }

    pub fn everything() -> Self {
        Self { bits: [u64::MAX; WORDS], coverage: Coverage::All, ..Self::nothing() }
    }

    /// Returns true if the set allows every command, including commands added later.
    pub fn is_all(&self) -> bool {
        self.coverage == Coverage::All
    }

    /// Returns true if the set allows the command; `args` exclude the command's name.
    pub fn allows(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        self.is_all() || self.has(spec.id) || self.allows_first_arg(spec, args)
    }

    fn allows_first_arg(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        let Some(first) = args.get(usize::from(spec.full_name.contains('|'))) else { return false };
        self.first_args.iter().any(|(id, allowed)| *id == spec.id && allowed.eq_ignore_ascii_case(first))
    }

    fn has(&self, id: Id) -> bool {
        let at = id as usize;
        self.bits[at / 64] & 1 << (at % 64) != 0
    }

    /// Applies an ACL rule that allows (`+`) or denies (`-`) the command or `@category` in `what`.
    pub fn apply(&mut self, allow: bool, what: &[u8]) -> Result<(), RuleError> {
        let what = what.to_ascii_lowercase();
        match what.strip_prefix(b"@") {
            Some(b"all") => *self = if allow { Self::everything() } else { Self::nothing() },
            _ if absent::contains(&what) && !crate::has_spaces(&what) => self.keep_rule(allow, &what),
            Some(category) => {
                let category = Categories::parse(category).ok_or(RuleError::Unknown)?;
                self.keep_rule(allow, &what);
                let in_category = |spec: &&Spec| !spec.internal && spec.categories().intersects(category);
                table::all().filter(in_category).for_each(|spec| self.change(spec, allow));
            }
            None => self.apply_command(allow, &what)?,
        }
        Ok(())
    }

    fn apply_command(&mut self, allow: bool, name: &[u8]) -> Result<(), RuleError> {
        if let (true, Some(at)) = (allow, name.iter().rposition(|&byte| byte == b'|')) {
            let command = &name[..at];
            let sub = &name[at + 1..];
            let command = introspect::by_full_name(command).ok_or(RuleError::Unknown)?;
            if command.full_name.contains('|') {
                return Err(RuleError::FirstArgOfSubcommand);
            }
            if sub.is_empty() || crate::has_spaces(sub) {
                return Err(RuleError::Syntax);
            }
            if command.subcommands.is_empty() {
                let entry = (command.id, sub.to_vec());
                if !self.first_args.contains(&entry) {
                    self.first_args.push(entry);
                }
                self.keep_rule(allow, name);
                return Ok(());
            }
        }
        let command = introspect::by_full_name(name).ok_or(RuleError::Unknown)?;
        self.change(command, allow);
        self.keep_rule(allow, command.full_name.as_bytes());
        Ok(())
    }

    /// Allows or denies a command together with all its subcommands.
    fn change(&mut self, spec: &Spec, allow: bool) {
        self.first_args.retain(|(id, _)| *id != spec.id);
        for id in std::iter::once(spec.id).chain(spec.subcommands.iter().map(|sub| sub.id)) {
            let word = id as usize / 64;
            let bit = 1 << (id as usize % 64);
            if allow {
                self.bits[word] |= bit;
            } else {
                self.bits[word] &= !bit;
            }
        }
        if self.coverage != Coverage::Listed {
            let allows_all = self.bits.iter().all(|&word| word == u64::MAX);
            self.coverage = if allows_all { Coverage::All } else { Coverage::AllExcept };
        }
    }

    /// Records a rule, replacing earlier rules for the same command or category and for its subcommands.
    fn keep_rule(&mut self, allow: bool, what: &[u8]) {
        let about = |rule: &[u8]| {
            rule[1..].strip_prefix(what).is_some_and(|rest| rest.is_empty() || rest.starts_with(b"|"))
        };
        self.rules.retain(|rule| !about(rule));
        self.rules.push([if allow { b"+" } else { b"-" }, what].concat());
    }

    /// Records a rule for a command that this version does not know. The rule is listed and stored but has no
    /// effect.
    pub(crate) fn keep_unknown(&mut self, rule: &[u8]) {
        self.keep_rule(rule[0] == b'+', &rule[1..].to_ascii_lowercase());
    }

    /// Returns the ACL rules that recreate this command set from scratch.
    pub fn words(&self) -> impl Iterator<Item = &[u8]> {
        let base: &[u8] = if self.coverage == Coverage::Listed { b"-@all" } else { b"+@all" };
        std::iter::once(base).chain(self.rules.iter().map(Vec::as_slice))
    }
}
