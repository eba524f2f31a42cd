//! Runs the golden scripts. Each file in `scripts/` has commands (`> ...`), and below each command its
//! expected result. `BLESS=1` writes the results again. Review the difference before you commit it.
//!
//! Messages and settings are written as clients send them. Each part costs 10 tokens unless it has a field
//! `tokens`. The text marker of a tool call costs 3.

use std::fmt::Write as _;
use std::path::Path;

use bytes::Bytes;
use serde_json::Value;

use super::super::*;
use super::Harness;

#[test]
fn scripts() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("scripts");
    let mut paths: Vec<_> = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.sort();
    assert!(!paths.is_empty());
    for path in paths {
        let expected = std::fs::read_to_string(&path).unwrap();
        let found = run(&expected);
        if std::env::var_os("BLESS").is_some() {
            std::fs::write(&path, found).unwrap();
        } else {
            assert_eq!(found, expected, "{} (BLESS=1 accepts)", path.display());
        }
    }
}

/// The script, with every result replaced by the current one.
fn run(script: &str) -> String {
    let mut real = Harness::new();
    let mut bodies = Vec::new();
    let mut out = String::new();
    for line in script.lines() {
        if let Some(command) = line.strip_prefix("> ") {
            writeln!(out, "{line}").unwrap();
            out.push_str(&execute(&mut real, &mut bodies, command));
        } else if line.is_empty() || line.starts_with('#') {
            writeln!(out, "{line}").unwrap();
        }
    }
    out
}

/// Runs a command and returns its result. `bodies` stands for the journal: a message's body is found by its
/// checksum.
fn execute(real: &mut Harness, bodies: &mut Vec<Bytes>, command: &str) -> String {
    let (verb, rest) = command.split_once(' ').unwrap_or((command, ""));
    let (options, json) = Options::split(rest);
    match verb {
        "put" => settled(real.apply(put(&json.unwrap_or_default()))),
        "patch" => settled(real.apply(Action::PatchMetadata { patch: json.unwrap_or_default().into() })),
        "append" | "compact" => {
            let messages = messages(&json.unwrap_or_default());
            bodies.extend(messages.iter().map(|message| message.body.clone()));
            let if_version = options.number("if_version");
            printed(real.apply(if verb == "append" {
                Action::Append { messages, idempotency: options.idempotency(), if_version }
            } else {
                let range = CompactRange { from: options.number("from"), to: options.number("to") };
                Action::summarise(range, messages, if_version, None)
            }))
        }
        "fill" => {
            let message = |n| {
                let role = if n % 2 == 0 { "user" } else { "assistant" };
                let tokens = options.number("tokens").unwrap_or(10);
                format!(r#"{{"role":"{role}","parts":[{{"type":"text","text":"{n}","tokens":{tokens}}}]}}"#)
            };
            let count = options.number("count").unwrap();
            let messages: Vec<String> = (0..count).map(message).collect();
            let messages = self::messages(&format!("[{}]", messages.join(",")));
            bodies.extend(messages.iter().map(|message| message.body.clone()));
            printed(real.apply(super::append(messages)))
        }
        "tombstone" => printed(real.apply(Action::Tombstone)),
        "write" => {
            let messages = messages(&json.unwrap_or_default());
            bodies.extend(messages.iter().map(|message| message.body.clone()));
            let topic = |topic: &str| Bytes::from(format!(r#"{{"topic":"{topic}"}}"#));
            printed(real.apply(Action::Write(Box::new(Write {
                messages,
                idempotency: options.idempotency(),
                create: options.text("create").map(|_| Put::default()),
                metadata: options.text("topic").map(topic),
                close: options.text("close").is_some(),
                ..Write::default()
            }))))
        }
        "rewind" => {
            let to_seq = options.text("to").unwrap().parse().unwrap();
            printed(real.apply(Action::rewind(to_seq, None)))
        }
        "archive" => {
            real.index += 1;
            let index = real.index;
            let version = options.number("version").unwrap();
            let moved = real.conversation.as_mut().unwrap().mark_archived(index, version);
            format!("{}\n", if moved { "archived" } else { "archived already" })
        }
        "trim" => {
            let upto = options.number("upto").unwrap_or(u64::MAX);
            let trimmed = real.trim(options.number("keep").unwrap(), upto);
            format!("trimmed {trimmed}, frontier {}\n", real.current().trimmed_seq())
        }
        "wait" => {
            real.now_ms += options.number("ms").unwrap();
            String::new()
        }
        "describe" => {
            let described = real.current().describe();
            format!("{}{}", describe(&described), text_of(&described.policy))
        }
        "window" => window(real, bodies, &options),
        "events" => events(real, &options),
        "changes" => changes(real, &options),
        _ => panic!("unknown command {verb:?}"),
    }
}

/// The words between a command and its JSON: `name=value`, or a flag.
struct Options(Vec<(String, String)>);

impl Options {
    fn split(rest: &str) -> (Options, Option<String>) {
        let json = rest.find(['{', '[']);
        let (words, json) = rest.split_at(json.unwrap_or(rest.len()));
        let option = |word: &str| match word.split_once('=') {
            Some((name, value)) => (name.to_owned(), value.to_owned()),
            None => (word.to_owned(), String::new()),
        };
        let options = words.split_whitespace().map(option).collect();
        (Options(options), Some(json.to_owned()).filter(|json| !json.is_empty()))
    }

    fn text(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|(known, _)| known == name).map(|(_, value)| value.as_str())
    }

    fn number(&self, name: &str) -> Option<u64> {
        self.text(name).map(|value| value.parse().unwrap())
    }

    fn idempotency(&self) -> Option<Idempotency> {
        let digest = |text: &str| u128::from(tool_digest(text)).to_le_bytes();
        let key = self.text("key")?;
        Some(Idempotency { key: digest(key), body: digest(self.text("request").unwrap_or("")) })
    }
}

fn put(json: &str) -> Action {
    let settings: Value = if json.is_empty() { Value::Null } else { serde_json::from_str(json).unwrap() };
    let policy = settings.get("policy").map(|policy| Policy::parse(policy.to_string().into()).unwrap());
    let ratio = settings.get("trigger_ratio").map(|ratio| ratio.as_f64().unwrap());
    Action::Put(Put {
        token_budget: settings.get("token_budget").map(|budget| budget.as_u64().unwrap()),
        trigger_ratio: ratio.or(policy.as_ref().and_then(Policy::trigger_ratio)),
        policy,
        metadata: settings.get("metadata").map(|metadata| metadata.to_string().into()),
        ..Put::default()
    })
}

fn messages(json: &str) -> Vec<NewMessage> {
    let messages: Value = if json.is_empty() { Value::Null } else { serde_json::from_str(json).unwrap() };
    match messages {
        Value::Null => Vec::new(),
        Value::Array(messages) => messages.iter().map(message).collect(),
        single => vec![message(&single)],
    }
}

fn message(json: &Value) -> NewMessage {
    let part = |part: &Value| {
        let facts = inspect_part(&part.to_string()).unwrap();
        PartMeta {
            kind: facts.kind,
            tokens: part.get("tokens").map_or(10, |tokens| tokens.as_u64().unwrap() as u32),
            marker_tokens: if facts.marker.is_some() { 3 } else { 0 },
            tool: facts.tool,
        }
    };
    let parts: Vec<PartMeta> = json["parts"].as_array().unwrap().iter().map(part).collect();
    let counted: u32 = parts.iter().map(|part| part.tokens).sum();
    let given = json.get("token_count").map(|tokens| tokens.as_u64().unwrap() as u32);
    let metadata = json.get("metadata").map_or("{}".to_owned(), Value::to_string);
    NewMessage {
        body: format!(r#""role":{},"parts":{},"metadata":{metadata}"#, json["role"], json["parts"]).into(),
        token_count: given.unwrap_or(counted),
        role: RoleKind::of(json["role"].as_str().unwrap()),
        parts,
        hints: Default::default(),
    }
}

fn settled(outcome: Outcome) -> String {
    match outcome {
        Outcome::Settled { created, changed, description } => {
            let what = if created {
                "created"
            } else if changed {
                "changed"
            } else {
                "unchanged"
            };
            format!("{what}: {}", describe(&description))
        }
        other => printed(other),
    }
}

fn describe(description: &Description) -> String {
    let Description { token_budget, trigger_ratio, metadata, status, version, last_seq, .. } = description;
    let metadata = text_of(metadata);
    let status = status.as_str();
    format!(
        "{status}, version {version}, last seq {last_seq}, budget {token_budget}, ratio {trigger_ratio}, {metadata}"
    )
}

fn text_of(json: &[u8]) -> String {
    format!("{}\n", std::str::from_utf8(json).unwrap())
}

fn printed(outcome: Outcome) -> String {
    match outcome {
        Outcome::Appended { first_seq, last_seq, version, token_counts, deduped } => {
            let tokens: u64 = token_counts.iter().copied().map(u64::from).sum();
            let deduped = if deduped { ", deduped" } else { "" };
            format!("seq {first_seq}..{last_seq}, version {version}, {tokens} tokens{deduped}\n")
        }
        Outcome::Compacted { version } => format!("compacted: version {version}\n"),
        Outcome::Written(Written { seqs, version, created, deduped, .. }) => {
            let created = if created { ", created" } else { "" };
            let deduped = if deduped { ", deduped" } else { "" };
            format!("written: seqs {seqs:?}, version {version}{created}{deduped}\n")
        }
        Outcome::Rewound { version, from_seq, to_seq, .. } if to_seq < from_seq => {
            format!("nothing to rewind, version {version}\n")
        }
        Outcome::Rewound { version, from_seq, to_seq, earlier } => {
            let earlier = if earlier.is_empty() { String::new() } else { format!(" without {earlier:?}") };
            format!("rewound {from_seq}..{to_seq}{earlier}: version {version}\n")
        }
        Outcome::Tombstoned { changed } => {
            format!("tombstoned{}\n", if changed { "" } else { ": unchanged" })
        }
        Outcome::Rejected(rejection) => match &rejection {
            Rejection::InvalidRange { covering: Some((from, to)), .. } => {
                format!("rejected: {rejection} (covering {from}..{to})\n")
            }
            Rejection::TooManyKeys { retry_after_ms } => {
                format!("rejected: {rejection} (retry in {retry_after_ms} ms)\n")
            }
            _ => format!("rejected: {rejection}\n"),
        },
        Outcome::Settled { .. } => unreachable!("settled() prints these"),
        other => unreachable!("no script does that: {other:?}"),
    }
}

fn window(real: &Harness, bodies: &[Bytes], options: &Options) -> String {
    let explain = options.text("explain").is_some();
    let query = WindowQuery {
        budget_tokens: options.number("budget"),
        at_version: options.number("at_version"),
        explain,
        ..WindowQuery::default()
    };
    let plan = match real.window(&query) {
        Ok(plan) => plan,
        Err(error) => return format!("error: {error}\n"),
    };
    let mut out = format!("version {}, {} tokens", plan.version, plan.used_tokens);
    out.push_str(if plan.needs_compaction { ", needs compaction\n" } else { "\n" });
    for segment in &plan.segments {
        match segment {
            Segment::Summary { from_seq, to_seq } => writeln!(out, "summary {from_seq}..{to_seq}").unwrap(),
            Segment::Live { from_seq, to_seq } => writeln!(out, "live {from_seq}..{to_seq}").unwrap(),
        }
    }
    if options.text("bodies").is_some() {
        plan.messages.iter().for_each(|message| out.push_str(&render(message, bodies)));
    }
    for LeftOut { from_seq, to_seq, reason } in &plan.left_out {
        writeln!(out, "left out {from_seq}..{to_seq}: {}", reason.as_str()).unwrap();
    }
    out
}

fn render(message: &PlannedMessage, bodies: &[Bytes]) -> String {
    let body = bodies.iter().find(|body| crc32c::crc32c(body) == message.location.crc).unwrap();
    let body_of = |crc| bodies.iter().find(|body| crc32c::crc32c(body) == crc).unwrap().clone();
    let body = match &message.edit {
        Edit::Whole | Edit::Marker => body.clone(),
        Edit::Parts { parts, calls } => {
            let calls: Vec<_> = calls.iter().map(|call| (body_of(call.location.crc), call.part)).collect();
            render_edited(body, parts, &calls).unwrap()
        }
    };
    let to_seq = message.to_seq.map(|to_seq| format!("..{to_seq}")).unwrap_or_default();
    format!("  {}{to_seq} ({} tokens): {}", message.seq, message.token_count, text_of(&body))
}

fn events(real: &Harness, options: &Options) -> String {
    let range = EventRange {
        from_seq: options.number("from").unwrap_or(1),
        to_seq: options.number("to").unwrap_or(u64::MAX),
        newest_first: options.text("newest_first").is_some(),
        limit: options.number("limit").unwrap_or(100) as usize,
        limit_bytes: u64::MAX,
    };
    let page = plan_events(real.current(), &real.id, &real.store, &range).unwrap();
    let seqs: Vec<String> = page.iter().map(|event| event.seq.to_string()).collect();
    format!("events: {}\n", seqs.join(" "))
}

fn changes(real: &Harness, options: &Options) -> String {
    let after = options.number("after").unwrap_or(0);
    let items = changes_after(real.current(), &real.id, &real.store, after, 1_000, u64::MAX).unwrap();
    let line = |item: &StreamedVersion<EventRef>| match *item {
        StreamedVersion::Event { version, event } => format!("{version}: event {}\n", event.seq),
        StreamedVersion::Compaction { version, from_seq, to_seq, .. } => {
            format!("{version}: compaction {from_seq}..{to_seq}\n")
        }
        StreamedVersion::Settings { version } => format!("{version}: Settings\n"),
        StreamedVersion::Tombstoned { version } => format!("{version}: Tombstoned\n"),
        other => format!("{other:?}\n"),
    };
    items.iter().map(line).collect()
}
