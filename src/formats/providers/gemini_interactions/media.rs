//! The files that the Interactions API reads, according to the types of Google's SDKs and to recorded calls.

use crate::request::media::{Kind, Media};

/// How the media types of its documents begin.
const DOCUMENTS: [&str; 7] = [
    "text/csv",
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
        Kind::Image => !media.is_image_for_gemini(),
        // Vertex AI rejects other files of text. They are sent as text instead, which a link cannot be.
        Kind::Document if media.is_text() && media.bytes() == 0 => false,
        Kind::Document => !DOCUMENTS.iter().any(|start| media.mime.starts_with(start)),
        Kind::Audio | Kind::Video => false,
    }
}
