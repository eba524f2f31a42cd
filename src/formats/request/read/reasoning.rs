//! Reads the reasoning of a model, which is only sent back to the same provider.

use fastpaca_conversation::{ReasoningRule, may_bind_reasoning};

use super::super::block::Thought;
use super::super::note::Change;
use super::Reader;
use crate::Format;
use crate::family::{Model, Reasoning, named_by};
use crate::json::fields::{Object, is_blank, is_empty, scalar};
use crate::json::{fields_of, get_field};

/// How GPT's encrypted reasoning begins on Bedrock: `rsn_` in base64.
const GPT_ON_BEDROCK: &str = "\"cnNuX";

pub(super) fn is_reasoning(kind: &str, part: &Object<'_>) -> bool {
    match kind {
        "text" => part.is("thought", "true"),
        "reasoning" | "reasoning-file" | "redacted-reasoning" | "reasoningContent" => true,
        _ => matches!(kind, "thinking" | "redacted_thinking" | "thought"),
    }
}

impl<'a> Reader<'a> {
    /// Reads reasoning. The error says why it is left out.
    pub(super) fn thought(
        &mut self,
        kind: &str,
        part: &mut Object<'a>,
        is_native: bool,
    ) -> Result<Thought, Change> {
        if !is_native {
            return Err(Change::ForeignReasoning);
        }
        part.open("reasoningText");
        let mut is_on_bedrock = self.target.format == Format::Bedrock;
        let is_signed = match self.target.format {
            Format::OpenaiChat | Format::Gemini => return Ok(Thought::Free),
            Format::GeminiInteractions => {
                let is_signed =
                    kind == "thought" && part.literal(&["signature"]).is_some_and(|it| !is_blank(it));
                return if is_signed { Ok(Thought::Free) } else { Err(Change::UnsignedReasoning) };
            }
            Format::OpenaiResponses => return Ok(item_thought(part)),
            Format::AiSdk => {
                let options = part.any(&["providerOptions", "providerMetadata"]);
                let mut providers = fields_of(options.unwrap_or_default());
                if !providers.any(|it| may_bind_reasoning(&it.name) && it.value.contains("\"signature\"")) {
                    return Ok(Thought::Free);
                }
                is_on_bedrock = options.is_some_and(|options| options.contains("edrock\":"));
                true
            }
            Format::Anthropic | Format::Bedrock => {
                kind == "redacted_thinking"
                    || part.has("redactedContent")
                    || part.literal(&["signature"]).is_some_and(|signature| signature != "\"\"")
            }
        };
        let text = part.literal(&["thinking", "text"]);
        let has_no_text = text == Some("\"\"");
        if !is_signed {
            let is_needed = text.is_some_and(|text| !is_blank(text)) && self.needs_unsigned();
            return if is_needed { Ok(Thought::Free) } else { Err(Change::UnsignedReasoning) };
        }
        let model = self.target.model;
        let is_of_gpt = part.literal(&["redactedContent"]).is_some_and(|it| it.starts_with(GPT_ON_BEDROCK));
        // Bedrock's responses name no model, but the application may have stored its name.
        let author =
            || if is_of_gpt { Some("gpt") } else { Model::named(&named_by(self.source.body)?).family() };
        match model.rules.reasoning {
            Reasoning::Rejected => return Err(Change::ForeignReasoning),
            Reasoning::Any if is_of_gpt && model.is_claude() => return Err(Change::ForeignReasoning),
            // Only Claude binds its reasoning to what precedes it.
            Reasoning::Any if is_of_gpt => return Ok(Thought::Free),
            Reasoning::Any => {}
            _ if !is_on_bedrock => {}
            _ if author() == model.family() => return Ok(Thought::Free),
            _ => return Err(Change::ForeignReasoning),
        }
        self.notes.dependencies.add_signed_reasoning(self.source.seq);
        if self.source.seq <= self.rebound && is_bound(self.source.body, has_no_text) {
            Err(Change::ReboundReasoning)
        } else {
            self.has_signed_reasoning = true;
            Ok(Thought::Free)
        }
    }

    /// Whether reasoning without a signature goes back in Anthropic's or Bedrock's format. Open models sign
    /// nothing. Claude leaves such reasoning only in an interrupted stream, and rejects it.
    fn needs_unsigned(&self) -> bool {
        let is_anthropic = self.target.format == Format::Anthropic;
        let is_of_other_model =
            || named_by(self.source.body).is_some_and(|name| !Model::named(&name).is_claude());
        match self.target.model.rules.reasoning {
            Reasoning::Unsigned | Reasoning::UnsignedWithCalls => true,
            Reasoning::RequiredWithCalls | Reasoning::RequiredWithTools => is_anthropic,
            _ => is_anthropic && self.target.model.is_unknown() && is_of_other_model(),
        }
    }
}

/// Reads an item of reasoning of OpenAI Responses.
fn item_thought(item: &Object<'_>) -> Thought {
    let has = |name| item.any(&[name]).is_some_and(|json| !is_empty(json));
    // Other servers with this API have ids of another shape, and no rule for what must follow.
    let is_of_openai = item.text(&["id"]).is_some_and(|id| id.starts_with("rs_") && !id.contains('-'));
    match (has("encrypted_content"), has("content")) {
        // The item only refers to reasoning that OpenAI has stored. With `store: false` there is none, and
        // OpenAI rejects the request.
        (false, false) => Thought::Lost,
        (true, _) if is_of_openai => Thought::Leading,
        _ => Thought::Free,
    }
}

/// Whether Claude rejects this reasoning once anything before it has changed. This matters only for an open
/// turn, in a window that names no model.
///
/// With `thinking.block_binding`, the provider would decide itself. But only its newest models accept that
/// field, and only with an extra header, so the request could not be sent as it is.
///
/// The message names the model if the SDK's whole response was appended, but responses of Bedrock never do.
/// Without a name, the text of the reasoning decides: newer models omit it by default, and older ones never
/// do. In doubt, the reasoning stays, because a client can send `block_binding` to a newer model, but has no
/// such option for an older one.
fn is_bound(message: &str, has_no_text: bool) -> bool {
    let model = get_field(message, "model").and_then(scalar);
    model
        .and_then(|model| Model::named(&model).binding)
        .map_or(has_no_text, |rule| rule == ReasoningRule::Bound)
}
