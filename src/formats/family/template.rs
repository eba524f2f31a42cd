//! Which models drop the unsigned reasoning of earlier turns, by their published chat templates.
//!
//! If a name could belong to a model with another template, all reasoning is kept. The same applies to GLM,
//! Kimi, MiniMax and DeepSeek V3, whose hosts differ. A client can [state](super::Model::with_stated) what
//! its host does.

use serde::{Deserialize, Serialize};

use super::names::{has_size, is_r1, version_after};

/// Words in the names of Qwen models that do not think, or that have no published template.
const OTHER_QWENS: [&str; 6] = ["coder", "instruct", "preview", "max", "plus", "flash"];
/// Qwen 3 series that come as a thinking and a non-thinking model, with different templates.
const TWIN_QWENS: [&str; 4] = ["2507", "next", "vl", "omni"];

/// What a model does with the unsigned reasoning before the newest user message.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub enum OldReasoning {
    /// The model reads old reasoning, or may do so.
    #[default]
    Read,
    /// The model's chat template drops old reasoning.
    Dropped,
    /// The model drops old reasoning, but its provider may require the reasoning of a message with calls.
    KeptWithCalls,
}

impl OldReasoning {
    /// The values that a client can state.
    pub const CHOICES: [(&str, OldReasoning); 2] =
        [("read", OldReasoning::Read), ("dropped", OldReasoning::Dropped)];

    pub fn is_read(&self) -> bool {
        *self == OldReasoning::Read
    }
}

/// What a chat template makes of the text before `</think>` in a reply.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
pub enum ThinkTags {
    #[default]
    Reasoning,
    Text,
}

/// How a chat template treats old reasoning. Nodes exchange it, and release 0.5.0 knows the first field only.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Template {
    #[serde(skip_serializing_if = "is_default")]
    pub old_reasoning: OldReasoning,
    #[serde(skip_serializing_if = "is_default")]
    pub think_tags: ThinkTags,
    /// Whether the client has stated `old_reasoning`.
    #[serde(skip_serializing_if = "is_default")]
    pub is_stated: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl Template {
    pub(super) const DROPS: Template =
        Template { old_reasoning: OldReasoning::Dropped, think_tags: ThinkTags::Reasoning, is_stated: false };

    /// The template of the model with this name. `None` if the name does not identify it.
    pub(super) fn of(family: Option<&str>, name: &str) -> Option<Template> {
        let drops_fields = Template { think_tags: ThinkTags::Text, ..Template::DROPS };
        let dropping = match family {
            _ if is_r1(name) => {
                Some(Template { old_reasoning: OldReasoning::KeptWithCalls, ..Template::DROPS })
            }
            Some("qwen") => qwen_drops(name)?.then_some(Template::DROPS),
            Some("gemma") => (version_after("gemma", name)?.0 == 4).then_some(drops_fields),
            Some("gpt-oss") => Some(drops_fields),
            _ => return None,
        };
        Some(dropping.unwrap_or_default())
    }
}

/// Whether a Qwen model drops old reasoning. From version 3.7 on, Qwen reads old reasoning again.
fn qwen_drops(name: &str) -> Option<bool> {
    let has =
        |words: &[&str]| name.split(|c: char| !c.is_ascii_alphanumeric()).any(|word| words.contains(&word));
    let is_of_thinking_version = match version_after("qwen", name) {
        _ if has(&["qwq"]) => true,
        Some((3, 0)) => !has(&TWIN_QWENS) || has(&["thinking"]),
        version => ((3, 5)..(3, 7)).contains(&version?),
    };
    // Hosts put their own name first, and so do the authors of fine-tuned models, which rarely name a size.
    let is_original = name.starts_with("qw") || has_size(name);
    Some(is_of_thinking_version && is_original && !has(&OTHER_QWENS))
}

#[cfg(test)]
mod tests {
    use super::super::Model;
    use super::*;

    fn template(name: &str, family: &str) -> Template {
        Model::of(Some(name), Model::of_family(family).ok()).template()
    }

    #[test]
    fn only_known_names_drop_old_reasoning() {
        let dropping = "qwen3 qwen3:8b Qwen/Qwen3-0.6B qwen3-1p7b qwen-3-235b qwen.qwen3-32b-v1:0 Qwen3.6-27B \
            qwen3-5-9b databricks-qwen35-122b-a10b qwen3-235b-a22b-thinking-2507 qwen3-vl-32b-thinking qwq-32b \
            gemma-4-31b gemma4 gpt-oss:20b deepseek-r1-distill-llama-70b us.deepseek.r1-v1:0";
        for name in dropping.split(' ') {
            assert!(!template(name, "").old_reasoning.is_read(), "{name}");
        }
        let reading = " smart qwen qwen-32b qwen2.5:7b qwen25-coder-32b my-qwen-finetune my-qwen3-finetune \
            Qwen3-Coder-30B-A3B-Instruct qwen3-coder:30b qwen3-4b-instruct-2507 qwen.qwen3-235b-a22b-2507 \
            qwen3-vl-8b qwen3-max qwen-plus qwq-32b-preview qwen3.8-27b qwen3-8-27b qwen38-27b qwen3p8-max \
            qwen3-7-plus qwen4 gemma3:4b gemma-4b deepseek-v4 glm-4.6 kimi-k2-thinking minimax-m2";
        for name in reading.split(' ') {
            assert!(template(name, "").old_reasoning.is_read(), "{name}");
        }
        let tags = ["qwq", "gemma4", "gpt-oss"].map(|name| template(name, "").think_tags);
        assert_eq!(tags, [ThinkTags::Reasoning, ThinkTags::Text, ThinkTags::Text]);
    }

    #[test]
    fn what_the_client_states_decides() {
        let is_read = |name, family| template(name, family).old_reasoning.is_read();
        assert!(!is_read("local", "qwen") && !is_read("gemma4", "gemma"));
        assert!(is_read("qwen3.8", "qwen") && is_read("qwen3.6", "qwen3.8") && is_read("qwen3", "claude"));
        assert!(is_read("qwen3-coder", "qwen"));

        let stated = |name, stated| Model::named(name).with_stated(Some(stated)).template().old_reasoning;
        assert_eq!(stated("qwen3", OldReasoning::Read), OldReasoning::Read);
        assert_eq!(stated("glm-4.6", OldReasoning::Dropped), OldReasoning::Dropped);
        assert_eq!(stated("deepseek-v3.2", OldReasoning::Dropped), OldReasoning::KeptWithCalls);
    }
}
