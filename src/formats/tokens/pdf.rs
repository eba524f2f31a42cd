//! The number of pages in a PDF: counted if its objects are readable, otherwise estimated from its size.

use memchr::memmem;

use crate::files::base64::Base64;

/// At most this much of a file is read. The rest of a longer file is assumed to have as many pages per byte.
const READ_BYTES_MAX: usize = 4 << 20;
/// If pages cannot be counted, one is assumed for this many bytes.
const PAGE_BYTES: u64 = 100_000;
/// The maximum number of pages that are guessed from the size. Size says little, since a scan is large and a
/// text small, so a guess must not fill a window of the default budget.
const GUESSED_PAGES_MAX: u64 = 2;

/// The number of pages, at least 1.
pub(super) fn pages(file: Base64<'_>) -> u64 {
    let counted = counted_pages(file);
    if counted > 0 {
        let read = READ_BYTES_MAX as u64;
        let all = file.decoded_len();
        return if all > read { counted * all / read } else { counted };
    }
    guessed_pages(file.decoded_len())
}

/// Estimate for a file of this size whose pages cannot be counted.
fn guessed_pages(bytes: u64) -> u64 {
    bytes.div_ceil(PAGE_BYTES).clamp(1, GUESSED_PAGES_MAX)
}

/// Counts objects of `/Type /Page`. Files that compress their objects show none.
fn counted_pages(file: Base64<'_>) -> u64 {
    /// At least as long as the longest match, including some whitespace in it.
    const OVERLAP: usize = 32;
    let page = memmem::Finder::new(b"/Page");
    let mut pages = 0;
    let mut is_first = true;
    file.pieces(READ_BYTES_MAX, OVERLAP, |piece| {
        // A match that ends within the overlap was counted in the piece before.
        let seen = if is_first { 0 } else { OVERLAP };
        is_first = false;
        let is_page = |at: &usize| {
            let end = at + b"/Page".len();
            let before = piece[..*at].trim_ascii_end();
            end >= seen
                && before.ends_with(b"/Type")
                && piece.get(end).is_some_and(|next| !next.is_ascii_alphanumeric())
        };
        pages += page.find_iter(piece).filter(is_page).count() as u64;
    });
    pages
}
