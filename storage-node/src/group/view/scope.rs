//! The slots that a whole-database command such as DBSIZE or FLUSHALL covers.
//!
//! On the cluster listener each proxy is announced as master of some slots, whichever groups store them.
//! Every batch names its proxy's slots, so that FLUSHALL on one master spares the keys of the others, and the
//! masters' DBSIZE replies add up.

use commands::Reach;
use proto::v1::SlotRanges;
use topology::SlotSet;

/// The slots that a whole-database command covers, together with the slots that the group has.
#[derive(Debug, Clone, Copy)]
pub enum Scope<'a> {
    /// The command covers all keys of the group. Used for proxies of format 0, which do not send their slots.
    Group,
    /// The command covers all slots of the cluster. The field holds the group's slots.
    Everything(&'a SlotSet),
    /// The command covers all slots of the cluster, and the group borrows those that it lacks.
    Cluster,
    /// The command covers the slots announced for the proxy (first field). The second field holds the group's
    /// slots.
    Announced(&'a SlotRanges, &'a SlotSet),
    /// The command covers the encoded slots that it names (first field), which are among the group's (second field).
    Named(&'a [u8], &'a SlotSet),
}

impl<'a> Scope<'a> {
    /// Returns the scope of a command from the plain listener (`is_plain`) or from the cluster listener.
    pub fn of(is_plain: bool, announced: Option<&'a SlotRanges>, here: &'a SlotSet) -> Self {
        match announced {
            _ if is_plain => Self::Everything(here),
            None => Self::Group,
            Some(announced) => Self::Announced(announced, here),
        }
    }

    /// Returns the covered slots, or the set of all slots if they include every slot of this group.
    pub fn slots(&self) -> SlotSet {
        match self {
            Self::Group | Self::Everything(_) | Self::Cluster => SlotSet::all(),
            Self::Announced(announced, here) => all_if_it_covers(decode(announced), here),
            Self::Named(named, here) => all_if_it_covers(SlotSet::from_bytes(named), here),
        }
    }

    /// Returns true if this group has or borrows all covered slots. Otherwise its reply is only a part of the result.
    pub fn is_here(&self) -> bool {
        match self {
            Self::Group | Self::Cluster | Self::Named(..) => true,
            Self::Everything(here) => **here == SlotSet::all(),
            Self::Announced(announced, here) => decode(announced).is_subset(here),
        }
    }
}

fn all_if_it_covers(slots: SlotSet, here: &SlotSet) -> SlotSet {
    if here.is_subset(&slots) { SlotSet::all() } else { slots }
}

fn decode(announced: &SlotRanges) -> SlotSet {
    let number = |bound: u32| u16::try_from(bound).unwrap_or(u16::MAX);
    let ranges = announced.bounds.as_chunks().0.iter().map(|&[first, last]| (number(first), number(last)));
    SlotSet::from_ranges(ranges)
}

/// Returns which keys a command may access besides those that it names, as SORT does with BY and GET.
pub fn reach(is_plain: bool, here: &SlotSet) -> Reach {
    match is_plain {
        false => Reach::Slot,
        true if *here == SlotSet::all() => Reach::All,
        true => Reach::Partial,
    }
}
