//! The page that names a tree's owner, and holds the *top* node of each index.

use std::ops::Range;

use bytes::{Buf, Bytes};

use crate::node::{CHILD_BYTES, Node, entries};

/// A root's first byte. That of any other page is its height.
pub(crate) const MARK: u8 = u8::MAX;
/// Where a root has the next unused page number.
pub(crate) const NEXT_NUMBER: Range<usize> = 1..9;
/// The owner and each top follow their lengths. A top's height comes before that.
pub(crate) const LENGTH_BYTES: usize = 4;

pub(crate) fn encode_length(length: usize) -> [u8; LENGTH_BYTES] {
    u32::try_from(length).expect("an element is far smaller than 4 GiB").to_le_bytes()
}

/// Returns where the bytes are whose length is at `start`.
fn counted(page: &[u8], start: usize) -> Option<Range<usize>> {
    let length = page.get(start..)?.try_get_u32_le().ok()? as usize;
    let start = start + LENGTH_BYTES;
    (length <= page.len() - start).then_some(start..start + length)
}

pub(crate) fn encode<'a>(
    next_number: u64,
    owner: &[u8],
    tops: impl Iterator<Item = (u8, &'a [u8])>,
) -> Bytes {
    let mut page = [&[MARK], &next_number.to_le_bytes()[..], &encode_length(owner.len())].concat();
    page.extend_from_slice(owner);
    for (height, body) in tops {
        page.push(height);
        page.extend(encode_length(body.len()));
        page.extend_from_slice(body);
    }
    page.into()
}

pub(crate) fn owner_span(page: &[u8]) -> Option<Range<usize>> {
    counted(page, NEXT_NUMBER.end).filter(|_| page[0] == MARK)
}

/// Returns the name that a root was [given](crate::Tree::set_owner), or `None` for another page.
pub fn owner(page: &[u8]) -> Option<&[u8]> {
    owner_span(page).map(|span| &page[span])
}

/// Returns the height and the place of each top.
fn spans(page: &[u8]) -> impl Iterator<Item = (u8, Range<usize>)> {
    let mut end = owner_span(page).map_or(page.len(), |owner| owner.end);
    std::iter::from_fn(move || {
        let (height, span) = (*page.get(end)?, counted(page, end + 1)?);
        end = span.end;
        Some((height, span))
    })
}

pub(crate) fn tops(number: u64, page: &Bytes) -> impl Iterator<Item = Node> {
    spans(page).map(move |(height, span)| Node { number, page: page.clone(), span, height })
}

/// Whether a tree can read these bytes as a page or root. It checks nothing itself, so a loader
/// calls this once.
pub fn is_valid_page(page: &[u8]) -> bool {
    let is_valid_node = |height: u8, body: &[u8]| {
        let fitting = entries(body).take_while(|one| height == 0 || one.value.len() == CHILD_BYTES);
        fitting.last().map_or(height == 0 && body.is_empty(), |last| last.at.end == body.len())
    };
    match page.split_first() {
        None => false,
        Some((&MARK, _)) => {
            let valid =
                spans(page).take_while(|(height, at)| is_valid_node(*height, &page[at.clone()]));
            valid.last().is_some_and(|(_, last)| last.end == page.len())
        }
        Some((height, body)) => !body.is_empty() && is_valid_node(*height, body),
    }
}
