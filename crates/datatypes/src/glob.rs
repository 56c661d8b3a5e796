//! Matches the glob patterns of KEYS, SCAN and CONFIG GET, in Redis's syntax.
//!
//! The matcher is iterative and backtracks only to the last `*`, so it uses constant memory. As in Redis, a
//! match fails after more than 1000 stars. A match also fails after far more steps than a legitimate pattern
//! needs, because the worst case takes time proportional to pattern length times text length.

/// The maximum number of `*` wildcards that one match may pass.
const STARS_MAX: usize = 1000;

/// Returns the maximum number of pattern bytes that a match may examine for a text of `len` bytes: 1000 for
/// each byte of a short text, down to 16 for each byte of a very long text.
fn steps_max(len: usize) -> usize {
    let len = len + 1;
    (1000 * len).min(10_000_000.max(16 * len))
}

/// Returns true if the entire `text` matches the glob `pattern`.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_with(pattern, text, |b| b)
}

/// Returns true if the entire `text` matches the glob `pattern`, ignoring ASCII case.
pub fn matches_ignore_case(pattern: &[u8], text: &[u8]) -> bool {
    matches_with(pattern, text, |b| b.to_ascii_lowercase())
}

/// Returns true if `text` matches `pattern` when the bytes of both are compared after `fold`.
fn matches_with(pattern: &[u8], text: &[u8], fold: impl Fn(u8) -> u8 + Copy) -> bool {
    let mut p = 0;
    let mut t = 0;
    // The backtracking point: the pattern position after the last star, and the first text byte that the star
    // has not consumed.
    let mut retry: Option<(usize, usize)> = None;
    let mut stars = 0;
    let mut steps_left = steps_max(text.len());
    loop {
        if pattern.get(p) == Some(&b'*') {
            let run = pattern[p..].iter().take(steps_left).take_while(|&&b| b == b'*').count();
            (p, steps_left) = (p + run, steps_left - run);
            if p == pattern.len() {
                return true;
            }
            stars += 1;
            if stars > STARS_MAX {
                return false;
            }
            retry = Some((p, t));
        }
        if t == text.len() && p == pattern.len() {
            return true;
        }
        let rest = &pattern[p..];
        let (matched, used) = text.get(t).map_or((false, 1), |&b| step(rest, fold(b), steps_left, fold));
        steps_left = steps_left.saturating_sub(used);
        if steps_left == 0 {
            return false;
        }
        match &mut retry {
            _ if matched => {
                p += used;
                t += 1;
            }
            Some((after, swallowed)) if *swallowed < text.len() => {
                *swallowed += 1;
                (p, t) = (*after, *swallowed);
            }
            _ => return false,
        }
    }
}

/// Matches the folded byte `b` against the first element of `pattern`, which is not a star. Returns whether it
/// matched and the element's length in bytes. Examines at most `limit` bytes of a character class.
fn step(pattern: &[u8], b: u8, limit: usize, fold: impl Fn(u8) -> u8 + Copy) -> (bool, usize) {
    match pattern {
        [] => (false, 1),
        [b'?', ..] => (true, 1),
        [b'[', class @ ..] => {
            let class = &class[..class.len().min(limit)];
            let excluded = class.strip_prefix(b"^");
            let mut rest = excluded.unwrap_or(class);
            let ranges = std::iter::from_fn(|| take_range(&mut rest)).map(|ends| ends.map(fold));
            let hits = ranges.filter(|&[x, y]| (x.min(y)..=x.max(y)).contains(&b)).count();
            // An unclosed class extends to the end of the pattern.
            let after = rest.strip_prefix(b"]").unwrap_or(rest);
            ((hits == 0) == excluded.is_some(), 1 + class.len() - after.len())
        }
        [b'\\', escaped, ..] => (fold(*escaped) == b, 2),
        [plain, ..] => (fold(*plain) == b, 1),
    }
}

/// Takes the next member of a character class, as the two ends of a range in either order. A single byte is both ends.
#[inline]
fn take_range(class: &mut &[u8]) -> Option<[u8; 2]> {
    let (ends, len) = match **class {
        [] | [b']', ..] => return None,
        [b'\\', escaped, ..] => ([escaped; 2], 2),
        [from, b'-', to, ..] => ([from, to], 3),
        [plain, ..] => ([plain; 2], 1),
    };
    *class = &class[len..];
    Some(ends)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("*", "", true),
            ("", "", true),
            ("", "a", false),
            ("foo*", "foobar", true),
            ("*bar", "foobar", true),
            ("f*o*r", "foobar", true),
            ("f?o", "foo", true),
            ("f?o", "fo", false),
            ("h[ae]llo", "hello", true),
            ("h[^e]llo", "hello", false),
            ("h[a-e]llo", "hcllo", true),
            ("h[e-a]llo", "hcllo", true),
            ("h[\\a-e]llo", "h-llo", true),
            ("h[ab", "hb", true),
            ("h[", "ha", false),
            ("\\*", "*", true),
            ("\\*", "a", false),
            ("a\\", "a\\", true),
            ("[]", "a", false),
            ("[^]", "a", true),
            ("[aab]c", "ac", true),
            ("[a-]", "^", true),
            ("a**b", "ab", true),
            ("*[", "x", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern} {text}");
        }
        assert!(matches_ignore_case(b"FO[A-P]*", b"food"));
        assert!(!matches(b"FO*", b"food"));
    }

    #[test]
    fn hostile_patterns_take_bounded_time() {
        let pattern = b"a*".repeat(2000);
        let text = b"a".repeat(20_000);
        assert!(!matches(&[&pattern[..], b"b"].concat(), &text));
        assert!(!matches(&b"*?".repeat(20_000), &text));
        assert!(matches(&b"*?".repeat(1000), &text[..1000]));
    }

    #[test]
    fn a_match_fails_at_the_step_limit() {
        let text = b"a".repeat(1 << 20);
        assert!(!matches(&[&b"*"[..], &text[..1 << 19], b"b"].concat(), &text));
        let class = [&b"*["[..], &text[..]].concat();
        assert!((0..1000).all(|_| !matches(&class, b"channel")));
        // A long text alone does not exhaust the step limit.
        assert!(matches(&text, &text) && matches(&[&b"*"[..], &text[..]].concat(), &text));
        assert!(matches(b"*[a-z0-9]b", &[&text[..], b"b"].concat()));
    }

    /// A simple recursive glob matcher used as the reference, for patterns without classes and escapes.
    fn model(pattern: &[u8], text: &[u8]) -> bool {
        match (pattern, text) {
            ([], []) => true,
            ([b'*', rest @ ..], _) => (0..=text.len()).any(|skip| model(rest, &text[skip..])),
            ([b'?', rest @ ..], [_, tail @ ..]) => model(rest, tail),
            ([p, rest @ ..], [t, tail @ ..]) => p == t && model(rest, tail),
            _ => false,
        }
    }

    proptest! {
        #[test]
        fn agrees_with_the_definition(pattern in "[ab*?]{0,8}", text in "[ab]{0,8}") {
            prop_assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), model(pattern.as_bytes(), text.as_bytes()));
        }

        #[test]
        fn never_panics(pattern in any::<Vec<u8>>(), text in any::<Vec<u8>>()) {
            let _ = (matches(&pattern, &text), matches_ignore_case(&pattern, &text));
        }
    }
}
