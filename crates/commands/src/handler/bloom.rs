//! The handlers of the commands on Bloom filters, with the replies of RedisBloom; [`datatypes::bloom`] defines the
//! storage layout.

mod add;
mod chunks;
mod read;

pub use add::*;
pub use chunks::*;
pub use read::*;

use datatypes::bloom::Bloom;
use datatypes::{ReadView, Type};

use super::typed_record;
use crate::{CommandError, Cx};

const NOT_FOUND: CommandError = CommandError::Specific("ERR not found");

/// Returns the filter at `key`, or `None` if the key is missing.
fn open(kv: &mut dyn ReadView, key: &[u8], cx: &Cx) -> Result<Option<Bloom>, CommandError> {
    Ok(typed_record(kv, key, Type::Bloom, cx)?.map(|record| Bloom::of(&record, cx.db, key)).transpose()?)
}
