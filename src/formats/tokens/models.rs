//! What models charge for text, images and files, by the providers' published formulas. `docs/tokens.md`
//! lists them with their sources.

use super::framing::Framing;
use super::images::Size;
use super::spec::Method;

/// Assumed if the size of an image is unknown.
const UNKNOWN_SIZE: Size = (1024, 1024);
/// A page shown as an image: A4 or letter at 144 dots per inch.
const PAGE_SIZE: Size = (1224, 1584);
/// The text of a full page, counted with the vocabulary of GPT-4o.
const PAGE_TEXT_TOKENS: u32 = 750;

/// The family whose prices apply to OpenAI models that are not known yet.
const NEWEST_GPT: &str = "gpt-6";

/// What one model charges.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Model {
    /// The model's tokens for every 100 tokens counted with the vocabulary.
    pub(super) text_percent: u32,
    pub(super) framing: Framing,
    image_cost: ImageCost,
    /// One page of a PDF: its text and its image.
    page_tokens: u32,
    pub(super) audio_tokens_per_second: u64,
    /// For Gemini, this includes both frames and audio.
    pub(super) video_tokens_per_second: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum ImageCost {
    /// OpenAI: scaled down to fit into 2048 x 2048, then until the short side is at most 768, and covered
    /// with tiles of 512 pixels.
    Tiles { base: u32, tile: u32 },
    /// OpenAI: patches of 32 pixels, within limits that depend on the requested detail.
    Patches { high: Limits, original: Limits, auto: Detail, percent: u32 },
    /// Anthropic: patches of 28 pixels.
    Claude(Limits),
    /// Google, up to Gemini 2.5: tiles, whose size follows from the shorter side, plus one tile for the whole
    /// image. A small image costs a single tile.
    Gemini2,
    /// Every image costs the same.
    Fixed(u32),
}

/// Larger images are scaled down to these limits.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Limits {
    patches: u32,
    side: u32,
}

/// How closely the model is asked to look at an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Detail {
    Low,
    High,
    Original,
    #[default]
    Auto,
}

const NO_LIMITS: Limits = Limits { patches: u32::MAX, side: u32::MAX };
/// With `detail: "low"`, a model sees an image of 512 x 512.
const LOW: Limits = Limits { patches: 256, side: 512 };
const HIGH: Limits = Limits { patches: 2_500, side: 2_048 };
const ORIGINAL: Limits = Limits { patches: 10_000, side: 6_000 };
const SMALL_MODEL: Limits = Limits { patches: 1_536, side: 2_048 };
const CLAUDE: Limits = Limits { patches: 1_568, side: 1_568 };
const CLAUDE_SINCE_4_7: Limits = Limits { patches: 4_784, side: 2_576 };

impl Model {
    /// The model that `method` counts for. `name` is the name of an OpenAI model. Any other name counts as
    /// GPT-4o.
    pub(super) fn of(method: Method, name: &str) -> Model {
        let name = if method == Method::NewestGpt { NEWEST_GPT } else { name };
        let framing = Framing::of(method, name);
        match method {
            Method::Tiktoken(_) | Method::Chars(_) | Method::NewestGpt => Model::openai(framing, name),
            Method::Claude(version) if version >= (4, 7) => Model::claude(framing, 150, CLAUDE_SINCE_4_7),
            Method::Claude(_) => Model::claude(framing, 115, CLAUDE),
            Method::Gemini((..=2, _)) => Model::gemini(framing, ImageCost::Gemini2, 258, 263 + 32),
            Method::Gemini(_) => Model::gemini(framing, ImageCost::Fixed(1_120), 560, 70 + 32),
        }
    }

    fn openai(framing: Framing, name: &str) -> Model {
        let image_cost = openai_image_cost(name);
        // Small models multiply the tokens of images, but not those of pages.
        let is_small = name.contains("-mini") || name.contains("-nano");
        let page_cost = if is_small { openai_image_cost("gpt-4o") } else { image_cost };
        Model {
            framing,
            text_percent: 100,
            image_cost,
            page_tokens: page_cost.tokens(PAGE_SIZE, Detail::High) + PAGE_TEXT_TOKENS,
            audio_tokens_per_second: 10,
            video_tokens_per_second: 70,
        }
    }

    fn claude(framing: Framing, text_percent: u32, limits: Limits) -> Model {
        Model {
            framing,
            text_percent,
            image_cost: ImageCost::Claude(limits),
            // Every Claude model charges a page like the older models charge an image.
            page_tokens: CLAUDE.patches + PAGE_TEXT_TOKENS * text_percent / 100,
            audio_tokens_per_second: 10,
            video_tokens_per_second: 70,
        }
    }

    fn gemini(
        framing: Framing,
        image_cost: ImageCost,
        page_tokens: u32,
        video_tokens_per_second: u64,
    ) -> Model {
        Model {
            framing,
            text_percent: 105,
            image_cost,
            page_tokens,
            audio_tokens_per_second: 32,
            video_tokens_per_second,
        }
    }

    /// Tokens of a PDF.
    pub(super) fn pdf(&self, pages: u64, is_citable: bool) -> u64 {
        // For citations, the text is split into numbered chunks, which about doubles it.
        let chunks = if is_citable { PAGE_TEXT_TOKENS * self.text_percent / 100 } else { 0 };
        let tokens = pages.saturating_mul(u64::from(self.page_tokens + chunks));
        match self.image_cost {
            // A single page is sometimes billed in tiles, as an image.
            ImageCost::Gemini2 => tokens.max(self.image(None, Detail::Auto).into()),
            _ => tokens,
        }
    }

    /// Tokens of an image.
    pub(super) fn image(&self, size: Option<Size>, detail: Detail) -> u32 {
        self.image_cost.tokens(size.unwrap_or(UNKNOWN_SIZE), detail)
    }
}

/// The image pricing of an OpenAI model, chosen by the prefix of its name. The first match wins.
fn openai_image_cost(name: &str) -> ImageCost {
    let is = |beginning: &str| name.starts_with(beginning);
    let small = |percent| ImageCost::Patches {
        high: SMALL_MODEL,
        original: SMALL_MODEL,
        auto: Detail::High,
        percent,
    };
    let large = |original, auto| ImageCost::Patches { high: HIGH, original, auto, percent: 100 };
    let is_patched = is("gpt-5") || is("gpt-4.1");
    if is("gpt-5-nano") {
        small(150)
    } else if is("gpt-5-mini") {
        small(120)
    } else if is_patched && name.contains("-nano") {
        small(246)
    } else if is_patched && name.contains("-mini") {
        small(162)
    } else if is("o4") {
        small(172)
    } else if is("gpt-5.2") || is("gpt-5.3") {
        small(100)
    } else if is("gpt-5.4") {
        large(ORIGINAL, Detail::High)
    } else if is("gpt-5.5") {
        large(ORIGINAL, Detail::Original)
    } else if is("gpt-5.") && !is("gpt-5.1") && !is("gpt-5.0") || is("gpt-6") {
        large(NO_LIMITS, Detail::Original)
    } else if is("gpt-5") {
        ImageCost::Tiles { base: 70, tile: 140 }
    } else if is("gpt-4o-mini") {
        ImageCost::Tiles { base: 2_833, tile: 5_667 }
    } else if is("o1") || is("o3") {
        ImageCost::Tiles { base: 75, tile: 150 }
    } else if is("computer-use") {
        ImageCost::Tiles { base: 65, tile: 129 }
    } else {
        ImageCost::Tiles { base: 85, tile: 170 }
    }
}

impl ImageCost {
    fn tokens(self, size: Size, detail: Detail) -> u32 {
        match self {
            ImageCost::Tiles { base, .. } if detail == Detail::Low => base,
            ImageCost::Tiles { base, tile } => base + tile * tiles(size),
            ImageCost::Patches { high, original, auto, percent } => {
                let limits = match if detail == Detail::Auto { auto } else { detail } {
                    Detail::Low => LOW,
                    Detail::High | Detail::Auto => high,
                    Detail::Original => original,
                };
                (u64::from(patches(size, 32, limits)) * u64::from(percent)).div_ceil(100) as u32
            }
            ImageCost::Claude(limits) => patches(size, 28, limits),
            ImageCost::Gemini2 if size.0.max(size.1) <= 384 => 258,
            ImageCost::Gemini2 => {
                let tile = (size.0.min(size.1) * 2 / 3).clamp(256, 768);
                258 * (1 + size.0.div_ceil(tile) * size.1.div_ceil(tile))
            }
            ImageCost::Fixed(tokens) => tokens,
        }
    }
}

fn tiles((width, height): Size) -> u32 {
    let short = f64::from(width.min(height));
    let long = f64::from(width.max(height));
    let scale = (2048.0 / long).min(768.0 / short).min(1.0);
    let along = |side: f64| (side * scale / 512.0).ceil().max(1.0) as u32;
    along(short) * along(long)
}

/// The number of patches that cover an image after it is scaled down to the limits.
fn patches((width, height): Size, pixels: u32, limits: Limits) -> u32 {
    let width = f64::from(width);
    let height = f64::from(height);
    let patch = f64::from(pixels);
    let cover = |scale: f64| {
        // Sides are whole pixels, so rounding removes the error of the division.
        let along = |side: f64| ((side * scale).round() / patch).ceil().max(1.0);
        along(width) * along(height)
    };
    let scale = (f64::from(limits.side) / width.max(height)).min(1.0);
    let all = cover(scale);
    let most = f64::from(limits.patches);
    if all <= most {
        return all as u32;
    }
    let shrunk = (patch * patch * most / (width * height)).sqrt();
    let whole = |side: f64| (side * shrunk / patch).floor().max(1.0) / (side * shrunk / patch);
    cover(shrunk * whole(width).min(whole(height))).min(most) as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn image(name: &str, size: Size, detail: Detail) -> u32 {
        let spec: crate::tokens::EstimatorSpec = name.parse().expect("a model");
        Model::of(spec.method(), &spec.model()).image(Some(size), detail)
    }

    #[test]
    fn images_cost_what_the_providers_examples_say() {
        for (name, size, expected) in [
            ("tiktoken:gpt-4o", (1024, 1024), 765),
            ("tiktoken:gpt-4o", (2048, 4096), 1_105),
            ("tiktoken:gpt-4o", (4032, 3024), 765),
            ("tiktoken:gpt-4o-mini", (1024, 1024), 25_501),
            ("tiktoken:gpt-5", (1024, 1024), 630),
            ("tiktoken:gpt-5.1", (1024, 1024), 630),
            ("tiktoken:o3", (1024, 1024), 675),
            ("tiktoken:gpt-5.2", (1024, 1024), 1_024),
            ("tiktoken:gpt-5.2", (1800, 2400), 1_452),
            ("tiktoken:gpt-5-mini", (1800, 2400), 1_743),
            ("tiktoken:gpt-4.1-mini", (1800, 2400), 2_353),
            ("tiktoken:gpt-5-nano", (1024, 1024), 1_536),
            ("tiktoken:gpt-4.1-nano", (1024, 1024), 2_520),
            ("tiktoken:o4-mini", (1024, 1024), 1_762),
            ("tiktoken:gpt-5.6", (4032, 3024), 11_970),
            ("tiktoken:gpt-6-astra", (4032, 3024), 11_970),
            ("anthropic:claude-sonnet-4-5", (960, 540), 700),
            ("anthropic:claude-opus-4-7", (2356, 1530), 4_675),
            ("gemini-2.5-pro", (384, 300), 258),
            ("gemini-2.5-pro", (960, 540), 258 * 7),
            ("gemini-2.5-pro", (1600, 900), 258 * 7),
            ("gemini-2.5-pro", (4032, 3024), 258 * 25),
            ("gemini-3-pro", (4032, 3024), 1_120),
        ] {
            assert_eq!(image(name, size, Detail::Auto), expected, "{name} {size:?}");
        }
        assert_eq!(image("tiktoken:gpt-4o", (4032, 3024), Detail::Low), 85);
        assert_eq!(image("tiktoken:gpt-5.6", (4032, 3024), Detail::Low), 16 * 12);
    }

    #[test]
    fn limits_hold_for_every_size() {
        for name in
            ["tiktoken:gpt-5.5", "tiktoken:gpt-5.4", "tiktoken:gpt-5.2", "claude-opus-4-7", "claude-opus-4-1"]
        {
            let most = match name {
                "tiktoken:gpt-5.5" => 10_000,
                "tiktoken:gpt-5.4" => 2_500,
                "tiktoken:gpt-5.2" => 1_536,
                "claude-opus-4-7" => 4_784,
                _ => 1_568,
            };
            for size in [(1, 1), (1, 65_536), (65_536, 65_536), (4032, 3024), (7, 9_000), (12_000, 5_000)] {
                let tokens = image(name, size, Detail::Auto);
                assert!((1..=most).contains(&tokens), "{name} {size:?} {tokens}");
            }
        }
    }
}
