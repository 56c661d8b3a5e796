//! Counts the commands that a script calls and the errors it gets, for INFO commandstats and errorstats.

use commands::{Id, Spec};
use resp::Reply;

/// The maximum number of distinct error codes counted for one script.
const CODES_MAX: usize = 64;
/// The maximum length in bytes of an error code (the first word of an error).
const CODE_BYTES_MAX: usize = 64;

/// The counts of a script's calls to one command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CommandCalls {
    pub id: Id,
    pub calls: u64,
    /// The number of calls refused before execution, which `calls` does not include.
    pub rejected: u64,
    pub failed: u64,
}

/// The counts of the commands that a script called and of the errors that they returned.
#[derive(Debug, Default)]
pub struct CallStats {
    pub commands: Vec<CommandCalls>,
    /// The number of errors for each error code.
    pub errors: Vec<(Vec<u8>, u64)>,
}

impl CallStats {
    pub(crate) fn rejected(&mut self, spec: &Spec, reply: &Reply) {
        self.of(spec).rejected += 1;
        self.error(reply);
    }

    pub(crate) fn executed(&mut self, spec: &Spec, reply: &Reply) {
        let called = self.of(spec);
        called.calls += 1;
        called.failed += u64::from(matches!(reply, Reply::Error(_)));
        self.error(reply);
    }

    /// Adds the counts of `other` to these.
    pub fn add(&mut self, other: Self) {
        for CommandCalls { id, calls, rejected, failed } in other.commands {
            let called = self.of(id.spec());
            called.calls += calls;
            called.rejected += rejected;
            called.failed += failed;
        }
        other.errors.into_iter().for_each(|(code, count)| self.count(&code, count));
    }

    fn of(&mut self, spec: &Spec) -> &mut CommandCalls {
        // Search from the end, because a script often repeats its latest command.
        let at = self.commands.iter().rposition(|called| called.id == spec.id).unwrap_or_else(|| {
            self.commands.push(CommandCalls { id: spec.id, calls: 0, rejected: 0, failed: 0 });
            self.commands.len() - 1
        });
        &mut self.commands[at]
    }

    fn error(&mut self, reply: &Reply) {
        if let Reply::Error(text) = reply {
            self.count(code(text), 1);
        }
    }

    /// Uncounts one error if the script's final `reply` has its code, because the proxy counts that reply
    /// itself.
    pub fn exclude_reply(&mut self, reply: &Reply) {
        if let Reply::Error(text) = reply
            && let Some((_, count)) = self.errors.iter_mut().find(|(known, _)| known == code(text))
        {
            *count -= 1;
        }
        self.errors.retain(|(_, count)| *count > 0);
    }

    fn count(&mut self, code: &[u8], count: u64) {
        let has_room = self.errors.len() < CODES_MAX;
        match self.errors.iter_mut().find(|(known, _)| known == code) {
            Some((_, counted)) => *counted += count,
            None if has_room => self.errors.push((code.to_vec(), count)),
            None => {}
        }
    }
}

/// Returns an error's first word with the space after it, or nothing if there is no such word.
fn code(text: &[u8]) -> &[u8] {
    let end = text.iter().take(CODE_BYTES_MAX).position(|&byte| byte == b' ');
    &text[..end.map_or(0, |end| end + 1)]
}
