use std::time::Instant;

use proptest::prelude::*;

use super::*;

fn expected(text: &str) -> (usize, usize) {
    let count = |bpe: &tiktoken_rs::CoreBPE| bpe.count_ordinary(text);
    (count(tiktoken_rs::o200k_base_singleton()), count(tiktoken_rs::cl100k_base_singleton()))
}

fn counted(text: &str) -> (usize, usize) {
    (O200K.count(text), CL100K.count(text))
}

/// Characters of one script or kind. The test texts are mixtures of them.
const ALPHABETS: [&str; 24] = [
    "abcdefghijklmnopqrstuvwxyz",
    "etaoinshr",
    "ABCDEFGHIJKLMNOPQRSTUVWXYZ",
    "aAbBtTsSdDmM",
    "0123456789",
    " ",
    " \t",
    "\n",
    "\r\n \t",
    "\u{a0}\u{2003}\u{3000}\u{85}\u{2028}",
    ".,;:!?-_()[]{}<>/\\|@#$%^&*+=~`\"",
    "/\n",
    "àéîõüßñçÀÉÎÕÜſ",
    "абвгдежзийАБВГДЕ",
    "αβγδεζΑΒΓΔῳǅǲ",
    "بتثجحخدذرزسشةً",
    "אבגדהוזחטי",
    "अआइकखगघचछज्िीु",
    "กขคงจฉชซ่้า",
    "的一是不了人我在有他这中大来上国",
    "あいうえおカキクケコー々",
    "가나다라마바사한국어",
    "😀👍🏽👨👩\u{200d}\u{fe0f}❤🇩🇰",
    "\u{301}\u{308}\u{20d0}٣५Ⅷ½²\0\u{7f}\u{200b}\u{feff}",
];

fn run() -> impl Strategy<Value = String> {
    let of_alphabet = (0..ALPHABETS.len(), prop::collection::vec(any::<prop::sample::Index>(), 1..9))
        .prop_map(|(alphabet, positions)| {
            let chars: Vec<char> = ALPHABETS[alphabet].chars().collect();
            positions.iter().map(|position| *position.get(&chars)).collect::<String>()
        });
    let word = prop::sample::select(vec![
        " the",
        " don't",
        "I'LL",
        "we'Re",
        "'tis",
        " naïve",
        "'ſ",
        "HTTPServer",
        " https://",
        "  ",
        "\r\n\r\n",
        "\n  ",
        " internationalization",
        "0x1F600",
        "...",
        " ===",
        "//\n",
        "();\n\n",
        "{\"a\":",
        "中文A",
        "éA's",
    ]);
    prop_oneof![6 => of_alphabet, 3 => word.prop_map(str::to_owned), 1 => any::<char>().prop_map(String::from)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(1_500))]

    #[test]
    fn mixtures_of_all_scripts_count_as_published(runs in prop::collection::vec(run(), 0..14)) {
        let text = runs.concat();
        prop_assert_eq!(counted(&text), expected(&text));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// Pieces of up to some thousand bytes, so that every way of merging is used.
    #[test]
    fn long_pieces_count_as_published(unit in run(), other in run(), times in 1usize..300) {
        for text in [unit.repeat(times), format!("{}{}", unit.repeat(times / 2), other.repeat(times))] {
            prop_assert_eq!(counted(&text), expected(&text));
        }
    }
}

#[test]
fn random_letters_count_as_published() {
    let mut state = 1u32;
    let mut letter = || {
        state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        char::from(b'a' + (state >> 16) as u8 % 26)
    };
    for len in [2, 5, 8, 9, 16, 17, 31, 32, 33, 63, 64, 65, 255, 256, 257, 258, 1_000, 20_000] {
        let text: String = std::iter::repeat_with(&mut letter).take(len).collect();
        assert_eq!(counted(&text), expected(&text), "{len}");
    }
}

#[test]
fn time_and_tokens_grow_in_proportion_to_the_text() {
    let bytes = 512 << 10;
    for unit in [
        "a", "A", " ", "\n", "\t ", "0", "!", "-", "aA", "' ", "é", "字", "\u{200d}", "\u{301}", "😀", "Aa中",
    ] {
        let text = unit.repeat(bytes / unit.len());
        let started = Instant::now();
        let tokens = O200K.count(&text);
        // This takes seconds on a busy machine. It would take hours if time grew with the square of the text.
        assert!(started.elapsed().as_secs() < 300, "{unit:?} took {:?}", started.elapsed());
        // Repeated text is split and merged in the same way throughout. Only the ends make a difference of a
        // few tokens.
        let tenth = O200K.count(&unit.repeat(bytes / 10 / unit.len()));
        assert!(tokens.abs_diff(10 * tenth) <= 40 + tokens / 1_000, "{unit:?}: {tokens}, a tenth {tenth}");
    }
}

/// Takes 40 seconds or more.
#[test]
#[ignore = "slow: every character of Unicode"]
fn every_character_counts_as_published_next_to_others() {
    for char in (0..=0x10_ffffu32).filter_map(char::from_u32) {
        for text in [format!("{char}"), format!("a{char}B {char}{char}c 1{char}2\n{char} \t{char}'s")] {
            assert_eq!(counted(&text), expected(&text), "{text:?}");
        }
    }
}
