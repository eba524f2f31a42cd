//! What each family of models requires of a request.
//!
//! A format says how a request is spelled, but many models share a format, and it is the model that rejects a
//! history. [`FAMILIES`] has all that is known about them. `docs/api/requests.md` lists them for users.

mod names;
mod template;

use fastpaca_conversation::ReasoningRule;

use self::names::{has_size, is_r1, version_after};
pub use self::template::{OldReasoning, Template, ThinkTags};
use crate::json::fields::is_spelling;
use crate::json::{fields_of, string};

/// Maximum number of bytes in the name of a model.
pub const NAME_BYTES_MAX: usize = 512;
/// Fields in which responses and frameworks name a model, in any spelling.
const NAME_FIELDS: [&str; 4] = ["model", "model_name", "model_version", "model_id"];
/// Fields in which frameworks name the API that they have called.
const PROVIDER_FIELDS: [&str; 2] = ["model_provider", "provider_name"];
/// Prefixes of the names of APIs that sign reasoning as Claude does.
const SIGNING_PROVIDERS: [&str; 2] = ["anthropic", "bedrock"];
/// How many levels of a reply's metadata are searched for the name of its model or API.
const DEPTH_MAX: usize = 5;
/// The vendors in the IDs of models on Bedrock, such as `us.meta.llama4`.
const BEDROCK_VENDORS: [&str; 4] = ["amazon", "anthropic", "deepseek", "meta"];
/// Words in the names of models that share a name with a family, but not its rules.
const UNRELATED: [&str; 2] = ["distill", "distilled"];

/// Which order of roles a model needs, from the most lenient to the strictest.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub enum Roles {
    #[default]
    Any,
    /// Summaries, markers and cuts must cause neither a second system message nor equal roles in a row. What
    /// the application has written stays as it is.
    Joined,
    /// Only the first message may be a system message.
    OneSystem,
    /// Only the first message may be a system message, and user and assistant alternate after it.
    Alternating,
}

impl Roles {
    /// The value of `roles` in a window. `None` if any order is fine.
    pub fn name(self) -> Option<&'static str> {
        match self {
            Roles::Any => None,
            Roles::Joined => Some("joined"),
            Roles::OneSystem => Some("one_system"),
            Roles::Alternating => Some("alternating"),
        }
    }
}

/// Which stored reasoning a model accepts.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Reasoning {
    /// All reasoning that the format can carry.
    Any,
    /// All reasoning that the format can carry, except that other families' reasoning is omitted on Bedrock.
    Own,
    /// Unsigned reasoning, which is also sent in Anthropic's and Bedrock's formats. On Bedrock, other
    /// families' reasoning is omitted.
    Unsigned,
    /// Unsigned reasoning, which is also sent in Anthropic's and Bedrock's formats. In Chat Completions, each
    /// message with calls must have reasoning, in any of the fields that hosts use for it.
    UnsignedWithCalls,
    /// Unsigned reasoning, which is also sent in Anthropic's format, but not in Bedrock's. In Chat
    /// Completions, each message with calls must have `reasoning_content`.
    RequiredWithCalls,
    /// Unsigned reasoning, which is also sent in Anthropic's format, but not in Bedrock's. In Chat
    /// Completions, each message with calls must have `reasoning_content`, and so must every other reply if
    /// the request has tools.
    RequiredWithTools,
    /// The model rejects Claude's reasoning, and any reasoning in the extra fields of Chat Completions.
    Rejected,
}

/// Whether a model accepts Claude's cache breakpoints in a format that other models share.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Breakpoints {
    Accepted,
    /// Breakpoints are sent only if the client asks for them, which suggests that the model is Claude.
    IfAskedFor,
    /// Breakpoints are accepted only on Bedrock, with a five-minute lifetime, and neither in a message with
    /// tool results nor directly after media.
    OnBedrock,
    Rejected,
}

/// What a model requires of tool calls and results.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Tools {
    Any,
    /// The model has tools whose input is free text.
    FreeText,
    /// The first call of each step has a signature.
    Signed,
    /// On Bedrock, a message with results has nothing else.
    ResultsAlone,
    /// Ids have nine letters and digits, and there are no fields of other vendors.
    Minimal,
    /// Ids of the form `functions.NAME:INDEX` must keep that form.
    Indexed,
    /// The model's chat template shows a tool's name only in the call's id, so all ids must have the form
    /// `functions.NAME:INDEX`.
    OnlyIndexed,
}

/// Which media a model accepts inside a tool result on Bedrock. It may see others in a user message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum ResultMedia {
    All,
    /// All but documents that are not text, such as a PDF.
    NoBinaryDocuments,
    NoImages,
    None,
}

/// The rules of a family.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) struct Rules {
    pub(crate) roles: Roles,
    pub(crate) reasoning: Reasoning,
    pub(crate) breakpoints: Breakpoints,
    pub(crate) tools: Tools,
    /// In Gemini's format, the model accepts only results that the application has written in that format.
    pub(crate) needs_native_results: bool,
    /// In Google's formats, the model accepts no file inside a result.
    pub(crate) rejects_result_media: bool,
}

const fn rules(roles: Roles, reasoning: Reasoning, breakpoints: Breakpoints, tools: Tools) -> Rules {
    Rules { roles, reasoning, breakpoints, tools, needs_native_results: false, rejects_result_media: false }
}

/// Each family's name, other words that identify it in the name of a model, and its rules.
#[rustfmt::skip]
const FAMILIES: [(&str, &[&str], Rules); 13] = {
    use Breakpoints::{Accepted, IfAskedFor, OnBedrock, Rejected};
    use Reasoning::{Own, RequiredWithTools, Unsigned};
    const OPEN: Rules = rules(Joined, Unsigned, IfAskedFor, Tools::Any);
    use Roles::{Alternating, Joined, OneSystem};
    const MISTRALS: [&str; 7] =
        ["mixtral", "ministral", "magistral", "devstral", "codestral", "pixtral", "voxtral"];
    [
        ("claude",   &[],          rules(Roles::Any,  Reasoning::Any,      Accepted, Tools::Any)),
        ("gpt",      &["chatgpt"], rules(Roles::Any,  Own,                 Rejected, Tools::FreeText)),
        ("gemini",   &[],          rules(Roles::Any,  Own,                 Rejected, Tools::Signed)),
        ("deepseek", &[],          rules(Joined,      RequiredWithTools,   Rejected, Tools::Any)),
        ("mistral",  &MISTRALS,    rules(Alternating, Reasoning::Rejected, Rejected, Tools::Minimal)),
        ("gemma",    &[],          rules(Alternating, Unsigned,            Rejected, Tools::Any)),
        ("qwen",     &["qwq"],     rules(OneSystem,   Unsigned,            Rejected, Tools::Any)),
        ("llama",    &[],          rules(Joined,      Reasoning::Rejected, Rejected, Tools::ResultsAlone)),
        ("nova",     &[],          rules(Joined,      Reasoning::Rejected, OnBedrock, Tools::Any)),
        ("gpt-oss",  &[],          Rules { roles: OneSystem, ..OPEN }),
        ("kimi",     &[],          Rules { tools: Tools::Indexed, ..OPEN }),
        ("glm",      &[],          OPEN),
        ("minimax",  &[],          Rules { roles: OneSystem, ..OPEN }),
    ]
};
/// If no model is named, only the format's rules apply.
const UNNAMED: Rules = rules(Roles::Any, Reasoning::Any, Breakpoints::IfAskedFor, Tools::Any);
/// The rules for a model of no known family, which may well have a strict chat template.
const UNKNOWN: Rules = Rules { roles: Roles::Joined, ..UNNAMED };

/// The model that gets a request, as far as the request depends on it. By default, none is named.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct Model {
    family: Option<&'static str>,
    pub(crate) rules: Rules,
    /// How the model treats signed reasoning. `None` unless the model is a Claude whose version is known.
    pub binding: Option<ReasoningRule>,
    is_on_bedrock: bool,
    bedrock_vendor: Option<&'static str>,
    /// Whether its name has the form of an ID on Bedrock, even with a vendor that is not known.
    has_vendor: bool,
    /// How the model's chat template treats reasoning. `None` if the model's name does not show that.
    template: Option<Template>,
}

impl Default for Model {
    fn default() -> Model {
        Model {
            family: None,
            rules: UNNAMED,
            binding: None,
            is_on_bedrock: false,
            bedrock_vendor: None,
            has_vendor: false,
            template: None,
        }
    }
}

impl Model {
    /// The model with this name, with or without the prefixes of gateways and clouds.
    pub fn named(name: &str) -> Model {
        if name.is_empty() {
            return Model::default();
        }
        let name = name.to_ascii_lowercase();
        let binding = |version| match version {
            version if version > (5, 0) => ReasoningRule::Bound,
            _ => ReasoningRule::NeededInOpenTurn,
        };
        let own_name = name.rsplit('/').next().unwrap_or_default();
        let known = family_of(own_name);
        let family = known.map(|(family, _)| family);
        Model {
            family,
            rules: rules_of(own_name, known.map_or(UNKNOWN, |(_, rules)| rules)),
            binding: claude_version(&name).filter(|_| family == Some("claude")).map(binding),
            bedrock_vendor: bedrock_vendor(&name),
            has_vendor: vendors_in(&name).next().is_some(),
            template: Template::of(family, own_name),
            is_on_bedrock: name.contains("anthropic.claude") || name.contains(":bedrock:"),
        }
    }

    /// Reads the `family` that a client states: the name of a family, or of one of its models. The error is
    /// for the client.
    pub fn of_family(family: &str) -> Result<Model, String> {
        let model = Model::named(family);
        if model.family.is_none() {
            let names = FAMILIES.map(|(name, ..)| name).join(", ");
            return Err(format!("family must be one of {names}, or the name of such a model"));
        }
        Ok(model)
    }

    /// The model for which a window is read. A stated `family` overrides the family that `name` indicates.
    /// Claude without any version then counts as the newest, and Qwen as Qwen 3.
    pub fn of(name: Option<&str>, family: Option<Model>) -> Model {
        let named = name.map(Model::named).unwrap_or_default();
        let Some(family) = family else { return named };
        let is_contradicted = named.family.is_some() && named.family != family.family;
        let is_refined_by_name = named.family == family.family
            && FAMILIES.iter().any(|(name, _, rules)| Some(*name) == family.family && *rules == family.rules);
        let template = family.template.or(named.template.filter(|_| !is_contradicted));
        let binding = family.binding.or(named.binding).unwrap_or(ReasoningRule::Bound);
        Model {
            family: family.family,
            // A model's name gives more specific rules than the bare name of its family.
            rules: if is_refined_by_name { named.rules } else { family.rules },
            binding: family.is_claude().then_some(binding),
            is_on_bedrock: named.is_on_bedrock || family.is_on_bedrock,
            bedrock_vendor: named.bedrock_vendor.or(family.bedrock_vendor),
            has_vendor: named.has_vendor || family.has_vendor,
            template: template.or((family.family == Some("qwen")).then_some(Template::DROPS)),
        }
    }

    /// Whether the model has a name, but of no known family. Such a name is often the alias of a gateway.
    pub fn is_unknown(self) -> bool {
        self.family.is_none() && self.rules != UNNAMED
    }

    /// The name of its family, if that is known.
    pub fn family(self) -> Option<&'static str> {
        self.family
    }

    /// Whether its provider rejects a request in which the assistant speaks first. On Bedrock, only Claude
    /// accepts one.
    pub fn needs_opening(self) -> bool {
        self.bedrock_vendor.map_or(self.is_claude(), |vendor| vendor != "anthropic")
    }

    pub fn roles(self) -> Roles {
        self.rules.roles
    }

    pub fn template(self) -> Template {
        self.template.unwrap_or_default()
    }

    /// The model with the `old_reasoning` that a client has stated, which overrides what its name shows.
    #[must_use]
    pub fn with_stated(self, stated: Option<OldReasoning>) -> Model {
        let needs_calls = matches!(
            self.rules.reasoning,
            Reasoning::RequiredWithCalls | Reasoning::RequiredWithTools | Reasoning::UnsignedWithCalls
        );
        let old_reasoning = match stated {
            None => return self,
            Some(OldReasoning::Dropped) if needs_calls => OldReasoning::KeptWithCalls,
            Some(stated) => stated,
        };
        Model { template: Some(Template { old_reasoning, is_stated: true, ..self.template() }), ..self }
    }

    pub(crate) fn is_claude(self) -> bool {
        self.family == Some("claude")
    }

    pub(crate) fn result_media_on_bedrock(self) -> ResultMedia {
        match self.family {
            Some("claude" | "llama") => ResultMedia::All,
            Some("nova") => ResultMedia::NoBinaryDocuments,
            Some("mistral") => ResultMedia::NoImages,
            // Without a name, or behind an alias or an inference profile, the model may well be Claude.
            None if !self.has_vendor || self.is_on_bedrock => ResultMedia::All,
            _ => ResultMedia::None,
        }
    }

    /// Whether the model has a Bedrock ID, and accepts cache breakpoints on Bedrock.
    pub(crate) fn caches_on_bedrock(self) -> bool {
        self.is_claude() && self.is_on_bedrock
            || self.rules.breakpoints == Breakpoints::OnBedrock && self.bedrock_vendor.is_some()
    }
}

/// Returns the family of a model, and its rules. The first word of the name that identifies a family decides,
/// since fine-tuned models also name their teachers.
fn family_of(name: &str) -> Option<(&'static str, Rules)> {
    let words = || name.split(|char: char| !char.is_ascii_alphabetic());
    if words().any(|word| UNRELATED.contains(&word)) {
        return None;
    }
    let is_of_o_series = matches!(name.as_bytes(), [b'o', b'1'..=b'9', ..]);
    let is_open_gpt = words().zip(words().skip(1)).any(|pair| pair == ("gpt", "oss"));
    let first = is_open_gpt.then_some("gpt-oss").or(is_of_o_series.then_some("gpt"));
    first.into_iter().chain(words()).find_map(|word| {
        let family = FAMILIES.iter().find(|(name, others, _)| *name == word || others.contains(&word));
        family.map(|(name, _, rules)| (*name, *rules))
    })
}

/// The rules of a model, given those of its family.
fn rules_of(name: &str, mut rules: Rules) -> Rules {
    // The chat templates of distilled R1 models keep only the last system message. Ollama's names for these
    // models have only a size, and no `distill`.
    if is_r1(name) && (name.contains("distill") || has_size(name) && !name.contains("671b")) {
        rules.roles = Roles::OneSystem;
    }
    // DeepSeek's guide to thinking with tools applies from V3.2 on.
    if rules.reasoning == Reasoning::RequiredWithTools
        && (is_r1(name) || version_after("deepseek-v", name).is_some_and(|version| version < (3, 2)))
    {
        rules.reasoning = Reasoning::RequiredWithCalls;
    }
    // Gemini's model for computer use rejects an action's result without the page's URL, and without the
    // user's consent if it has asked for that. The server must make up neither.
    rules.needs_native_results = rules.tools == Tools::Signed && name.contains("computer-use");
    rules.rejects_result_media = rules.tools == Tools::Signed
        && !rules.needs_native_results
        && version_after("gemini-", name).is_some_and(|version| version < (3, 0));
    if rules.tools == Tools::Indexed
        && let Some(version) = version_after("kimi-k", name)
    {
        if version.0 == 2 {
            rules.tools = Tools::OnlyIndexed;
        }
        // Hosts of the Kimi models that do not think may reject a reasoning field.
        if version >= (2, 5) || name.contains("thinking") {
            rules.reasoning = Reasoning::UnsignedWithCalls;
        }
    }
    rules
}

fn bedrock_vendor(name: &str) -> Option<&'static str> {
    vendors_in(name).find_map(|word| BEDROCK_VENDORS.into_iter().find(|vendor| *vendor == word))
}

/// The words that may name a vendor, because a dot and a letter follow them, as in `us.meta.llama4`.
fn vendors_in(name: &str) -> impl Iterator<Item = &str> {
    let parts = name.split('.');
    parts.clone().zip(parts.skip(1)).filter_map(|(before, after)| {
        let word = before.rsplit(|char: char| !char.is_ascii_alphanumeric()).next()?;
        after.starts_with(|char: char| char.is_ascii_lowercase()).then_some(word)
    })
}

/// Major and minor version in names such as `claude-3-7-sonnet-20250219` and
/// `us.anthropic.claude-opus-5-5-v1:0`.
fn claude_version(model: &str) -> Option<(u8, u8)> {
    let (_, name) = model.split_once("claude-")?;
    let mut words = name.split(['-', '.', '@', ':']).map(|word| word.parse().ok());
    let major = words.find_map(|number| number)?;
    Some((major, words.next().flatten().unwrap_or(0)))
}

/// The model that a stored reply names outside its parts. If it names several, such as an alias and the model
/// that served it, one of a known family comes first.
pub fn named_by(reply: &str) -> Option<String> {
    let mut names = Vec::new();
    find_names(reply, &NAME_FIELDS, 0, &mut names);
    names.into_iter().min_by_key(|name| Model::named(name).is_unknown())
}

/// Whether a framework received this stored reply from an API that signs reasoning.
pub fn is_from_signing_provider(reply: &str) -> bool {
    let mut names = Vec::new();
    find_names(reply, &PROVIDER_FIELDS, 0, &mut names);
    names.iter().any(|name| SIGNING_PROVIDERS.iter().any(|provider| name.starts_with(provider)))
}

fn find_names(object: &str, fields: &[&str], depth: usize, names: &mut Vec<String>) {
    for field in fields_of(object) {
        if field.value.starts_with('{') && depth < DEPTH_MAX {
            find_names(field.value, fields, depth + 1, names);
        } else if fields.iter().any(|name| is_spelling(&field.name, name)) {
            let name = string(field.value).filter(|name| (1..=NAME_BYTES_MAX).contains(&name.len()));
            names.extend(name.map(String::from));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_shows_its_family() {
        for (name, family) in [
            ("us.anthropic.claude-opus-5-5-v1:0", "claude"),
            ("openai/gpt-5.5", "gpt"),
            ("o4-mini", "gpt"),
            ("models/gemini-3-pro-preview", "gemini"),
            ("openai/gemma-3-12b-it-Q4_K_M.gguf", "gemma"),
            ("ollama/gemma3:27b", "gemma"),
            ("mistralai/Devstral-Small-2507", "mistral"),
            ("Qwen3.5-27B-Claude-4.6-Opus", "qwen"),
            ("us.meta.llama4-maverick-17b-instruct-v1:0", "llama"),
            ("us.amazon.nova-pro-v1:0", "nova"),
            ("deepseek-v4-pro", "deepseek"),
            ("openai.gpt-oss-120b-1:0", "gpt-oss"),
            ("moonshotai/kimi-latest", "kimi"),
        ] {
            assert_eq!(Model::named(name).family(), Some(family), "{name}");
            assert_eq!(Model::named(name).rules, Model::of_family(family).unwrap().rules, "{name}");
        }
        for name in ["smart", "ollama/phi4", "deepseek-r1-distill-llama-70b", "innovator"] {
            assert!(Model::named(name).is_unknown() && Model::of_family(name).is_err(), "{name}");
        }
    }

    #[test]
    fn the_provider_decides_whether_the_user_must_speak_first() {
        for name in ["claude-opus-5-5", "bedrock/us.meta.llama4-scout", "amazon.nova-pro-v1:0"] {
            assert!(Model::named(name).needs_opening(), "{name}");
        }
        for name in ["us.anthropic.claude-opus-5-5-v1:0", "llama4-scout", "deepseek.3", "gpt-5.5"] {
            assert!(!Model::named(name).needs_opening(), "{name}");
        }
    }

    #[test]
    fn a_stated_family_decides() {
        let binding = |name, family| Model::of(Some(name), Model::of_family(family).ok()).binding;
        assert_eq!(binding("smart", "claude"), Some(ReasoningRule::Bound));
        assert_eq!(binding("smart", "claude-sonnet-4-5"), Some(ReasoningRule::NeededInOpenTurn));
        assert_eq!(binding("claude-sonnet-4-5", "claude"), Some(ReasoningRule::NeededInOpenTurn));
        assert_eq!(binding("claude-sonnet-5-5", "qwen"), None);
    }

    #[test]
    fn a_reply_names_its_model_outside_its_parts() {
        let named = |rest: &str| named_by(&format!(r#""parts":[{{"model":"gpt-4o"}}],"metadata":{rest}"#));
        assert_eq!(named("{}"), None);
        assert_eq!(named(r#"{},"model":"smart""#).unwrap(), "smart");
        assert_eq!(named(r#"{"model":"smart","of":{"response":{"modelName":"qwen3"}}}"#).unwrap(), "qwen3");
    }

    #[test]
    fn a_reply_shows_whether_its_provider_signs() {
        let signs = |field: &str| is_from_signing_provider(&format!(r#""metadata":{{"of":{{{field}}}}}"#));
        assert!(signs(r#""model_provider":"bedrock_converse""#) && signs(r#""provider_name":"anthropic""#));
        assert!(!signs(r#""provider_name":"openai""#) && !signs(r#""title":"anthropic""#));
    }
}
