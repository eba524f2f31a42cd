//! Reads the names of open models, in lower case. Each host spells them differently.

pub(super) fn is_r1(name: &str) -> bool {
    ["deepseek-r1", "deepseek.r1", "deepseek_r1"].iter().any(|spelling| name.contains(spelling))
}

/// Whether the name has a number of parameters, such as `32b`.
pub(super) fn has_size(name: &str) -> bool {
    let is_size =
        |word: &str| word.strip_suffix('b').is_some_and(|it| it.ends_with(|c: char| c.is_ascii_digit()));
    name.split(|char: char| !char.is_ascii_alphanumeric()).any(is_size)
}

/// Major and minor version in names such as `qwen3.5-9b`, `qwen3p5`, `qwen3-5-9b`, `qwen35` and
/// `gemma-4-31b`. In `gemma-7b`, `qwen3-8b` and `qwen3-1.7b`, the last number is a size.
pub(super) fn version_after(family: &str, name: &str) -> Option<(u8, u8)> {
    let version = name.rsplit_once(family)?.1.trim_start_matches(['-', '_']);
    let (major, minor) = match version.as_bytes() {
        [_, b'b', ..] | [_, b'0'..=b'9', b'0'..=b'9' | b'b', ..] => return None,
        [major, minor @ b'0'..=b'9', ..] => (*major, *minor),
        [major, b'.' | b'p' | b'-' | b'_', minor @ b'0'..=b'9', rest @ ..] => match rest {
            [b'0'..=b'9' | b'b', ..] | [b'.' | b'p', b'0'..=b'9', ..] => (*major, b'0'),
            _ => (*major, *minor),
        },
        [major, ..] => (*major, b'0'),
        [] => return None,
    };
    major.is_ascii_digit().then(|| (major - b'0', minor - b'0'))
}
