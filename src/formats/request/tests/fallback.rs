//! The requests of the fallback break no rule either, and have only what their step allows.

use proptest::prelude::*;
use serde_json::Value;

use super::odd::ODD;
use super::{Format, Shown, bodies, events, made, shown};
use crate::fallback::{Fallback, Limit, Recipe, Step};
use crate::providers::rules::count;
use crate::reduce::converted::ConvertedTools;
use crate::request::write::UNSIGNED;

/// The bodies after a step.
fn after(step: Step, bodies: &[String]) -> Vec<String> {
    let fallback = Fallback::default().trying(Recipe::new(step, false), Limit::None);
    let plain = fallback.apply(&shown(bodies), &ConvertedTools::default());
    plain.into_iter().map(|plain| plain.body.unwrap_or_else(|| bodies[plain.at].clone())).collect()
}

fn requests(messages: &[Shown<'_>]) -> Vec<Value> {
    Format::ALL.into_iter().filter_map(|format| made(messages, format, false).ok()).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: ProptestConfig::default().cases / 8, ..ProptestConfig::default() })]

    #[test]
    fn each_step_removes_its_causes_and_keeps_the_questions(events in events()) {
        let stored = bodies(&events);
        let questions = stored.concat().matches("Question ").count();
        for step in [Step::Clean, Step::Files, Step::Text] {
            for request in requests(&shown(&after(step, &stored))) {
                let json = request.to_string();
                prop_assert_eq!(json.matches("Question ").count(), questions, "{}", json);
                for field in ["signature", "encrypted_content", "thought", "providerOptions"] {
                    // Gemini's Interactions API requires a placeholder before calls.
                    let placeholders = json.matches(&format!(r#""{field}":{UNSIGNED}"#)).count();
                    prop_assert_eq!(count(&request, field), placeholders, "{}", json);
                }
                let calls = ["tool_calls", "call_id", "tool_use_id", "toolUse", "functionCall", "toolCallId"];
                let has_calls = calls.iter().any(|field| count(&request, field) > 0);
                prop_assert!(step != Step::Text || !has_calls, "{}", json);
            }
        }
    }

    #[test]
    fn odd_messages_stay_json(events in events(), odd in 0..ODD.len(), position: prop::sample::Index) {
        let mut stored = bodies(&events);
        stored.insert(position.index(stored.len() + 1), ODD[odd].to_owned());
        for step in [Step::Clean, Step::Text] {
            requests(&shown(&after(step, &stored)));
        }
    }
}
