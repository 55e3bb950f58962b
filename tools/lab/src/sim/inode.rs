//! The pages of a simulated file: as the page cache has them, and as the device has them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use tercet::base::prng::Prng;

pub const PAGE_BYTES: usize = 4096;
const SECTOR_BYTES: usize = 512;
type Page = Option<Arc<[u8; PAGE_BYTES]>>;
pub static BLANK: [u8; PAGE_BYTES] = [0; PAGE_BYTES];

#[derive(Clone, Debug, Default)]
pub struct Inode {
    pub len: u64,
    pub durable_len: u64,
    pub written: Vec<Page>,
    pub durable: Vec<Page>,
    pub dirty: BTreeSet<usize>,
    /// Durable pages before their first sync under the file's present name. A lost write brings them back.
    pub before: BTreeMap<usize, Page>,
}

pub fn page_of(pages: &[Page], number: usize) -> &[u8; PAGE_BYTES] {
    pages.get(number).and_then(|page| page.as_deref()).unwrap_or(&BLANK)
}

pub fn set_page(pages: &mut Vec<Page>, number: usize, page: Page) {
    if pages.len() <= number {
        pages.resize(number + 1, None);
    }
    pages[number] = page;
}

impl Inode {
    pub fn write(&mut self, position: u64, bytes: &[u8], dirty: bool) {
        let mut position = position as usize;
        let mut rest = bytes;
        while !rest.is_empty() {
            let number = position / PAGE_BYTES;
            let start = position % PAGE_BYTES;
            let count = rest.len().min(PAGE_BYTES - start);
            let mut page = *page_of(&self.written, number);
            page[start..start + count].copy_from_slice(&rest[..count]);
            let page = (page != BLANK).then(|| Arc::new(page));
            set_page(&mut self.written, number, page);
            if dirty {
                self.dirty.insert(number);
            }
            position += count;
            rest = &rest[count..];
        }
        self.len = self.len.max(position as u64);
    }

    pub fn read(&self, position: u64, buf: &mut [u8]) -> usize {
        let readable = self.len.saturating_sub(position).min(buf.len() as u64) as usize;
        let mut done = 0;
        while done < readable {
            let at = position as usize + done;
            let number = at / PAGE_BYTES;
            let start = at % PAGE_BYTES;
            let count = (readable - done).min(PAGE_BYTES - start);
            buf[done..done + count].copy_from_slice(&page_of(&self.written, number)[start..start + count]);
            done += count;
        }
        readable
    }

    pub fn sync(&mut self) {
        for number in std::mem::take(&mut self.dirty) {
            let page = self.written.get(number).cloned().flatten();
            let old = self.durable.get(number).cloned().flatten();
            self.before.entry(number).or_insert(old);
            set_page(&mut self.durable, number, page);
        }
        self.durable_len = self.len;
    }

    /// The kernel may drop any clean page from the cache. Then the next read comes from the device.
    pub fn drop_clean_pages(&mut self, prng: &mut Prng) {
        for (number, page) in self.written.iter_mut().enumerate() {
            let durable = self.durable.get(number).cloned().flatten();
            if *page != durable && !self.dirty.contains(&number) && prng.chance(500_000) {
                *page = durable;
            }
        }
    }

    pub fn crash(&mut self, prng: &mut Prng, keep_per_million: u64, whole_pages: bool) {
        for number in std::mem::take(&mut self.dirty) {
            let new = *page_of(&self.written, number);
            let mut page = *page_of(&self.durable, number);
            let unit = if whole_pages { PAGE_BYTES } else { SECTOR_BYTES };
            for start in (0..PAGE_BYTES).step_by(unit) {
                if prng.chance(keep_per_million) {
                    page[start..start + unit].copy_from_slice(&new[start..start + unit]);
                }
            }
            set_page(&mut self.durable, number, (page != BLANK).then(|| Arc::new(page)));
        }
        if prng.chance(keep_per_million) {
            self.durable_len = self.len;
        }
        self.len = self.durable_len;
        self.written = self.durable.clone();
    }
}
