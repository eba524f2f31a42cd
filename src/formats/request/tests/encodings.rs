//! Decodes the files of `encodings.txt`, which explains its own lines.

use encoding_rs::{Encoding, UTF_16BE, UTF_16LE};

use super::super::charset::decode;

fn encoded(text: &str, encoding: &'static Encoding) -> Vec<u8> {
    if encoding == UTF_16LE {
        text.encode_utf16().flat_map(u16::to_le_bytes).collect()
    } else if encoding == UTF_16BE {
        text.encode_utf16().flat_map(u16::to_be_bytes).collect()
    } else {
        encoding.encode(text).0.into_owned()
    }
}

/// The bytes of a file, and its declared charset.
fn saved<'a>(text: &str, label: &'a str, events: &str) -> (Vec<u8>, Option<&'a str>) {
    let encoding = Encoding::for_label(label.as_bytes()).unwrap();
    let mut bytes = encoded(text, encoding);
    let mut charset = None;
    for event in events.split(' ') {
        match event {
            "whole" => {}
            "marked" => bytes = encoded(&format!("\u{feff}{text}"), encoding),
            "declared" => charset = Some(label),
            "ascii" => charset = Some("us-ascii"),
            "cut" => bytes.push(encoded("語", encoding)[0]),
            "stray" => bytes.insert(bytes.len() - 1, 0xff),
            "padded" => bytes.extend([0; 512]),
            "hole" => bytes = [&bytes[..], &[0; 512], &bytes[..]].concat(),
            _ => panic!("unknown event {event:?}"),
        }
    }
    (bytes, charset)
}

#[test]
fn ordinary_files_keep_their_text() {
    let lines =
        include_str!("encodings.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let mut wrong = Vec::new();
    for line in lines {
        let fields = Vec::from_iter(line.splitn(3, '|').map(str::trim));
        let text: String = serde_json::from_str(&format!("\"{}\"", fields[2])).unwrap();
        let (bytes, charset) = saved(&text, fields[0], fields[1]);
        let read = decode(bytes, charset).map(|file| file.text);
        // Damage may leave a replacement character.
        if !read.as_ref().is_some_and(|read| read.replace('\u{fffd}', "").contains(&text)) {
            wrong.push(format!("{line}: {read:?}"));
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}
