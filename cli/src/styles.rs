//! The styles of output, named by meaning. `console` applies them only on a terminal, and not with `NO_COLOR`.

use console::Style;

pub(crate) const PLAIN: Style = Style::new();
pub(crate) const HEADING: Style = Style::new().bold();
pub(crate) const GOOD: Style = Style::new().green();
pub(crate) const WARNING: Style = Style::new().yellow();
pub(crate) const BAD: Style = Style::new().red();
pub(crate) const FAINT: Style = Style::new().dim();

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_coloured_unless_wanted() {
        assert_eq!(BAD.force_styling(false).apply_to("dead").to_string(), "dead");
        assert_eq!(BAD.force_styling(true).apply_to("dead").to_string(), "\x1b[31mdead\x1b[0m");
        assert_eq!(PLAIN.force_styling(true).apply_to("fine").to_string(), "fine");
    }
}
