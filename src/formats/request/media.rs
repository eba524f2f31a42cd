//! Images and files in the neutral form, and which of them each provider accepts.

use std::borrow::Cow;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::charset::{Decoded, decode};
use crate::Format;
use crate::files::base64::Base64;
use crate::files::media_type::{extension_of_type, is_text_type};
use crate::json::fields::{inner, literal};
use crate::providers::gemini_interactions;

/// The images that Gemini reads besides the common ones.
const IMAGES_OF_GEMINI: [&str; 5] = ["image/avif", "image/bmp", "image/heic", "image/heif", "image/tiff"];
/// What Gemini reads besides text, audio, video and images, according to Google's guides.
const MORE_OF_GEMINI: [&str; 7] = [
    "application/pdf",
    "application/json",
    "application/rtf",
    "application/x-javascript",
    "application/x-typescript",
    "application/x-python",
    "application/x-python-code",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Kind {
    Image,
    Document,
    Audio,
    Video,
}

/// An image, file, recording or video.
#[derive(Clone, Debug)]
pub(crate) struct Media<'a> {
    pub(crate) kind: Kind,
    /// The media type, such as `image/png`. Empty if unknown.
    pub(crate) mime: Cow<'a, str>,
    /// The declared encoding of a file of text.
    pub(crate) charset: Option<String>,
    /// Whether the part declared a media type that its content contradicts.
    pub(crate) is_mislabelled: bool,
    pub(crate) name: Option<Cow<'a, str>>,
    /// OpenAI's resolution for an image, as a JSON string.
    pub(crate) detail: Option<&'a str>,
    pub(crate) body: Body<'a>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Body<'a> {
    /// Base64 as it was sent, in any alphabet. See [`Media::normalise`].
    Base64(Cow<'a, str>),
    Url(Cow<'a, str>),
    /// Plain text, as a JSON string.
    Text(&'a str),
    /// The content is in the provider's own store.
    Stored,
}

/// The error for a file that has a text media type, but is not text in any encoding.
pub(crate) struct Undecodable;

impl Media<'_> {
    /// Names the media, for example `[file: report.pdf]`.
    pub(crate) fn described(&self) -> String {
        let kind = match self.kind {
            Kind::Image => "image",
            Kind::Document => "file",
            Kind::Audio => "recording",
            Kind::Video => "video",
        };
        match (&self.name, &self.body) {
            (_, Body::Url(url)) => format!("[{kind}: {url}]"),
            (Some(name), _) => format!("[{kind}: {name}]"),
            _ => format!("[{kind}]"),
        }
    }

    /// Whether it is a file of text, such as CSV, by its media type.
    pub(crate) fn is_text(&self) -> bool {
        is_text_type(&self.mime)
    }

    /// The content of a file of text, as a JSON string.
    pub(crate) fn content(&self) -> Option<Cow<'_, str>> {
        match &self.body {
            Body::Text(text) => Some(Cow::Borrowed(*text)),
            _ => Some(Cow::Owned(literal(&self.decoded()?.ok()?.text))),
        }
    }

    /// Decodes a file of text. `None` for other media.
    pub(crate) fn decoded(&self) -> Option<Result<Decoded, Undecodable>> {
        let Body::Base64(data) = &self.body else { return None };
        // Try the standard alphabet first, which decodes several times faster.
        let usual = self.is_text().then(|| STANDARD.decode(&**data))?;
        let bytes = usual.ok().or_else(|| Some(Base64::of(data)?.decoded()))?;
        Some(decode(bytes, self.charset.as_deref()).ok_or(Undecodable))
    }

    /// The name and content of a file of text, as a JSON string.
    pub(crate) fn text(&self) -> Option<String> {
        Some(self.named(&self.content()?))
    }

    /// Puts the name of the file before its `content`. Both are JSON strings.
    pub(crate) fn named(&self, content: &str) -> String {
        format!("\"{}\\n{}\"", inner(&literal(&self.described())), inner(content))
    }

    /// Brings base64 into the standard alphabet, without line breaks: Google's Python SDK uses the alphabet
    /// for URLs. Returns false if the content is not base64. Otherwise it needs no escapes in JSON.
    pub(crate) fn normalise(&mut self) -> bool {
        let Body::Base64(data) = &mut self.body else { return true };
        // Without an early exit, the compiler checks many bytes per instruction.
        let is_digit =
            |byte: u8| byte.is_ascii_alphanumeric() | (byte == b'+') | (byte == b'/') | (byte == b'=');
        let is_standard = |data: &str| data.bytes().fold(true, |is, byte| is & is_digit(byte));
        if is_standard(data) {
            return true;
        }
        *data = Cow::Owned(data.replace(['\r', '\n'], "").replace('-', "+").replace('_', "/"));
        is_standard(data)
    }

    /// The length of its content in the request.
    pub(crate) fn bytes(&self) -> usize {
        if let Body::Base64(data) = &self.body { data.len() } else { 0 }
    }

    /// Its usual file extension, which is also Bedrock's name for the format.
    pub(crate) fn extension(&self) -> Option<&'static str> {
        extension_of_type(&self.mime)
    }

    /// Whether it is an image of a type that every provider reads.
    pub(crate) fn is_common_image(&self) -> bool {
        matches!(self.extension(), Some("png" | "jpeg" | "gif" | "webp"))
    }

    pub(crate) fn is_image_for_gemini(&self) -> bool {
        self.is_common_image() || IMAGES_OF_GEMINI.contains(&&*self.mime)
    }

    /// Whether the provider rejects its media type, even in a part of the provider's own shape.
    pub(crate) fn is_rejected_by(&self, format: Format) -> bool {
        let is_inline = self.bytes() > 0;
        let extension = self.extension().unwrap_or_default();
        match (format, self.kind) {
            _ if matches!(self.body, Body::Text(_) | Body::Stored) => false,
            // Reject nothing for the AI SDK, which may call any provider.
            (Format::AiSdk, _) => false,
            (Format::GeminiInteractions, _) => gemini_interactions::media::rejects(self),
            (Format::Gemini, _) if self.mime.is_empty() => is_inline,
            (Format::Gemini, Kind::Audio | Kind::Video) => false,
            (Format::Gemini, _) => {
                !(self.is_image_for_gemini()
                    || self.mime.starts_with("text/")
                    || MORE_OF_GEMINI.contains(&&*self.mime))
            }
            (_, Kind::Image) => is_inline && !self.mime.is_empty() && !self.is_common_image(),
            (Format::Anthropic, Kind::Document) if is_inline => extension != "pdf",
            _ => matches!(extension, "zip" | "gz" | "tar" | "7z" | "rar"),
        }
    }

    /// Whether media from another format can be translated to `format`. The caller also checks
    /// [`Self::is_rejected_by`].
    pub(crate) fn translates_to(&self, format: Format) -> bool {
        let is_inline = match &self.body {
            Body::Base64(_) if !self.mime.is_empty() => true,
            Body::Url(url) if can_open(format, url) => false,
            Body::Text(_) => return format == Format::Anthropic,
            _ => return false,
        };
        // Assume that a link of unknown type has the usual type for its kind.
        let is = |is_usual: bool| is_usual || self.mime.is_empty();
        let extension = self.extension().unwrap_or_default();
        match (format, self.kind) {
            (Format::Gemini | Format::AiSdk, _) => true,
            (Format::GeminiInteractions, _) => !(is_inline && self.is_text()),
            (Format::Bedrock, Kind::Image) => self.is_common_image(),
            (Format::Bedrock, Kind::Document) => !matches!(extension, "" | "pptx" | "json"),
            (Format::Bedrock, Kind::Audio | Kind::Video) => !extension.is_empty(),
            (_, Kind::Image) => is(self.is_common_image()),
            (Format::Anthropic, Kind::Document) => is(extension == "pdf"),
            (Format::OpenaiResponses, Kind::Document) => {
                !is_inline || !self.is_text() && !extension.is_empty()
            }
            (Format::OpenaiChat, Kind::Document) => is_inline && extension == "pdf",
            (Format::OpenaiChat, Kind::Audio) => is_inline && matches!(extension, "wav" | "mp3"),
            _ => false,
        }
    }
}

/// Whether the provider can download from this link.
fn can_open(format: Format, url: &str) -> bool {
    let is_googles = url.starts_with("gs:") || url.starts_with("https://generativelanguage.googleapis.com/");
    match format {
        Format::Bedrock => url.starts_with("s3:"),
        _ if is_googles => format.is_googles(),
        _ => url.starts_with("http:") || url.starts_with("https:"),
    }
}
