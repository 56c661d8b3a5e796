//! Builds the replies of ACL GETUSER and ACL CAT.

use commands::{flags::Categories, table};
use resp::Reply;

use crate::{Selector, User};

/// Builds the reply of ACL GETUSER for `user`.
pub fn user(user: &User) -> Reply {
    let flags = user.flags().into_iter().flatten().map(Reply::bulk).collect();
    let mut fields = vec![
        (Reply::bulk("flags"), Reply::Set(flags)),
        (Reply::bulk("passwords"), Reply::Array(user.passwords().map(Reply::bulk).collect())),
    ];
    let mut selectors = user.selectors.iter();
    fields.extend(selectors.next().map(selector).into_iter().flatten());
    let others = selectors.map(|other| Reply::Map(selector(other))).collect();
    fields.push((Reply::bulk("selectors"), Reply::Array(others)));
    Reply::Map(fields)
}

fn selector(selector: &Selector) -> Vec<(Reply, Reply)> {
    let joined = |words: Vec<Vec<u8>>| Reply::bulk(words.join(&b' '));
    let commands = selector.commands.words().map(<[u8]>::to_vec).collect();
    let keys = match selector.all_keys {
        true => vec![b"~*".to_vec()],
        false => selector.keys.iter().map(|keys| keys.word()).collect(),
    };
    let channels = match selector.all_channels {
        true => vec![b"&*".to_vec()],
        false => selector.channels.iter().map(|channel| [b"&", &channel[..]].concat()).collect(),
    };
    let mut fields = vec![
        (Reply::bulk("commands"), joined(commands)),
        (Reply::bulk("keys"), joined(keys)),
        (Reply::bulk("channels"), joined(channels)),
    ];
    fields.extend(selector.databases.word().map(|rule| (Reply::bulk("databases"), Reply::bulk(rule))));
    fields
}

/// Builds the reply of ACL CAT without arguments: the names of all categories.
pub fn categories() -> Reply {
    Reply::Array(Categories::all().map(Reply::bulk).collect())
}

/// Builds the reply of `ACL CAT category`: its commands and subcommands. Returns `None` for an unknown
/// category.
pub fn category(name: &[u8]) -> Option<Reply> {
    let category = Categories::parse(name)?;
    let within = table::all().filter(|spec| !spec.internal && spec.categories().intersects(category));
    Some(Reply::Array(within.map(|spec| Reply::bulk(spec.full_name)).collect()))
}
