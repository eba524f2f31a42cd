//! Runs `calls.txt`, which explains its own lines. No request is written, so no step is skipped.

use super::*;

/// Of every message.
const TOKENS: u32 = 100;
const USER: &str = r#""role":"user","parts":[{"type":"text","text":"Go on."}]"#;
const RESULT: &str = r#""role":"tool","parts":[{"type":"tool_result","tool_use_id":"a","content":"7"}]"#;
const TEXT: &str = r#"{"type":"text","text":"Yes."}"#;
const THOUGHT: &str = r#"{"type":"thinking","thinking":"","signature":"c2ln"}"#;
const CALL: &str = r#"{"type":"tool_use","id":"a","name":"look","input":{}}"#;

#[derive(Default)]
struct Chat {
    bodies: Vec<String>,
    /// How many messages have left the window.
    cut: usize,
    probing: Probing,
    binds_reasoning: bool,
    /// The open request. `None` once the client has given up.
    request: Option<Fallback>,
}

impl Chat {
    fn window(&self) -> Vec<Shown<'_>> {
        let shown =
            (1..).zip(&self.bodies).map(|(seq, body)| Shown { seq, to_seq: None, body: body.as_bytes() });
        shown.skip(self.cut).collect()
    }

    fn recorded(&self) -> Recorded {
        Recorded::read(self.window().into_iter(), ModelKey::default(), 0)
    }

    fn tokens(&self, request: &Fallback) -> u32 {
        let all = TOKENS * self.window().len() as u32;
        let grown = |cut: KeptCut| {
            cut.budget_tokens as u32 + TOKENS * (self.bodies.len() as u32 + 1 - cut.reply_seq as u32)
        };
        request.budget_tokens().or(request.kept_cut().map(grown)).unwrap_or(all).min(all)
    }

    fn receipt(&self) -> String {
        let request = self.request.as_ref().expect("an open request");
        let attempt = request.attempt().map(|attempt| attempt.to_string()).unwrap_or_default();
        format!("0c1e09aa.{}.{}{attempt}", self.bodies.len(), self.tokens(request))
    }

    fn append(&mut self, body: &str) {
        self.bodies.push(body.into());
        let recorded = self.recorded();
        self.request = Some(Fallback::first(&recorded, &self.window(), self.probing, self.binds_reasoning));
    }

    fn accept(&mut self, parts: &str, next: &str) {
        let metadata = format!(r#"{{"window":{{"receipt":"{}"}}}}"#, self.receipt());
        self.bodies.push(format!(r#""role":"assistant","parts":[{parts}],"metadata":{metadata}"#));
        self.append(next);
    }

    fn reject(&mut self, status: u16, error: &str) {
        let tried = Attempt::in_receipt(&self.receipt()).unwrap_or_default();
        let tokens = self.tokens(self.request.as_ref().unwrap());
        let retry = Retry::after(tried, tokens, Rejection::classify(Some(status), error));
        let fallback = Fallback::growing(&self.recorded(), &self.window(), self.probing);
        self.request = retry.and_then(|retry| match Retry::parse(&retry.to_string()).unwrap() {
            Retry::Exactly(recipe, limit) => Some(fallback.trying(recipe, limit)),
            Retry::FirstOf(steps) => match steps.recipes().find(|recipe| fallback.may_try(*recipe)) {
                Some(recipe) => Some(fallback.held().trying(recipe, Limit::None)),
                None if steps.contains(Step::Half) => {
                    let limit = if self.probing == Probing::Never {
                        Limit::Once(tokens / 2)
                    } else {
                        Limit::Held(tokens / 2)
                    };
                    Some(fallback.trying(Recipe::new(Step::Half, steps.has_overflowed), limit))
                }
                None => {
                    let last = Recipe::new(Step::Uncached, steps.has_overflowed);
                    steps.contains(Step::Uncached).then(|| fallback.held().trying(last, Limit::None))
                }
            },
        });
    }

    fn run(&mut self, event: &str) {
        match event.split(' ').collect::<Vec<_>>()[..] {
            [client @ ("chat" | "cautious" | "reader")] => {
                let probing = match client {
                    "chat" => Probing::WithinTurns,
                    "cautious" => Probing::BetweenTurns,
                    _ => Probing::Never,
                };
                *self = Chat { probing, ..Chat::default() };
                self.append(USER);
            }
            ["binding"] => self.binds_reasoning = true,
            ["thought"] => self.accept(&format!("{THOUGHT},{CALL}"), RESULT),
            ["reply"] => self.accept(TEXT, USER),
            ["call"] => self.accept(CALL, RESULT),
            ["user"] => self.append(USER),
            ["apology"] => {
                self.bodies.push(format!(r#""role":"assistant","parts":[{TEXT}],"metadata":{{}}"#));
                self.append(USER);
            }
            ["cut"] => self.cut = self.bodies.len(),
            ["refusal"] => self.reject(400, "content_filter"),
            [status] => self.reject(status.parse().expect("a known event"), "E17"),
            [status, "until", step] => {
                while self.request.as_ref().expect("a further step").recipe.step.name() != step {
                    self.run(status);
                }
            }
            _ => panic!("unknown event {event:?}"),
        }
    }

    fn describe(&self) -> String {
        let Some(request) = &self.request else { return "error".into() };
        let tried = Some(request.recipe.step).filter(|step| *step != Step::First);
        let mut words = vec![match request.probe {
            Probe::None => tried.map_or("first".into(), |step| format!("try {}", step.name())),
            Probe::All => "probe".into(),
            Probe::Newest => "probe newest".into(),
        }];
        let step = request.step().filter(|step| Some(*step) != tried && *step != Step::Half);
        words.extend(step.map(|step| format!("under {}", step.name())));
        words.extend(request.budget_tokens().map(|budget| format!("within {budget}")));
        words.extend(request.kept_cut().map(|cut| format!("keeps the cut before {}", cut.reply_seq)));
        words.join(", ")
    }
}

#[test]
fn each_response_leads_to_the_next_request() {
    let mut chat = Chat::default();
    for (number, line) in (1..).zip(include_str!("calls.txt").lines()) {
        let Some((events, expected)) = line.split_once("->").filter(|_| !line.starts_with('#')) else {
            assert!(line.is_empty() || line.starts_with('#'), "line {number}");
            continue;
        };
        let (times, events) = events.split_once(" x ").unwrap_or(("1", events));
        for time in 1..=times.parse().unwrap() {
            events.split(',').for_each(|event| chat.run(event.trim()));
            assert_eq!(chat.describe(), expected.trim(), "line {number}, time {time}");
        }
    }
}
