//! The reasons why a job's work ends.

use super::{link::Refused, machine::Refusal};

#[derive(Debug)]
pub(super) enum Halt {
    /// The cause may pass, so the job tries again.
    Retry(anyhow::Error),
    /// The cause lasts until the operator removes it.
    Stop(anyhow::Error),
    /// The full copy cannot be continued, for this reason.
    CopyAgain(&'static str),
    /// Another job has taken over, or the import has ended.
    Replaced,
}

/// A cause that lasts until the operator removes it, for functions that also run outside a job.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Lasting(pub String);

impl<E: Into<anyhow::Error>> From<E> for Halt {
    fn from(error: E) -> Self {
        let error = error.into();
        match error.downcast_ref::<Refused>().map(Refused::code) {
            Some("REPLACED") => Self::Replaced,
            Some("NOPERM") if error.chain().count() == 1 => Self::Stop(anyhow::anyhow!(
                "a permission is missing ({error}): see `ACL LOG` at the origin, grant it, and repeat the command"
            )),
            Some("WRONGPASS" | "NOAUTH" | "NOPERM" | "NOSTANDBY") => Self::Stop(error),
            _ if error.is::<Refusal>() || error.is::<Lasting>() => Self::Stop(error),
            _ => Self::Retry(error),
        }
    }
}

pub(super) fn stop<T>(cause: String) -> Result<T, Halt> {
    Err(Halt::Stop(anyhow::Error::msg(cause)))
}
