//! The files that the Interactions API reads, according to the types of Google's SDKs.

use crate::request::media::{Kind, Media};

/// Its images besides the common ones.
const MORE_IMAGES: [&str; 4] = ["image/heic", "image/heif", "image/bmp", "image/tiff"];
/// How the media types of its documents begin, other than those of text.
const DOCUMENTS: [&str; 6] = [
    "application/pdf",
    "application/msword",
    "application/vnd.ms-excel",
    "application/vnd.ms-powerpoint",
    "application/vnd.oasis.opendocument.",
    "application/vnd.openxmlformats-officedocument.",
];

/// Whether the API rejects this file's media type. A linked file needs none, because the API detects it.
pub(crate) fn rejects(media: &Media<'_>) -> bool {
    match media.kind {
        _ if media.mime.is_empty() => media.bytes() > 0,
        Kind::Image => !media.is_common_image() && !MORE_IMAGES.contains(&&*media.mime),
        Kind::Document => !media.is_text() && !DOCUMENTS.iter().any(|start| media.mime.starts_with(start)),
        Kind::Audio | Kind::Video => false,
    }
}
