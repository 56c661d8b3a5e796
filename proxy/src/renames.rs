//! The commands that a proxy offers under other names, or not at all, as with Redis's `rename-command`.

/// Each renamed command's own name, with its new one; that is empty for a command that is not offered.
#[derive(Debug, Default)]
pub struct Renames(Vec<(&'static str, String)>);

impl Renames {
    /// Applies lines with a name and optionally a new name, in order. An error quotes no new name, which may be a secret.
    pub fn parse(lines: &[String]) -> Result<Self, String> {
        let mut renames = Self::default();
        for line in lines {
            let (name, new) = line.split_once(' ').unwrap_or((line, ""));
            let find = |name: &str| commands::lookup(renames.original(name.as_bytes())?);
            let own = find(name)
                .ok_or_else(|| format!("there is no command {name}: correct its name, or remove the line"))?
                .full_name;
            if find(new).is_some_and(|other| other.full_name != own) {
                return Err(format!("the new name of {name} is that of another command: choose a free one"));
            }
            renames.0.retain(|(other, _)| *other != own);
            renames.0.push((own, new.to_owned()));
        }
        Ok(renames)
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the own name of the command that clients call `name`, or `None` if that name was taken away.
    pub(crate) fn original<'a>(&self, name: &'a [u8]) -> Option<&'a [u8]> {
        let is = |other: &str| !other.is_empty() && name.eq_ignore_ascii_case(other.as_bytes());
        match self.0.iter().find(|(_, new)| is(new)) {
            Some((own, _)) => Some(own.as_bytes()),
            None => (!self.hidden().any(is)).then_some(name),
        }
    }

    /// Returns the own names of the renamed commands.
    pub(crate) fn hidden(&self) -> impl Iterator<Item = &'static str> {
        self.0.iter().map(|(own, _)| *own)
    }
}
