//! Removes the markup that products render, and that would otherwise reach pages and models as text.

use std::borrow::Cow;

use super::json::Json;

/// The blocks that ChatGPT shows as a card or as a draft.
const BLOCKS: [&str; 2] = [":::contextList", ":::writing"];
/// Begins a request for an image from the web. It ends with `】`.
pub(super) const IMAGE_FETCH: &str = r#"【{"image_fetch""#;

/// Removes the markers that ChatGPT and LibreChat show as citations. They are made of private-use characters:
/// U+E200 and U+E201 enclose one, U+E202 begins each of its arguments, and others enclose the cited text.
pub(super) fn without_markers(text: &str) -> String {
    let mut kept = String::with_capacity(text.len());
    let mut rest = text;
    while let Some((at, mark)) = rest.char_indices().find(|(_, it)| ('\u{e200}'..='\u{e206}').contains(it)) {
        kept += &rest[..at];
        rest = &rest[at + mark.len_utf8()..];
        if mark == '\u{e200}' {
            let end = rest.find(['\u{e201}', '\n']).unwrap_or(rest.len());
            // An entity is shown as its name: `entity`, U+E202, `["city","Rome"]`.
            let entity = rest[..end].strip_prefix("entity\u{e202}");
            kept.extend(entity.and_then(|list| Json(list).items().nth(1)?.text()));
            rest = &rest[end..];
        } else if mark == '\u{e202}' && rest.starts_with("turn") {
            rest = rest.trim_start_matches(|it: char| it.is_ascii_alphanumeric());
        }
    }
    kept + rest
}

/// Removes the lines that open and close ChatGPT's blocks, and its requests for images. Code stays as it is.
pub(in crate::cli::conversations::import) fn without_directives(text: &str) -> Cow<'_, str> {
    if !BLOCKS.iter().chain([&IMAGE_FETCH]).any(|directive| text.contains(directive)) {
        return Cow::Borrowed(text);
    }
    let mut kept = String::with_capacity(text.len());
    let mut is_in_code = false;
    let mut is_in_block = false;
    for line in text.split_inclusive('\n') {
        is_in_code ^= line.trim_start().starts_with("```");
        if is_in_code {
            kept += line;
        } else if BLOCKS.iter().any(|block| line.starts_with(block)) {
            is_in_block = true;
            let subject = line.split_once(r#"subject=""#).and_then(|(_, rest)| rest.split_once('"'));
            kept.extend(subject.map(|(subject, _)| format!("**{subject}**\n\n")));
        } else if is_in_block && line.trim_end() == ":::" {
            is_in_block = false;
        } else {
            let mut pieces = line.split(IMAGE_FETCH);
            kept.extend(pieces.next());
            kept.extend(pieces.map(|piece| piece.split_once('】').map_or(piece, |(_, rest)| rest)));
        }
    }
    Cow::Owned(kept)
}
