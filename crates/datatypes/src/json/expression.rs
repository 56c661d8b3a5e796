//! Regular expressions for JSONPath filters, with a bound on their running time.
//!
//! A lazy DFA searches the text in one pass. The DFA gives up if its cache has to be rebuilt too often, and
//! at word boundaries next to non-ASCII letters. The fallback engine may visit every state of the expression
//! at each byte, so that cost is charged to the command's work limit.

use std::cell::{OnceCell, RefCell};

use regex::{Regex, RegexBuilder};
use regex_automata::Input;
use regex_automata::hybrid::dfa::{Cache, DFA};
use regex_automata::nfa::thompson;

use super::JsonError;
use super::select::WorkLimit;

/// The maximum memory, in bytes, of a compiled regular expression, and separately of its DFA cache.
const BYTES_MAX: usize = 256 * 1024;

/// The minimum number of bytes that the DFA must search for each state it builds; otherwise it gives up.
const BYTES_PER_STATE_MIN: usize = 1000;

#[derive(Debug)]
pub(super) struct Expression {
    pattern: Box<str>,
    automaton: DFA,
    cache: RefCell<Cache>,
    /// The slower fallback engine, compiled the first time that the lazy DFA gives up.
    fallback: OnceCell<Option<Regex>>,
}

impl Expression {
    /// Compiles a regular expression. Returns `None` if the pattern is invalid or needs too much memory.
    pub fn compile(pattern: &str) -> Option<Box<Self>> {
        let config = DFA::config()
            .unicode_word_boundary(true)
            .cache_capacity(BYTES_MAX)
            .skip_cache_capacity_check(true)
            .minimum_cache_clear_count(Some(1))
            .minimum_bytes_per_state(Some(BYTES_PER_STATE_MIN));
        let size = thompson::Config::new().nfa_size_limit(Some(BYTES_MAX));
        let automaton = DFA::builder().configure(config).thompson(size).build(pattern).ok()?;
        let cache = RefCell::new(automaton.create_cache());
        Some(Box::new(Self { pattern: pattern.into(), automaton, cache, fallback: OnceCell::new() }))
    }

    /// Returns true if the regular expression matches anywhere in `text`.
    pub fn is_match(&self, text: &str, work_limit: &mut WorkLimit) -> Result<bool, JsonError> {
        let input = Input::new(text).earliest(true);
        let searched = self.automaton.try_search_fwd(&mut self.cache.borrow_mut(), &input);
        if let Ok(found) = searched {
            return Ok(found.is_some());
        }
        let states = self.automaton.get_nfa().states().len();
        work_limit.spend_on_states(states.saturating_mul(text.len()))?;
        let fallback = self.fallback.get_or_init(|| {
            let mut builder = RegexBuilder::new(&self.pattern);
            builder.size_limit(BYTES_MAX).dfa_size_limit(BYTES_MAX).build().ok()
        });
        fallback.as_ref().map(|regex| regex.is_match(text)).ok_or(JsonError::TooMuchWork)
    }
}
