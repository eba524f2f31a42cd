//! Reads the width and height of an image from the first bytes of its file: PNG, JPEG, GIF and WebP.

use crate::files::base64::Base64;

/// Width and height in pixels.
pub(super) type Size = (u32, u32);

/// In a JPEG, the size comes after other segments. At most this many are skipped.
const JPEG_SEGMENTS_MAX: usize = 64;
/// Larger than any image that a model accepts.
const SIDE_MAX: u32 = 1 << 16;

/// `None` for other formats and for truncated files.
pub(super) fn size(file: Base64<'_>) -> Option<Size> {
    let size = match file.bytes::<12>(0)? {
        [0x89, b'P', b'N', b'G', ..] => png(file),
        [0xff, 0xd8, ..] => jpeg(file),
        [b'G', b'I', b'F', b'8', _, _, w0, w1, h0, h1, ..] => Some((little(&[w0, w1]), little(&[h0, h1]))),
        [b'R', b'I', b'F', b'F', _, _, _, _, b'W', b'E', b'B', b'P'] => webp(file),
        _ => None,
    };
    size.and_then(plausible)
}

/// The size at the end of a file's name. Many sites name scaled images this way: `.../deck-4032x3024.jpg`.
pub(super) fn size_in_name(url: &str) -> Option<Size> {
    let path = url.split(['?', '#']).next()?;
    let (stem, _) = path.rsplit('/').next()?.rsplit_once('.')?;
    let (width, height) = stem.rsplit(['-', '_', '.']).next()?.split_once('x')?;
    plausible((width.parse().ok()?, height.parse().ok()?))
}

/// `None` if a side is 0 or larger than [`SIDE_MAX`].
pub(super) fn plausible((width, height): Size) -> Option<Size> {
    let is_side = |side: u32| (1..=SIDE_MAX).contains(&side);
    (is_side(width) && is_side(height)).then_some((width, height))
}

fn png(file: Base64<'_>) -> Option<Size> {
    let [w0, w1, w2, w3, h0, h1, h2, h3] = file.bytes(16)?;
    Some((u32::from_be_bytes([w0, w1, w2, w3]), u32::from_be_bytes([h0, h1, h2, h3])))
}

/// Skips segments until it finds the frame header.
fn jpeg(file: Base64<'_>) -> Option<Size> {
    let mut at = 2;
    for _ in 0..JPEG_SEGMENTS_MAX {
        let [0xff, marker, l0, l1] = file.bytes(at)? else { return None };
        // C4, C8 and CC lie within the range of frame markers, but do not mark frames.
        if matches!(marker, 0xc0..=0xcf) && !matches!(marker, 0xc4 | 0xc8 | 0xcc) {
            let [h0, h1, w0, w1] = file.bytes(at + 5)?;
            return Some((u32::from(u16::from_be_bytes([w0, w1])), u32::from(u16::from_be_bytes([h0, h1]))));
        }
        at += 2 + usize::from(u16::from_be_bytes([l0, l1]));
    }
    None
}

fn webp(file: Base64<'_>) -> Option<Size> {
    match &file.bytes::<4>(12)? {
        b"VP8 " => {
            let [w0, w1, h0, h1] = file.bytes(26)?;
            // The upper two bits are not part of the size: they tell how to scale the image for display.
            Some((little(&[w0, w1]) & 0x3fff, little(&[h0, h1]) & 0x3fff))
        }
        b"VP8L" => {
            let bits = little(&file.bytes::<4>(21)?);
            Some(((bits & 0x3fff) + 1, (bits >> 14 & 0x3fff) + 1))
        }
        b"VP8X" => {
            let [w0, w1, w2, h0, h1, h2] = file.bytes(24)?;
            Some((little(&[w0, w1, w2]) + 1, little(&[h0, h1, h2]) + 1))
        }
        _ => None,
    }
}

fn little(bytes: &[u8]) -> u32 {
    bytes.iter().rev().fold(0, |number, byte| number << 8 | u32::from(*byte))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::base64::encode;

    fn size_of(file: &[u8]) -> Option<Size> {
        let text = encode(file);
        size(Base64::of(&text)?)
    }

    #[test]
    fn every_format_tells_its_size_in_its_first_bytes() {
        let png = b"\x89PNG\r\n\x1a\n\0\0\0\x0dIHDR\0\0\x02\x80\0\0\x01\xe0\x08\x02\0\0\0";
        let gif = b"GIF89a\x80\x02\xe0\x01\xf7\0\0";
        let lossy = b"RIFF\0\0\0\0WEBPVP8 \0\0\0\0\0\0\0\x9d\x01\x2a\x80\x02\xe0\x41";
        let lossless = b"RIFF\0\0\0\0WEBPVP8L\0\0\0\0\x2f\x7f\xc2\x77\0";
        let extended = b"RIFF\0\0\0\0WEBPVP8X\x0a\0\0\0\0\0\0\0\x7f\x02\0\xdf\x01\0";
        for file in [&png[..], gif, lossy, lossless, extended] {
            assert_eq!(size_of(file), Some((640, 480)), "{file:?}");
            assert_eq!(size_of(&file[..9]), None);
        }
    }

    #[test]
    fn a_jpeg_tells_its_size_after_a_long_preview() {
        let exif = [&[0xff, 0xe1, 0xff, 0xff][..], &[0x41; 65_533]].concat();
        let tables = [0xff, 0xc4, 0, 4, 1, 1];
        let frame = [0xff, 0xc2, 0, 17, 8, 0x01, 0xe0, 0x02, 0x80, 3];
        let file = [&[0xff, 0xd8][..], &exif, &exif, &tables, &frame].concat();
        assert_eq!(size_of(&file), Some((640, 480)));
        assert_eq!(size_of(&file[..file.len() - 3]), None);
    }

    #[test]
    fn names_tell_sizes_only_where_they_are_sizes() {
        assert_eq!(size_in_name("https://a.org/b/deck-640x480.jpg"), Some((640, 480)));
        for name in
            ["https://a.org/640x480/deck.jpg", "deck.jpg", "640x480", "a-0x9.png", "a-9x99999999.png", ""]
        {
            assert_eq!(size_in_name(name), None, "{name}");
        }
    }
}
