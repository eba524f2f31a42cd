//! The sources of a response, and the passages that cite them.
//!
//! A passage is a range of Unicode code points in the response's text, with all text parts joined. Quotations
//! from a source are left out: they are large, and may come from a tool's result.

use std::collections::BTreeSet;

use serde::Serialize;

use super::draft::{field, index, kind};
use super::report::{NAME_BYTES_MAX, shortened};
use crate::json::fields::content;
use crate::json::{integer, items};
use crate::stored::step::MODEL_OUTPUT;

/// Sources and passages beyond this much JSON are left out.
const BYTES_MAX: usize = 44 << 10;
/// The most JSON that a passage takes.
const PASSAGE_BYTES: usize = 40;
/// A longer URL is left out, since a truncated URL is useless.
const URL_BYTES_MAX: usize = 2 << 10;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize)]
pub(crate) struct Passage {
    pub(crate) start: u32,
    pub(crate) end: u32,
}

impl Passage {
    fn after(self, offset: u32) -> Passage {
        Passage { start: self.start.saturating_add(offset), end: self.end.saturating_add(offset) }
    }
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct Source {
    #[serde(skip_serializing_if = "Option::is_none")]
    url: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    title: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    file_id: Option<String>,
}

impl Source {
    /// Reads a URL, or a citation or search result of any provider. `None` if it names nothing.
    pub(crate) fn read(json: &str) -> Option<Source> {
        let first = |paths: &[&[&str]]| paths.iter().find_map(|path| field(json, path));
        let url = first(&[&["url"], &["uri"], &["location", "web", "url"]]).unwrap_or(json);
        let name = |paths| shortened(first(paths)?, NAME_BYTES_MAX);
        let source = Source {
            url: Some(url)
                .filter(|url| url.len() <= URL_BYTES_MAX)
                .and_then(|url| shortened(url, URL_BYTES_MAX)),
            title: name(&[&["title"], &["document_title"], &["filename"], &["file_name"]]),
            file_id: name(&[&["file_id"]]),
        };
        (source.url.is_some() || source.title.is_some() || source.file_id.is_some()).then_some(source)
    }

    fn is_same(&self, other: &Source) -> bool {
        self.url.is_some() && self.url == other.url || self == other
    }
}

#[derive(Clone, Debug, Serialize)]
struct Entry {
    #[serde(flatten)]
    source: Source,
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    citations: BTreeSet<Passage>,
}

#[derive(Clone, Default, Debug, Serialize)]
#[serde(transparent)]
pub(crate) struct Sources {
    entries: Vec<Entry>,
    /// The approximate size of the JSON so far. Duplicates count too, which bounds the time spent on finding
    /// them.
    #[serde(skip)]
    bytes: usize,
    /// The code points of the text so far.
    #[serde(skip)]
    text_len: u32,
}

impl Sources {
    pub(super) fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Adds a source even if it is known, for a text that refers to sources by their position.
    pub(crate) fn list(&mut self, source: Source) {
        if self.bytes < BYTES_MAX {
            self.bytes += serde_json::to_string(&source).map_or(0, |json| json.len()) + PASSAGE_BYTES;
            self.entries.push(Entry { source, citations: BTreeSet::new() });
        }
    }

    /// Adds a source unless it is known, and the passage that cites it.
    pub(crate) fn cite(&mut self, source: &Source, passage: Option<Passage>) {
        if self.bytes >= BYTES_MAX {
            return;
        }
        let at = self.entries.iter().position(|entry| entry.source.is_same(source)).unwrap_or_else(|| {
            self.list(source.clone());
            self.entries.len() - 1
        });
        self.bytes += PASSAGE_BYTES;
        self.entries[at].citations.extend(passage);
    }

    /// Adds the sources of the next response.
    pub(super) fn append(&mut self, next: &Sources) {
        if self.is_empty() && self.text_len == 0 {
            return self.clone_from(next);
        }
        for Entry { source, citations } in &next.entries {
            self.cite(source, None);
            citations.iter().for_each(|passage| self.cite(source, Some(passage.after(self.text_len))));
        }
        self.text_len = self.text_len.saturating_add(next.text_len);
    }

    /// Adds the sources that the response's next message cites in its annotations and parts.
    pub(super) fn add_message(&mut self, message: &str) {
        self.add_annotations(message);
        let parts = field(message, &["content"]).or_else(|| field(message, &["parts"])).unwrap_or_default();
        self.pass_text(parts);
        let is_step = kind(message) == MODEL_OUTPUT;
        for part in items(parts).filter(|part| field(part, &["thought"]) != Some("true")) {
            match &*kind(part) {
                "source-url" | "source-document" => {
                    Source::read(part).iter().for_each(|it| self.cite(it, None))
                }
                "text" if is_step => self.add_text_of_step(part),
                "" | "text" | "output_text" => {
                    self.add_text(field(part, &["citationsContent"]).unwrap_or(part))
                }
                _ => {}
            }
        }
    }

    /// Adds a text part. In Anthropic's and Bedrock's formats, a citation covers the whole part.
    fn add_text(&mut self, part: &str) {
        self.add_annotations(part);
        let start = self.text_len;
        let pieces = items(field(part, &["content"]).unwrap_or_default()).chain([part]);
        pieces.filter_map(|piece| field(piece, &["text"])).for_each(|text| self.pass_text(text));
        let passage = Passage { start, end: self.text_len };
        for source in items(field(part, &["citations"]).unwrap_or_default()).filter_map(Source::read) {
            self.cite(&source, Some(passage));
        }
    }

    /// Adds a text of Gemini's Interactions API, whose annotations count bytes.
    fn add_text_of_step(&mut self, part: &str) {
        let json = field(part, &["text"]).unwrap_or_default();
        let text = content(json).unwrap_or_default();
        for annotation in items(field(part, &["annotations"]).unwrap_or_default()) {
            let Some(source) = Source::read(annotation).filter(|_| self.bytes < BYTES_MAX) else { continue };
            let code_points =
                |name| text[..text.floor_char_boundary(index(annotation, name))].chars().count() as u32;
            let passage = Passage { start: code_points("start_index"), end: code_points("end_index") };
            self.cite(&source, (passage.end > 0).then(|| passage.after(self.text_len)));
        }
        self.pass_text(json);
    }

    /// Adds OpenAI's annotations, whose offsets count from the beginning of the annotated text.
    fn add_annotations(&mut self, text: &str) {
        for annotation in items(field(text, &["annotations"]).unwrap_or_default()) {
            let annotation = field(annotation, &["url_citation"]).unwrap_or(annotation);
            let Some(source) = Source::read(annotation) else { continue };
            let offset =
                |name| field(annotation, &[name]).or_else(|| field(annotation, &["index"])).and_then(integer);
            // OpenRouter sends zeros if it does not know the range.
            let range = offset("start_index").zip(offset("end_index")).filter(|(_, end)| *end > 0);
            self.cite(&source, range.map(|(start, end)| Passage { start, end }.after(self.text_len)));
        }
    }

    fn pass_text(&mut self, json: &str) {
        let len = content(json).map_or(0, |text| text.chars().count());
        self.text_len = self.text_len.saturating_add(len as u32);
    }
}
