//! Splits a page that is over its capacity into two of near vectors.

use super::{Editor, edit::Page};
use crate::{
    StoreError,
    vectors::{Metric, product, squared_distance},
};

const ROUNDS: usize = 6;
/// A split leaves each page at least its capacity divided by this.
const SMALLEST: usize = 4;
/// A member is an outlier if its squared distance from the mean is so many times that of the median member.
const OUTLYING: f32 = 16.0;

/// An id and its rotated vector.
pub(super) type Member = (Vec<u8>, Vec<f32>);

fn mean(members: &[Member]) -> Vec<f32> {
    let mut mean = vec![0.0; members[0].1.len()];
    for (_, vector) in members {
        mean.iter_mut().zip(vector).for_each(|(sum, number)| *sum += number);
    }
    mean.iter_mut().for_each(|sum| *sum /= members.len() as f32);
    mean
}

/// Divides vectors by 2-means into parts of at least `least`. It begins with two that are far apart.
fn bisect(mut members: Vec<Member>, least: usize) -> [Vec<Member>; 2] {
    let farthest = |from: &[f32]| {
        let distances = members.iter().map(|(_, vector)| (squared_distance(from, vector), vector));
        distances.max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, vector)| vector.clone()).unwrap_or_default()
    };
    let first = farthest(&mean(&members));
    let mut centres = [farthest(&first), first];
    let mut cut = 0;
    for _ in 0..ROUNDS {
        let axis = Vec::from_iter(centres[1].iter().zip(&centres[0]).map(|(to, from)| to - from));
        let middle = centres.iter().map(|centre| product(centre, &axis)).sum::<f32>() / 2.0;
        let mut placed =
            Vec::from_iter(members.into_iter().map(|member| (product(&member.1, &axis), member)));
        placed.sort_by(|a, b| a.0.total_cmp(&b.0));
        cut = placed.partition_point(|(place, _)| *place < middle).clamp(least, placed.len() - least);
        members = placed.into_iter().map(|(_, member)| member).collect();
        centres = [mean(&members[..cut]), mean(&members[cut..])];
    }
    let second = members.split_off(cut);
    [members, second]
}

impl Editor<'_> {
    /// Returns the centre for a page with these members. Under L2 it leaves out outliers, which would pull the page away from
    /// the queries for all others. Under the inner product, those are the best matches.
    pub(super) fn centre_of(&self, members: &[Member]) -> Vec<f32> {
        let centre = mean(members);
        if self.records.partitions.metric != Metric::L2 {
            return centre;
        }
        let distances = Vec::from_iter(members.iter().map(|(_, vector)| squared_distance(&centre, vector)));
        let median = *distances.clone().select_nth_unstable_by(members.len() / 2, f32::total_cmp).1;
        let is_inside = |distance: &f32| *distance <= OUTLYING * median;
        if median.is_nan() || distances.iter().all(is_inside) {
            return centre;
        }
        let inside = members.iter().zip(&distances).filter(|(_, distance)| is_inside(distance));
        self.centre_of(&Vec::from_iter(inside.map(|(member, _)| member.clone())))
    }

    pub(super) fn split(&mut self, old: &Page) -> Result<(), StoreError> {
        let level = old.level;
        let was_root = self.records.header.is_top(old.level);
        for members in bisect(self.members(old)?, old.shape.capacity() / SMALLEST) {
            let mut page = self.create(level, self.centre_of(&members));
            members.iter().for_each(|(id, vector)| self.add(&mut page, id, vector, true));
            let id = page.number.to_be_bytes();
            self.save(page);
            self.insert_at(level + 1, &id)?;
        }
        if !was_root {
            self.remove_at(level + 1, &old.number.to_be_bytes())?;
        }
        self.delete(old);
        Ok(())
    }
}
