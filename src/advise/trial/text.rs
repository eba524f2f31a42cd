//! Request bodies: messages of a given size in English-like text, which gives the tokenizer realistic work.
//!
//! The same arguments give the same text, so every run sends the same bytes.

/// Common words, which tokenizers treat like prose.
const WORDS: &[&str] = &[
    "the",
    "order",
    "arrived",
    "late",
    "because",
    "warehouse",
    "moved",
    "and",
    "nobody",
    "updated",
    "our",
    "tracking",
    "page",
    "could",
    "you",
    "please",
    "check",
    "whether",
    "refund",
    "was",
    "already",
    "issued",
    "for",
    "invoice",
    "number",
    "seventeen",
    "customer",
    "mentioned",
    "that",
    "replacement",
    "parts",
    "should",
    "ship",
    "before",
    "Friday",
    "otherwise",
    "they",
    "would",
    "rather",
    "cancel",
    "subscription",
    "entirely",
    "thanks",
    "looking",
    "into",
    "this",
    "again",
];

/// xorshift64*: a small generator with a seed, good enough to choose words.
#[derive(Debug, Clone)]
pub struct Random(u64);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0 ^= self.0 >> 12;
        self.0 ^= self.0 << 25;
        self.0 ^= self.0 >> 27;
        (self.0.wrapping_mul(0x2545_F491_4F6C_DD1D) >> 33) % bound
    }
}

/// Exactly `len` ASCII bytes of prose that needs no escaping in JSON.
pub fn prose(random: &mut Random, len: usize) -> String {
    let mut text = String::with_capacity(len + 16);
    while text.len() < len {
        if !text.is_empty() {
            text.push(' ');
        }
        text.push_str(WORDS[random.below(WORDS.len() as u64) as usize]);
    }
    text.truncate(len);
    text
}

/// One event of `message_bytes` bytes of JSON, with or without its own token count. An event with an empty
/// text is the smallest.
fn event(random: &mut Random, message_bytes: usize, own_token_count: bool) -> String {
    const FRAME: &str = r#"{"role":"user","parts":[{"type":"text","text":""}]}"#;
    let text = prose(random, message_bytes.saturating_sub(FRAME.len()));
    let count =
        if own_token_count { format!(r#","token_count":{}"#, message_bytes / 5) } else { String::new() };
    format!(r#"{{"role":"user","parts":[{{"type":"text","text":"{text}"}}]{count}}}"#)
}

/// The body of an append of `events` messages. One message uses the single form, more use the batch form.
pub fn append_body(
    random: &mut Random,
    events: usize,
    message_bytes: usize,
    own_token_count: bool,
) -> Vec<u8> {
    if events == 1 {
        return format!(r#"{{"event":{}}}"#, event(random, message_bytes, own_token_count)).into_bytes();
    }
    let events: Vec<String> = (0..events).map(|_| event(random, message_bytes, own_token_count)).collect();
    format!(r#"{{"events":[{}]}}"#, events.join(",")).into_bytes()
}
