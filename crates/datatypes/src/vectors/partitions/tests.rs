//! Tests that partitions keep their invariants through any changes, and find the nearest vectors in few of their pages.

use super::*;
use crate::{Random, mem::MemKv, vectors::Best};

struct Fixture {
    kv: MemKv,
    partitions: Partitions,
    vectors: BTreeMap<[u8; 2], Vec<f32>>,
    bytes: i64,
}

impl Fixture {
    fn new(metric: Metric, dimensions: usize) -> Self {
        let partitions = Partitions { prefix: vec![0xFF, 0xFE], dimensions, metric, id_bytes: 2 };
        Self { kv: MemKv::default(), partitions, vectors: BTreeMap::new(), bytes: 0 }
    }

    fn set(&mut self, id: u16, vector: Option<Vec<f32>>) {
        let id = id.to_be_bytes();
        let existed = self.vectors.remove(&id).is_some();
        self.vectors.extend(vector.map(|vector| (id, vector)));
        let fetch = |_: &mut dyn Kv, id: &[u8]| Ok(self.vectors[id].clone());
        let mut editor = self.partitions.edit(&mut self.kv, &fetch).unwrap();
        if existed {
            editor.remove(&id).unwrap();
        }
        if self.vectors.contains_key(&id) {
            editor.insert(&id).unwrap();
        }
        self.bytes += editor.finish().save(&mut self.kv);
    }

    /// Checks the invariants, and returns the number of levels.
    fn check(&mut self) -> usize {
        let stored = Vec::from_iter(self.kv.pairs().map(|(key, value)| (key.len() + value.len()) as i64));
        assert_eq!(stored.iter().sum::<i64>(), self.bytes);
        let mut records = Records::open(&self.partitions, &mut self.kv).unwrap();
        let counts = records.header.pages.clone();
        let mut ids = Vec::from_iter(counts.first().map(|_| records.header.root.to_be_bytes().to_vec()));
        let mut expected = ids.len();
        for (level, count) in counts.iter().enumerate().rev().map(|(level, count)| (level as u8, *count)) {
            assert_eq!(ids.len() as u64, count);
            for page in std::mem::take(&mut ids) {
                let (shape, entries) =
                    (self.partitions.shape(level), records.entries(level, number(&page).unwrap()).unwrap());
                let least = if count == 1 { 1 } else { shape.capacity() / 8 };
                assert!((least..=shape.capacity()).contains(&shape.ids(&entries).count()));
                for id in shape.ids(&entries) {
                    assert_eq!(records.get(&[LOCATION, level], id).unwrap(), page);
                    ids.push(id.to_vec());
                }
            }
            expected += 2 * count as usize + ids.len();
        }
        ids.sort();
        assert!(ids.iter().eq(self.vectors.keys()));
        assert_eq!(stored.len(), expected);
        counts.len()
    }

    /// Returns the share of the ten nearest that a search finds, and the number of records that it reads.
    fn search(&mut self, query: &[f32], passes: fn(&[u8]) -> bool) -> (f64, usize) {
        let (mut reads, metric) = (0, self.partitions.metric);
        let spend = &mut |_| {
            reads += 1;
            Ok::<_, StoreError>(())
        };
        let mut search = self.partitions.search(query, 10, 1.0);
        let [mut found, mut exact] = [(); 2].map(|()| Best::new(10));
        while let Some(id) = search.next(&mut self.kv, found.limit(), spend).unwrap() {
            spend(0).unwrap();
            let distance = metric.distance(query, &self.vectors[&id[..]]);
            search.note(distance);
            search.judge(passes(&id));
            if passes(&id) {
                found.offer(distance, id, ());
            }
        }
        self.vectors
            .iter()
            .filter(|(id, _)| passes(*id))
            .for_each(|(id, vector)| exact.offer(metric.distance(query, vector), id.to_vec(), ()));
        let right = found.into_sorted().filter(|(distance, ..)| *distance <= exact.limit()).count();
        (right as f64 / exact.into_sorted().count().max(1) as f64, reads)
    }
}

fn point(random: &mut Random, dimensions: usize, offset: f32) -> Vec<f32> {
    (0..dimensions).map(|_| offset + random.below(2000) as f32 / 1000.0 - 1.0).collect()
}

#[test]
fn partitions_grow_and_shrink_under_random_changes() {
    let (mut fixture, mut random) = (Fixture::new(Metric::L2, 3), Random::new(1));
    let mut levels = Vec::new();
    // The points drift, so that old pages empty while new ones fill.
    for step in 0..2400 {
        let id = if step < 900 { step } else { random.below(900) as u16 };
        let vector = (step < 1500).then(|| point(&mut random, 3, f32::from(step) / 500.0));
        fixture.set(id, vector);
        levels.extend((step % 100 == 0).then(|| fixture.check()));
    }
    (0..900).for_each(|id| fixture.set(id, None));
    assert_eq!((levels.iter().max(), fixture.check(), fixture.bytes), (Some(&3), 0, 0));
}

#[test]
fn a_search_finds_the_nearest_in_a_part_of_the_records() {
    for (metric, offset) in [(Metric::L2, 1000.0), (Metric::Cosine, 0.0), (Metric::InnerProduct, 0.0)] {
        let (mut fixture, mut random) = (Fixture::new(metric, 6), Random::new(2));
        (0..800).for_each(|id| fixture.set(id, Some(point(&mut random, 6, offset))));
        let results =
            Vec::from_iter((0..20).map(|_| fixture.search(&point(&mut random, 6, offset), |_| true)));
        let recall = results.iter().map(|(recall, _)| recall).sum::<f64>() / 20.0;
        assert!(recall >= 0.95 && results.iter().all(|(_, reads)| *reads < 150), "{metric:?}: {results:?}");
        let (recall, _) = fixture.search(&point(&mut random, 6, offset), |id| id[1] % 64 == 0);
        assert!(recall >= 0.9, "{metric:?} with a filter: {recall}");
    }
}

#[test]
fn equal_and_odd_vectors_fill_pages_evenly() {
    for metric in [Metric::L2, Metric::Cosine, Metric::InnerProduct] {
        let mut fixture = Fixture::new(metric, 2);
        let odd = [[0.0, 0.0], [1.0, 1.0], [f32::NAN, 1.0], [f32::INFINITY, f32::MIN], [1e-44, 0.0]];
        (0..200).for_each(|id| fixture.set(id, Some(odd[usize::from(id) % 5].into())));
        assert_eq!(fixture.check(), 2);
        for query in odd {
            let (mut search, spend) =
                (fixture.partitions.search(&query, 10, 1.0), &mut |_| Ok::<_, StoreError>(()));
            assert_eq!(
                std::iter::from_fn(|| search.next(&mut fixture.kv, f64::INFINITY, spend).unwrap()).count(),
                200
            );
        }
    }
}

/// Returns a unit vector near one of many directions, like the embedding of a text.
fn embedding(random: &mut Random) -> Vec<f32> {
    let topic = point(&mut Random::new(random.below(60)), 48, 0.0);
    let vector = Vec::from_iter(topic.iter().zip(point(random, 48, 0.0)).map(|(topic, own)| topic + own));
    let length = product(&vector, &vector).sqrt();
    vector.iter().map(|number| number / length).collect()
}

#[test]
fn odd_vectors_do_not_hide_the_neighbours() {
    use Metric::{Cosine, InnerProduct, L2};
    // Format 13 has left outliers in the centres under L2, as the inner product still does.
    for (built_by, metric, odd, count) in [
        (Cosine, Cosine, 0.0, 600),
        (Cosine, Cosine, f32::NAN, 200),
        (L2, L2, 0.0, 600),
        (L2, L2, f32::INFINITY, 200),
        (L2, L2, f32::MAX, 100),
        (InnerProduct, L2, f32::MAX, 40),
        (InnerProduct, InnerProduct, 0.0, 200),
    ] {
        let (mut fixture, mut random) = (Fixture::new(built_by, 48), Random::new(3));
        for id in 0..400 {
            fixture.set(id, Some(embedding(&mut random)));
            for copy in u32::from(id) * count / 400..u32::from(id + 1) * count / 400 {
                fixture.set(1000 + copy as u16, Some(vec![odd; 48]));
            }
        }
        fixture.partitions.metric = metric;
        let results = Vec::from_iter((0..20).map(|_| fixture.search(&embedding(&mut random), |_| true)));
        let recall = results.iter().map(|(recall, _)| recall).sum::<f64>() / 20.0;
        let reads = results.iter().map(|(_, reads)| reads).sum::<usize>() / 20;
        assert!(
            recall >= 0.9 && reads < 320,
            "{built_by:?} {metric:?} with {count} of {odd}: {recall} in {reads} reads"
        );
    }
}

#[test]
fn an_outlier_takes_no_other_vector_out_of_reach() {
    let (mut fixture, mut random) = (Fixture::new(Metric::L2, 4), Random::new(4));
    for id in 0..500 {
        fixture.set(id, Some(point(&mut random, 4, if id == 100 { 1e6 } else { 0.0 })));
    }
    for (id, vector) in fixture.vectors.iter().filter(|(_, vector)| vector[0] < 1e3) {
        let mut search = fixture.partitions.search(vector, 1, 1.0);
        let spend = &mut |_| Ok::<_, StoreError>(());
        let mut proposed = std::iter::from_fn(|| search.next(&mut fixture.kv, 1e-3, spend).unwrap());
        assert!(proposed.any(|found| found == id), "{vector:?}");
    }
}

#[test]
fn renewed_centres_have_no_share_of_removed_vectors() {
    let (mut fixture, mut random) = (Fixture::new(Metric::L2, 4), Random::new(1));
    // Only the vectors that will be removed have a first number.
    for id in 0..3000 {
        let mut vector = Vec::from_iter((0..4).map(|_| (random.next_u64() % 1000) as f32));
        vector[0] = if id % 3 == 0 { 100.0 } else { 0.0 };
        fixture.set(id, Some(vector));
    }
    (0..3000).step_by(3).for_each(|id| fixture.set(id, None));
    let largest_share = |fixture: &Fixture| {
        let (centres, axis) = (fixture.partitions.key(&[CENTRE], &[]), fixture.partitions.prepare(&[1.0]));
        let stored = fixture.kv.pairs().filter(|(key, _)| key.starts_with(&centres));
        stored.map(|(_, centre)| product(&Vec::from_iter(floats(centre)), &axis).abs()).fold(0.0, f32::max)
    };
    assert!(largest_share(&fixture) > 10.0);
    let mut page = Some(Vec::new());
    while let Some(last) = page {
        let fetch = |_: &mut dyn Kv, id: &[u8]| Ok(fixture.vectors[id].clone());
        let mut editor = fixture.partitions.edit(&mut fixture.kv, &fetch).unwrap();
        page = editor.renew_centre(&last).unwrap();
        assert_eq!(editor.finish().save(&mut fixture.kv), 0);
    }
    assert!(fixture.check() > 2 && largest_share(&fixture) < 0.01);
}
