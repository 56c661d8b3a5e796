//! Adds and removes vectors. A full page is [split](super::split), and the vectors of a nearly empty one go to other pages.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::{
    CENTRE, CORRUPT, Changes, HEADER, Header, LOCATION, PAGE, Partitions, Records, Shape, nearest::Probe,
    number, split::Member,
};
use crate::{
    Kv, StoreError,
    vectors::{Metric, code},
};

/// The breadth and the margin of the search for the page of a vector.
const BREADTH: f64 = 1.0 / 16.0;
const MARGIN: f32 = 1.5;
/// A page is dissolved once it has less than its capacity divided by this.
const SPARSE: usize = 8;

/// A function that returns the vector of an id. It must work for all ids that the partitions have or are given.
pub type Fetch<'a> = dyn Fn(&mut dyn Kv, &[u8]) -> Result<Vec<f32>, StoreError> + 'a;

/// An open edit. It writes nothing itself, so a failure changes nothing.
pub struct Editor<'a> {
    pub(super) records: Records<'a>,
    fetch: &'a Fetch<'a>,
    stored_header: Option<Bytes>,
}

/// A page that is being changed.
pub(super) struct Page {
    pub level: u8,
    pub number: u64,
    centre: Vec<f32>,
    entries: Vec<u8>,
    pub shape: Shape,
    /// The length of its record, unless it is new.
    stored_bytes: Option<usize>,
}

impl Page {
    fn len(&self) -> usize {
        self.entries.len() / self.shape.entry_bytes
    }

    pub fn ids(&self) -> Vec<Vec<u8>> {
        self.shape.ids(&self.entries).map(Vec::from).collect()
    }
}

impl Header {
    fn encode(&self) -> Option<Bytes> {
        let numbers = [&self.next_page, &self.root].into_iter().chain(&self.pages);
        (!self.pages.is_empty()).then(|| numbers.flat_map(|number| number.to_be_bytes()).collect())
    }
}

impl Partitions {
    pub fn edit<'a>(&'a self, kv: &'a mut dyn Kv, fetch: &'a Fetch<'a>) -> Result<Editor<'a>, StoreError> {
        let records = Records::open(self, kv)?;
        Ok(Editor { stored_header: records.header.encode(), records, fetch })
    }
}

impl Editor<'_> {
    /// Adds an id that the partitions do not have.
    pub fn insert(&mut self, id: &[u8]) -> Result<(), StoreError> {
        assert_eq!(id.len(), self.records.partitions.id_bytes);
        self.insert_at(0, id)
    }

    /// Removes an id that the partitions have.
    pub fn remove(&mut self, id: &[u8]) -> Result<(), StoreError> {
        self.remove_at(0, id)
    }

    /// Gives the page after `last` the mean of its present members as its centre, which may have been made from removed vectors.
    /// Returns that page's name. The pages come level by level, so an empty `last` begins with the lowest.
    pub fn renew_centre(&mut self, last: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        let partitions = self.records.partitions;
        let mut found = None;
        let from = partitions.key(&[PAGE], &[last, &[0]].concat());
        let to = partitions.key(&[CENTRE], &[]);
        self.records.kv.scan(&from, &to, &mut |stored, _| {
            found = Some(stored[to.len()..].to_vec());
            ControlFlow::Break(())
        })?;
        let Some((&level, name)) = found.as_ref().and_then(|found| found.split_first()) else {
            return Ok(None);
        };
        let mut page = self.open(level, number(name)?, Vec::new())?;
        let members = Some(self.members(&page)?).filter(|members| !members.is_empty()).ok_or(CORRUPT)?;
        let centre = self.centre_of(&members);
        self.set_centre(page.number, &centre, false);
        page.entries.clear();
        for (id, vector) in &members {
            page.entries.extend(id);
            code::encode(vector, &centre, &mut page.entries);
        }
        self.save(page);
        if !self.records.header.is_top(level) {
            let mut above = self.take(level + 1, name)?;
            self.add(&mut above, name, &centre, true);
            self.save(above);
        }
        Ok(found)
    }

    pub fn finish(mut self) -> Changes {
        let header = self.records.header.encode();
        if header != self.stored_header {
            self.records.set(&[HEADER], &[], self.stored_header.map(|stored| stored.len()), header);
        }
        self.records.changes
    }

    pub(super) fn insert_at(&mut self, level: u8, id: &[u8]) -> Result<(), StoreError> {
        let vector = self.vector(level, id)?;
        let mut page = if usize::from(level) == self.records.header.pages.len() {
            self.records.header.pages.push(0);
            let page = self.create(level, vector.clone());
            self.records.header.root = page.number;
            page
        } else {
            let probe = Probe {
                vector: &vector,
                metric: Metric::L2,
                breadth: BREADTH,
                margin: MARGIN,
                passes_crowds: false,
            };
            let spend = &mut |_| Ok::<_, StoreError>(());
            let mut pages = self.records.near_pages(level, probe, spend)?;
            let nearest = self.records.next_page(&mut pages, probe, spend)?.ok_or(CORRUPT)?;
            self.open(level, nearest.number, nearest.centre)?
        };
        self.add(&mut page, id, &vector, false);
        if page.len() > page.shape.capacity() {
            return self.split(&page);
        }
        self.save(page);
        Ok(())
    }

    /// Returns the page of an id, without that id's entry.
    fn take(&mut self, level: u8, id: &[u8]) -> Result<Page, StoreError> {
        let location = number(&self.records.get(&[LOCATION, level], id)?)?;
        let centre = self.records.centre(location)?;
        let mut page = self.open(level, location, centre)?;
        let at = page.shape.ids(&page.entries).position(|other| other == id).ok_or(CORRUPT)?;
        page.entries.drain(at * page.shape.entry_bytes..(at + 1) * page.shape.entry_bytes);
        Ok(page)
    }

    pub(super) fn remove_at(&mut self, level: u8, id: &[u8]) -> Result<(), StoreError> {
        let page = self.take(level, id)?;
        self.forget(level, id);
        let is_root = self.records.header.is_top(level);
        let least = if is_root { 1 + usize::from(level > 0) } else { page.shape.capacity() / SPARSE };
        if page.len() >= least {
            self.save(page);
            return Ok(());
        }
        if !is_root {
            self.remove_at(level + 1, &page.number.to_be_bytes())?;
        }
        self.delete(&page);
        for id in page.ids() {
            self.forget(level, &id);
            match is_root {
                true => self.records.header.root = number(&id)?,
                false => self.insert_at(level, &id)?,
            }
        }
        if is_root {
            self.records.header.pages.pop();
        }
        Ok(())
    }

    pub(super) fn members(&mut self, page: &Page) -> Result<Vec<Member>, StoreError> {
        page.ids().into_iter().map(|id| self.vector(page.level, &id).map(|vector| (id, vector))).collect()
    }

    /// Returns the rotated vector of an id.
    fn vector(&mut self, level: u8, id: &[u8]) -> Result<Vec<f32>, StoreError> {
        match level {
            0 => Ok(self.records.partitions.prepare(&(self.fetch)(self.records.kv, id)?)),
            _ => self.records.centre(number(id)?),
        }
    }

    fn open(&mut self, level: u8, number: u64, centre: Vec<f32>) -> Result<Page, StoreError> {
        let entries = self.records.entries(level, number)?;
        let shape = self.records.partitions.shape(level);
        let stored_bytes = Some(entries.len());
        let mut copy = Vec::with_capacity(entries.len() + shape.entry_bytes);
        copy.extend_from_slice(&entries);
        Ok(Page { level, number, centre, entries: copy, shape, stored_bytes })
    }

    /// Returns a new page, which is not yet listed in the level above.
    pub(super) fn create(&mut self, level: u8, centre: Vec<f32>) -> Page {
        let number = self.records.header.next_page;
        let shape = self.records.partitions.shape(level);
        self.records.header.next_page += 1;
        self.records.header.pages[usize::from(level)] += 1;
        self.set_centre(number, &centre, true);
        Page { level, number, centre, entries: Vec::new(), shape, stored_bytes: None }
    }

    fn set_centre(&mut self, page: u64, centre: &[f32], is_new: bool) {
        let encoded = centre.iter().flat_map(|number| number.to_le_bytes()).collect();
        self.records.set(
            &[CENTRE],
            &page.to_be_bytes(),
            (!is_new).then_some(size_of_val(centre)),
            Some(encoded),
        );
    }

    /// Adds an entry to a page. It `moves` if it has had another page.
    pub(super) fn add(&mut self, page: &mut Page, id: &[u8], vector: &[f32], moves: bool) {
        page.entries.extend(id);
        code::encode(vector, &page.centre, &mut page.entries);
        let location = Bytes::copy_from_slice(&page.number.to_be_bytes());
        self.records.set(&[LOCATION, page.level], id, moves.then_some(location.len()), Some(location));
    }

    pub(super) fn save(&mut self, page: Page) {
        self.records.set(
            &[PAGE, page.level],
            &page.number.to_be_bytes(),
            page.stored_bytes,
            Some(page.entries.into()),
        );
    }

    /// Deletes a page that the level above does not list.
    pub(super) fn delete(&mut self, page: &Page) {
        let name = page.number.to_be_bytes();
        let pages = &mut self.records.header.pages[usize::from(page.level)];
        *pages = pages.saturating_sub(1);
        self.records.set(&[PAGE, page.level], &name, page.stored_bytes, None);
        self.records.set(&[CENTRE], &name, Some(size_of_val(&page.centre[..])), None);
    }

    fn forget(&mut self, level: u8, id: &[u8]) {
        self.records.set(&[LOCATION, level], id, Some(size_of::<u64>()), None);
    }
}
