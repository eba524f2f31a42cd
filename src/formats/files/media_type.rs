//! Decides the media type of a file. Requests, token counts and summary inputs all use [`Clues::media_type`],
//! so that a file which is sent as text also counts as text.

use std::borrow::Cow;

pub(crate) const CSV: &str = "text/csv";
pub(crate) const EXCEL: &str = "application/vnd.ms-excel";

/// File extensions with their media types. Where several have the same type, the first is Bedrock's name.
const TYPES: [(&str, &str); 38] = [
    ("png", "image/png"),
    ("jpeg", "image/jpeg"),
    ("jpg", "image/jpeg"),
    ("gif", "image/gif"),
    ("webp", "image/webp"),
    ("heic", "image/heic"),
    ("svg", "image/svg+xml"),
    ("pdf", "application/pdf"),
    ("txt", "text/plain"),
    ("md", "text/markdown"),
    ("csv", CSV),
    ("html", "text/html"),
    ("doc", "application/msword"),
    ("docx", "application/vnd.openxmlformats-officedocument.wordprocessingml.document"),
    ("xls", EXCEL),
    ("xlsx", "application/vnd.openxmlformats-officedocument.spreadsheetml.sheet"),
    ("pptx", "application/vnd.openxmlformats-officedocument.presentationml.presentation"),
    ("json", "application/json"),
    ("mp3", "audio/mpeg"),
    ("wav", "audio/wav"),
    ("flac", "audio/flac"),
    ("ogg", "audio/ogg"),
    ("aac", "audio/aac"),
    ("m4a", "audio/mp4"),
    ("opus", "audio/opus"),
    ("mp4", "video/mp4"),
    ("mov", "video/quicktime"),
    ("mkv", "video/x-matroska"),
    ("webm", "video/webm"),
    ("mpeg", "video/mpeg"),
    ("flv", "video/x-flv"),
    ("wmv", "video/x-ms-wmv"),
    ("three_gp", "video/3gpp"),
    ("zip", "application/zip"),
    ("gz", "application/gzip"),
    ("tar", "application/x-tar"),
    ("7z", "application/x-7z-compressed"),
    ("rar", "application/vnd.rar"),
];

/// Fields with the name of a file in a request, the best first.
pub(crate) const NAME_FIELDS: [&str; 5] = ["filename", "title", "name", "displayName", "display_name"];

/// What a message shows about the type of a file.
#[derive(Default)]
pub(crate) struct Clues<'c, 'a> {
    /// The content in base64, if the file is inline.
    pub(crate) base64: Option<&'c str>,
    /// The type in the file's `data:` URL, or else in a field of its part.
    pub(crate) declared: Option<Cow<'a, str>>,
    pub(crate) name: Option<&'c str>,
    pub(crate) link: Option<&'c str>,
}

impl<'a> Clues<'_, 'a> {
    /// The type that the content shows, or else the declared type, or else the type of the extension in the
    /// name or the link. Browsers on Windows declare no type for Markdown, for example.
    pub(crate) fn media_type(&self) -> Option<Cow<'a, str>> {
        let of_extension = || {
            let path = self.link.and_then(|link| link.split(['?', '#']).next());
            [self.name, path].into_iter().find_map(|path| type_of_extension(path?.rsplit_once('.')?.1))
        };
        self.shown_by_content()
            .map(Cow::Borrowed)
            .or_else(|| usual(self.declared.clone()?))
            .or_else(|| of_extension().map(Cow::Borrowed))
    }

    /// The type that the content shows. It overrules the declared type.
    pub(crate) fn shown_by_content(&self) -> Option<&'static str> {
        let base64 = self.base64?;
        let is_csv = self.declared.as_ref().is_some_and(|it| is_csv_typed_as_excel(it, self.name, base64));
        type_of_content(base64).or(is_csv.then_some(CSV))
    }
}

/// The media type that the first bytes of base64 content show.
pub(crate) fn type_of_content(base64: &str) -> Option<&'static str> {
    let starts = |prefix| base64.starts_with(prefix);
    Some(match () {
        () if starts("iVBORw0KGgo") => "image/png",
        () if starts("/9j/") || starts("_9j_") => "image/jpeg",
        () if starts("R0lGOD") => "image/gif",
        () if starts("UklGR") && base64.get(11..16) == Some("XRUJQ") => "image/webp",
        () if starts("JVBERi") => "application/pdf",
        () => return None,
    })
}

/// The media type for a file extension.
pub(crate) fn type_of_extension(extension: &str) -> Option<&'static str> {
    TYPES.iter().find(|(known, _)| known.eq_ignore_ascii_case(extension)).map(|(_, mime)| *mime)
}

/// The extension of a media type, by Bedrock's name.
pub(crate) fn extension_of_type(media_type: &str) -> Option<&'static str> {
    TYPES.iter().find(|(_, mime)| *mime == media_type).map(|(extension, _)| *extension)
}

pub(crate) fn is_text_type(media_type: &str) -> bool {
    media_type.starts_with("text/") || matches!(media_type, "application/json" | "application/xml")
}

/// Whether a file with the media type of an Excel workbook is really a CSV file. Windows gives CSV files that
/// type if Excel is installed.
fn is_csv_typed_as_excel(media_type: &str, name: Option<&str>, base64: &str) -> bool {
    let is_csv = |name: &str| name.rsplit_once('.').is_some_and(|(_, end)| end.eq_ignore_ascii_case("csv"));
    // The first bytes of `.xls` and `.xlsx`.
    let is_workbook = || ["0M8R4", "UEsDB"].iter().any(|start| base64.starts_with(start));
    media_type == EXCEL && name.is_none_or(is_csv) && !is_workbook()
}

/// The usual spelling of a media type. `None` if it does not name a type, as `image` and `image/*` do not.
fn usual(mime: Cow<'_, str>) -> Option<Cow<'_, str>> {
    let is_plain = mime.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/.+-_".contains(&byte));
    Some(match &*mime {
        "image/jpg" => Cow::Borrowed("image/jpeg"),
        "audio/mp3" => Cow::Borrowed("audio/mpeg"),
        "audio/x-wav" | "audio/wave" => Cow::Borrowed("audio/wav"),
        "application/x-zip-compressed" => Cow::Borrowed("application/zip"),
        "application/x-gzip" => Cow::Borrowed("application/gzip"),
        "application/octet-stream" => return None,
        other if other.contains(';') => return usual(Cow::Owned(other.split(';').next()?.to_owned())),
        other if is_plain && other.contains('/') => mime,
        _ => return None,
    })
}
