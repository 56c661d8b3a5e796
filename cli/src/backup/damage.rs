//! Finds the missing and damaged objects of an archive, the moments that need them, and the moments that are whole.

use std::collections::{BTreeSet, HashMap};

use anyhow::anyhow;
use archive::{Archive, Catalog, Error, MomentId};
use storage_node::rebuild::{self, Piece, Stage, fetch_ahead};

use super::time;

/// A piece that cannot be used.
pub(super) struct Fault {
    pub piece: Piece,
    /// The object or record at fault, and what is wrong with it.
    pub problem: String,
}

impl Fault {
    /// Converts an error that is the fault of a piece, and returns any other one.
    pub fn of(error: rebuild::Error) -> Result<Self, rebuild::Error> {
        let (piece, problem) = match &error {
            rebuild::Error::Archive(piece, Error::Missing(name)) => {
                (piece, format!("the object {name} is missing"))
            }
            rebuild::Error::Archive(piece, Error::Damaged(name)) => {
                (piece, format!("the object {name} is damaged"))
            }
            rebuild::Error::Inconsistent { piece, .. } => (piece, error.to_string()),
            _ => return Err(error),
        };
        Ok(Self { piece: *piece, problem })
    }
}

/// Returns all copies and tails of a catalog.
pub(super) fn all_pieces(catalog: &Catalog) -> Vec<Piece> {
    let copies = catalog.copies.iter().copied().map(Piece::Copy);
    copies.chain(catalog.moments.keys().copied().map(Piece::Tail)).collect()
}

/// Reads the records of `pieces`, and checks that their objects exist and have the right lengths.
pub(super) fn find(archive: &Archive, catalog: &Catalog, pieces: &[Piece]) -> anyhow::Result<Vec<Fault>> {
    let mut stages = Vec::new();
    let mut faults = Vec::new();
    let add = |&piece: &Piece, read: Result<Stage, Error>| match read {
        Ok(stage) => {
            stages.push(stage);
            Ok(())
        }
        Err(error) => Fault::of(rebuild::Error::Archive(piece, error)).map(|fault| faults.push(fault)),
    };
    fetch_ahead(pieces, |_| 0, |piece| piece.read(archive, catalog), add)?;

    let objects = || stages.iter().flat_map(|stage| stage.objects().map(|object| (object, stage.piece)));
    let path_of = |name| format!("{}/{name}", archive.cluster_id());
    let owners: HashMap<_, _> = objects().map(|(object, piece)| (path_of(&object.name), piece)).collect();
    for error in archive.faults(objects().map(|(object, _)| object))? {
        let (Error::Missing(path) | Error::Damaged(path)) = &error else { return Err(error.into()) };
        faults.push(Fault::of(rebuild::Error::Archive(owners[path], error))?);
    }
    // The policy may have deleted a piece since the catalog was listed.
    if !faults.is_empty() {
        let left: BTreeSet<Piece> = all_pieces(&archive.catalog()?).into_iter().collect();
        faults.retain(|fault| left.contains(&fault.piece));
    }
    Ok(faults)
}

/// Returns the moments whose routes use none of the `faulty` pieces.
pub(super) fn whole(catalog: &Catalog, faulty: impl IntoIterator<Item = Piece>) -> BTreeSet<MomentId> {
    let mut rest = catalog.clone();
    let mut faulty_copies = BTreeSet::new();
    for piece in faulty {
        match piece {
            Piece::Copy(id) => drop(faulty_copies.insert(id)),
            Piece::Tail(id) => drop(rest.moments.remove(&id)),
        }
    }
    rest.restorable()
        .into_iter()
        .filter(|(_, copy)| !faulty_copies.contains(copy))
        .map(|(id, _)| id)
        .collect()
}

/// Returns the newest of the `whole` moments before `wanted`, because a later one may contain the mistake that
/// is to be undone; or else the first one after it.
fn nearest(whole: &BTreeSet<MomentId>, wanted: MomentId) -> Option<MomentId> {
    whole.range(..wanted).next_back().or_else(|| whole.first()).copied()
}

/// Adds the nearest whole moment to an error that has kept the moment `wanted` from being read, if damage is its
/// cause.
pub(super) fn explain(
    archive: &Archive,
    catalog: &Catalog,
    wanted: MomentId,
    error: anyhow::Error,
) -> anyhow::Error {
    let fault = match error.downcast().map(Fault::of) {
        Ok(Ok(fault)) => fault,
        Ok(Err(other)) => return other.into(),
        Err(other) => return other,
    };
    let others = find(archive, catalog, &all_pieces(catalog)).unwrap_or_default();
    let whole = whole(catalog, others.iter().chain([&fault]).map(|fault| fault.piece));
    match nearest(&whole, wanted) {
        Some(id) => anyhow!(
            "{}; put a good copy back, or use the nearest whole moment, {}, with --at {id}",
            fault.problem,
            time::format(id.time_ms)
        ),
        None => anyhow!("{}; put a good copy back, because no other moment is whole", fault.problem),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_costs_the_moments_up_to_the_next_copy() {
        let id = |time_ms| MomentId { time_ms, nonce: 0 };
        let moments = (1..=6).map(|at| (id(at), (at > 1).then(|| id(at - 1)))).collect();
        let catalog = Catalog { moments, copies: [id(1), id(5)].into() };
        let times = |piece| whole(&catalog, [piece]).iter().map(|id| id.time_ms).collect::<Vec<_>>();
        assert_eq!(times(Piece::Tail(id(3))), [1, 2, 5, 6]);
        assert_eq!(times(Piece::Tail(id(5))), [1, 2, 3, 4, 5, 6]);
        assert_eq!(times(Piece::Copy(id(1))), [5, 6]);
        assert_eq!(nearest(&whole(&catalog, [Piece::Tail(id(3))]), id(4)), Some(id(2)));
        assert_eq!(nearest(&whole(&catalog, [Piece::Copy(id(1))]), id(4)), Some(id(5)));
    }
}
