//! Reads the duration of an MP4, QuickTime or M4A file from its header.

use crate::files::base64::Base64;

/// The header may come after the content. At most this many boxes are looked at.
const BOXES_MAX: usize = 32;
/// A longer duration is a placeholder, as in fragmented files.
const SECONDS_MAX: u64 = 24 * 3_600;

/// The duration in seconds, rounded up. `None` for other formats, and if the header has no duration.
pub(super) fn seconds(file: Base64<'_>) -> Option<u64> {
    let number = |at: usize| file.bytes(at).map(u32::from_be_bytes);
    let mut at = 0;
    for _ in 0..BOXES_MAX {
        match &file.bytes(at + 4)? {
            b"moov" => at += 8,
            b"mvhd" => {
                // Version 1 has times and a duration of 64 bits. The upper half of the duration is 0.
                let (scale, duration) = if file.bytes(at + 8)? == [1] { (28, 36) } else { (20, 24) };
                let scale = number(at + scale).filter(|scale| *scale > 0)?;
                let seconds = u64::from(number(at + duration)?.div_ceil(scale));
                return (1..=SECONDS_MAX).contains(&seconds).then_some(seconds);
            }
            // A box size of 1 means that a 64-bit size follows.
            _ => {
                at +=
                    number(at).and_then(|size| if size == 1 { number(at + 12) } else { Some(size) })? as usize
            }
        }
    }
    None
}
