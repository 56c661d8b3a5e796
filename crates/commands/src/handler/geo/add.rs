//! The handler of GEOADD.

use datatypes::WriteView;
use datatypes::geo::score_of;

use super::{AddOptions, Outcome, add, point};
use crate::args::is;
use crate::{Args, CommandError, Cx};

/// Executes `GEOADD key [NX | XX] [CH] longitude latitude member [longitude latitude member …]`.
pub fn geoadd(kv: &mut dyn WriteView, args: &Args<'_>, cx: &Cx) -> Outcome {
    let mut options = AddOptions::default();
    let mut take = |word: &&&[u8]| {
        let known = [("NX", &mut options.nx), ("XX", &mut options.xx), ("CH", &mut options.ch)];
        let option = known.into_iter().find(|(name, _)| is(word, name));
        option.map(|(_, option)| *option = true).is_some()
    };
    let option_count = args.from(1).iter().take_while(|word| take(word)).count();
    let (places, []) = args.from(1 + option_count).as_chunks() else { return Err(CommandError::Syntax) };
    if places.is_empty() || (options.nx && options.xx) {
        return Err(CommandError::Syntax);
    }
    let mut elements = Vec::with_capacity(places.len());
    for [longitude, latitude, member] in places {
        elements.push((score_of(point(longitude, latitude)?), *member));
    }
    add(kv, args.at(0)?, options, &elements, cx)
}
