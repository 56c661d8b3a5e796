//! FT.CURSOR, which reads and closes the cursors of FT.AGGREGATE.

use bytes::Bytes;
use commands::Id;

use super::{Outcome, integer, is, syntax_error};
use crate::{connection::ClientContext, cursors::Use};

fn use_by(ctx: &ClientContext) -> Use<'_> {
    Use {
        user: &ctx.session.access.account().name,
        protocol: ctx.session.protocol,
        now_ms: ctx.worker.shared.now_ms(),
    }
}

/// Executes `FT.CURSOR READ index id [COUNT count]`.
pub fn read(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    let count = match &args[3..] {
        [] => None,
        [word, count] if is(word, "COUNT") => {
            usize::try_from(integer(count)?).ok().filter(|count| *count > 0)
        }
        _ => return Err(syntax_error()),
    };
    let user = &ctx.session.access.account().user;
    let may_read =
        |prefixes: &[Bytes]| user.check_index(Id::FtAggregate.spec(), &[args[1], b"*"], prefixes).is_ok();
    ctx.worker.shared.cursors.read(&use_by(ctx), integer(args[2])?.cast_unsigned(), count, may_read)
}

pub fn delete(ctx: &mut ClientContext, args: &[&[u8]]) -> Outcome {
    ctx.worker.shared.cursors.close(&use_by(ctx), integer(args[2])?.cast_unsigned())
}
