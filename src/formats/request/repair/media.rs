//! Keeps the images and files of a request within what the provider accepts.
//!
//! A file that the provider would reject is replaced with a text that names it. If there are too many files,
//! the oldest are replaced. A writer can then attach all that remain. The window has already limited their
//! total size.

use std::borrow::Cow;
use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::super::arrange::Arranged;
use super::super::block::{Block, MessagePart, Output};
use super::super::charset::Decoded;
use super::super::media::{Body, Kind, Media, Undecodable};
use super::super::note::{Change, Notes};
use super::super::read::{Message, Speaker};
use crate::Format;
use crate::files::media_type::EXCEL;
use crate::files::{MEDIA_TYPE, replaced};
use crate::json::fields::literal;
use crate::json::{Token, get_field, string, tokens};
use crate::providers::FEW_IMAGES;
use crate::stored::kind;
use crate::tokens::image_size;

/// The longest side of an image that Claude accepts, in pixels.
const SIDE_MAX: u32 = 8_000;
/// If any image has a side of more pixels than this, Claude accepts only [`FEW_IMAGES`] in the request.
const SIDE_OF_MANY_MAX: u32 = 2_000;

/// An image or a file in the request.
struct Attached {
    /// Position of its message.
    at: usize,
    kind: Kind,
    is_large: bool,
    is_displaced: bool,
}

/// Returns the seq of the newest message whose media displaced older media, or 0.
pub(super) fn fit<'a>(
    arranged: &mut Arranged<'a>,
    messages: &[Message<'a>],
    format: Format,
    cut_to: Option<f64>,
    notes: &mut Notes<'a>,
) -> u64 {
    let limits = &format.provider().media;
    let mut attached = Vec::new();
    each_media(arranged, |at, speaker, piece| {
        let seq = messages[at].seq;
        let decoded = transcode(piece, seq, notes);
        let Block::Media(media) = &mut piece.block else { return true };
        // Without a limit on documents, nothing can displace a text file. Its section stays reusable, so that
        // the file is decoded only once.
        if !media.is_text() || limits.documents < usize::MAX {
            notes.dependencies.add_limited(seq);
        }
        let kind = media.kind;
        let bytes = media.bytes();
        let side = match &media.body {
            Body::Base64(data)
                if matches!(format, Format::Anthropic | Format::Bedrock) && kind == Kind::Image =>
            {
                image_size(data).map_or(0, |(width, height)| width.max(height))
            }
            _ => 0,
        };
        let fits = match kind {
            Kind::Image => bytes <= limits.image_bytes && side <= SIDE_MAX,
            Kind::Document => bytes <= limits.document_bytes,
            Kind::Audio | Kind::Video => true,
        };
        if !(is_accepted(media, piece.is_native, speaker, format) && fits) {
            match decoded.map(|file| media.named(&literal(&file.text))).or_else(|| media.text()) {
                Some(text) => *piece = MessagePart::made(Block::Text(Cow::Owned(text))),
                None => replace(piece, seq, Change::UnsupportedMedia, notes),
            }
            return true;
        }
        attached.push(Attached { at, kind, is_large: side > SIDE_OF_MANY_MAX, is_displaced: false });
        correct_type(piece, speaker, format, seq, notes) || decoded.is_some_and(|file| !file.is_utf8)
    });
    if attached.is_empty() {
        return 0;
    }
    let share = cut_to.unwrap_or(1.0);
    let displaced_by = displace(&mut attached, Kind::Image, limits.images, share).max(displace(
        &mut attached,
        Kind::Document,
        limits.documents,
        share,
    ));
    let mut attached = attached.iter();
    let mut names = Names::default();
    each_media(arranged, |at, _, piece| {
        if attached.next().is_some_and(|media| media.is_displaced) {
            replace(piece, messages[at].seq, Change::DisplacedMedia, notes);
            return true;
        }
        format == Format::Bedrock && names.give(piece, messages[at].seq, notes)
    });
    displaced_by.map_or(0, |at| messages[at].seq)
}

/// Visits all media, also those within results. `visit` returns whether it has changed the part.
fn each_media<'a>(
    arranged: &mut Arranged<'a>,
    mut visit: impl FnMut(usize, Speaker, &mut MessagePart<'a>) -> bool,
) {
    let is_media = |piece: &MessagePart<'_>| matches!(piece.block, Block::Media(_));
    for turn in arranged.system.iter_mut().chain(&mut arranged.turns) {
        let speaker = turn.speaker;
        for (at, piece) in turn.parts() {
            if is_media(piece) {
                visit(at, speaker, piece);
            } else if let Block::ToolResult(result) = &mut piece.block
                && let Output::Pieces(pieces) = &mut result.output
            {
                for inner in pieces.iter_mut().filter(|inner| is_media(inner)) {
                    // The parts of a result that is translated are translated too.
                    inner.is_native &= piece.is_native || piece.raw.is_empty();
                    result.is_edited |= visit(at, Speaker::Tool, inner);
                }
            }
        }
    }
}

/// Converts a file of text to UTF-8, which is all that providers read, and returns it. `None` for other
/// media, and if a placeholder has replaced the file.
fn transcode<'a>(piece: &mut MessagePart<'a>, seq: u64, notes: &mut Notes<'a>) -> Option<Decoded> {
    let Block::Media(media) = &mut piece.block else { return None };
    let file = match media.decoded()? {
        Ok(file) => file,
        Err(Undecodable) => {
            replace(piece, seq, Change::UndecodableText, notes);
            return None;
        }
    };
    if let Body::Base64(data) = &mut media.body
        && !file.is_utf8
    {
        let in_utf8 = STANDARD.encode(&file.text);
        if piece.is_native {
            piece.raw = with_content(&piece.raw, data, &in_utf8, media.charset.as_deref()).into();
        }
        *data = in_utf8.into();
        media.charset = None;
    }
    if let Some(encoding) = file.guess {
        notes.about(seq, Change::GuessedEncoding, encoding);
    }
    Some(file)
}

/// The JSON of a part with the base64 `in_utf8` in place of the `stored` one, and with UTF-8 in place of its
/// declared `charset`.
fn with_content(part: &str, stored: &str, in_utf8: &str, charset: Option<&str>) -> String {
    let relabelled = |media_type: &str| match (media_type.split_once(';'), charset) {
        (Some((name, parameters)), Some(charset)) => {
            format!("{name};{}", parameters.replacen(charset, "utf-8", 1))
        }
        _ => media_type.to_owned(),
    };
    let edits = tokens(part).filter_map(|(name, token)| {
        let Token::String(at) = token else { return None };
        let text = string(&part[at.clone()])?;
        let edited = match text.strip_suffix(stored) {
            Some(head) if head.is_empty() || head.ends_with(";base64,") => relabelled(head) + in_utf8,
            _ if MEDIA_TYPE.contains(&name) => relabelled(&text),
            _ => return None,
        };
        Some((at, literal(&edited)))
    });
    replaced(part, edits).into_owned()
}

/// Whether the provider accepts such media from this speaker.
fn is_accepted(media: &mut Media<'_>, is_native: bool, speaker: Speaker, format: Format) -> bool {
    let may_have_media = match speaker {
        Speaker::User => true,
        Speaker::Tool => format != Format::Bedrock || media.kind != Kind::Audio,
        Speaker::Assistant => format.is_googles() || format == Format::AiSdk,
        Speaker::System => format == Format::OpenaiResponses,
    };
    may_have_media
        && !media.is_rejected_by(format)
        && (is_native || media.normalise() && media.translates_to(format))
}

/// Corrects the media type of a native part, if the provider checks it against the content. Returns whether
/// the part has changed. A part whose field cannot simply be set is translated instead, which requires valid
/// base64.
fn correct_type<'a>(
    piece: &mut MessagePart<'a>,
    speaker: Speaker,
    format: Format,
    seq: u64,
    notes: &mut Notes<'a>,
) -> bool {
    let Block::Media(media) = &mut piece.block else { return false };
    let mime = media.mime.clone();
    let extension = media.extension().unwrap_or_default();
    let is_wrong = piece.is_native && media.is_mislabelled && media.kind == Kind::Image;
    let is_image_part = || kind(&piece.raw) == "image" || get_field(&piece.raw, "image").is_some();
    match format {
        // The AI SDK accepts the assistant's images only as files.
        Format::AiSdk
            if speaker == Speaker::Assistant && piece.is_native && !piece.raw.contains("\"file\"") =>
        {
            piece.is_native = !media.normalise();
            return false;
        }
        Format::Anthropic | Format::Bedrock if is_wrong && !is_image_part() => {
            piece.is_native = !media.normalise()
        }
        Format::Anthropic if is_wrong => piece.set(&["source", "media_type"], Some(&literal(&mime))),
        Format::Bedrock if is_wrong => piece.set(&["image", "format"], Some(&literal(extension))),
        // OpenAI only checks that the declared type is an image type.
        Format::OpenaiChat | Format::OpenaiResponses if is_wrong && !piece.raw.contains("\"data:image") => {
            piece.is_native = !media.normalise();
        }
        // Gemini tolerates a wrong type, but not `application/octet-stream`. Use the type that the content or
        // the file name indicates.
        Format::Gemini
            if piece.is_native && media.bytes() > 0 && piece.raw.contains("application/octet-stream") =>
        {
            piece.is_native = !media.normalise();
        }
        Format::Gemini if piece.is_native && media.is_mislabelled && piece.raw.contains(EXCEL) => {
            piece.raw = piece.raw.replacen(EXCEL, &mime, 1).into();
        }
        Format::GeminiInteractions if piece.is_native && media.is_mislabelled => {
            piece.set(&["mime_type"], Some(&literal(&mime)));
        }
        _ => return false,
    }
    notes.about(seq, Change::MediaType, mime);
    true
}

fn replace<'a>(piece: &mut MessagePart<'a>, seq: u64, change: Change, notes: &mut Notes<'a>) {
    let Block::Media(media) = &piece.block else { return };
    let placeholder = media.described();
    *piece = MessagePart::text(&placeholder);
    notes.about(seq, change, placeholder);
}

/// Marks the media of one kind that exceed `limit` as displaced. Returns the position of the newest message
/// that displaced any.
///
/// This replays the messages in the order of their arrival. Whenever they exceed the limit, the oldest media
/// are displaced until only `share` of it is used. So media are displaced in batches, and stay displaced as
/// the window grows.
fn displace(attached: &mut [Attached], kind: Kind, limit: usize, share: f64) -> Option<usize> {
    let mut all: Vec<&mut Attached> = attached.iter_mut().filter(|media| media.kind == kind).collect();
    all.sort_by_key(|media| media.at);
    let mut oldest = 0;
    let mut large = 0;
    let mut displaced_by = None;
    let most = |large: usize| if large > 0 { FEW_IMAGES } else { limit } as f64;
    for end in 1..=all.len() {
        let at = all[end - 1].at;
        large += usize::from(all[end - 1].is_large);
        if (end - oldest) as f64 <= most(large) {
            continue;
        }
        // Media of the newest message are displaced only down to the limit itself.
        while (end - oldest) as f64 > most(large) * if all[oldest].at == at { 1.0 } else { share } {
            all[oldest].is_displaced = true;
            large -= usize::from(all[oldest].is_large);
            oldest += 1;
            displaced_by = Some(at);
        }
    }
    displaced_by
}

/// Assigns unique document names for Bedrock, which rejects a request with duplicate names.
#[derive(Default)]
struct Names {
    /// How often each name was requested, in lower case.
    given: BTreeMap<String, u32>,
}

impl Names {
    /// Gives a document a name that Bedrock accepts. Returns whether the name has changed.
    fn give<'a>(&mut self, piece: &mut MessagePart<'a>, seq: u64, notes: &mut Notes<'a>) -> bool {
        let Block::Media(media) = &mut piece.block else { return false };
        if media.kind != Kind::Document {
            return false;
        }
        // Bedrock allows single spaces and at most 200 characters. Leave room for a numeric suffix.
        let fits = |char: char| char.is_ascii_alphanumeric() || "-_()[]".contains(char);
        let sent = media.name.as_deref().unwrap_or_default();
        let words: String = sent.chars().take(180).map(|char| if fits(char) { char } else { ' ' }).collect();
        let mut name = words.split_whitespace().collect::<Vec<_>>().join(" ");
        if name.is_empty() {
            name.push_str("document");
        }
        while let count @ 2.. =
            *self.given.entry(name.to_lowercase()).and_modify(|count| *count += 1).or_insert(1)
        {
            name = format!("{name}-{count}");
        }
        if name == sent {
            return false;
        }
        let json = literal(&name);
        if let Some(sent) = media.name.replace(Cow::Owned(name)) {
            notes.about(seq, Change::Name, sent);
        }
        piece.set(&["document", "name"], Some(&json));
        true
    }
}
