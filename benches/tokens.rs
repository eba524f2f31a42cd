//! How fast tokens are counted, compared with tiktoken-rs in the same run: `cargo bench --bench tokens`.
//!
//! The texts are random sentences of common words, and the repository's own pages and code. Both libraries
//! count each text in turns, and the shortest time of each counts, because other work on the machine only
//! makes times longer. Different counts are an error.

#![allow(clippy::print_stdout, reason = "it prints a table")]

use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::time::Instant;

use fastpaca::tokens::Estimator;

const CORPUS_BYTES: usize = 64 << 10;
const ROUNDS: usize = 40;

const ENGLISH: &str = "the of and to a in is that it was for on are with as be this have from or had by not but what \
    all were when we there can an your which their said if do will each about how up out them then she many some so \
    these would other into has more her two like him see time could no make than first been its who now people my made \
    over did down only way find use may water long little very after words called just where most know morning letter \
    meeting customer delivery invoice warehouse schedule question answer appointment passport neighbour kitchen \
    unfortunately nevertheless approximately recommendation thunderstorm Margaret Copenhagen Thursday cancellation \
    reimbursement veterinarian pomegranate";
const CHINESE: &str = "我们 今天 下午 去 图书馆 看书 因为 天气 很好 他 已经 把 报告 发给 经理 了 请 帮我 预订 一张 到 上海 的 火车票 这个 问题 \
    比较 复杂 需要 更多 时间 谢谢 您的 耐心 等待 。 , 数据库 服务器";
const JAPANESE: &str = "昨日 は 雨 が 降った ので 、 家 で 本 を 読みました 。 明日 の 会議 に 参加 できますか ご注文 ありがとう ございます サーバー \
    エラー データ ください 東京 から 京都 まで 新幹線";
const KOREAN: &str = "오늘은 날씨가 좋아서 공원에 갔습니다. 내일 회의는 몇 시에 시작하나요? 주문하신 상품이 도착했습니다. 감사합니다 서울에서 부산까지 \
    기차를 타고 데이터베이스 서버";
const ARABIC: &str = "ذهبت إلى السوق في الصباح واشتريت بعض الفواكه والخضروات. هل يمكنك مساعدتي في حجز تذكرة الطائرة؟ شكرا جزيلا على \
    المساعدة العمل المدينة الكتاب";
const HINDI: &str = "आज मौसम बहुत अच्छा है और हम बाज़ार जा रहे हैं। क्या आप मेरी टिकट बुक कर सकते हैं? धन्यवाद आपका आदेश पहुँच गया है \
    किताब पुस्तकालय समय";
const RUSSIAN: &str = "сегодня мы пошли в библиотеку потому что погода была хорошая можете ли вы помочь мне заказать билет спасибо за \
    ожидание сервер доставка понедельник";
const EMOJI: &str = "😀 👍🏽 👨‍👩‍👧‍👦 ❤️ 🎉🎉 🇩🇰 🏳️‍🌈 🤷🏻‍♀️ ok lol 😂😂😂 ✅ 1️⃣ 🚀";

/// Random numbers, the same in every run.
struct Chance(u64);

impl Chance {
    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        ((self.0 >> 33) as usize) % bound
    }

    /// A random word. Earlier ones are more frequent, as in natural language.
    fn of<'a>(&mut self, words: &[&'a str]) -> &'a str {
        let bound = self.below(words.len()) + 1;
        words[self.below(bound)]
    }
}

fn main() {
    let estimator = Estimator::parse("tiktoken:gpt-4o").expect("the default estimator");
    let theirs = tiktoken_rs::o200k_base_singleton();
    println!("{:<28} {:>10} {:>10} {:>7}", "text", "MB/s", "tiktoken", "ratio");
    let only = std::env::args().nth(1).filter(|only| !only.starts_with('-')).unwrap_or_default();
    for (name, text) in corpora().into_iter().filter(|(name, _)| name.contains(&only)) {
        let ours = estimator.count(&text) as usize;
        let expected = theirs.count_ordinary(&text);
        assert_eq!(ours, expected, "{name}");
        let mut our_times = Vec::new();
        let mut their_times = Vec::new();
        for _ in 0..ROUNDS {
            our_times.push(seconds(|| estimator.count(black_box(&text)) as usize));
            their_times.push(seconds(|| theirs.count_ordinary(black_box(&text))));
        }
        let our_time = least(our_times);
        let their_time = least(their_times);
        let speed = |time: f64| text.len() as f64 / time / 1e6;
        println!(
            "{name:<28} {:>10.1} {:>10.1} {:>7.1}",
            speed(our_time),
            speed(their_time),
            their_time / our_time
        );
    }
}

fn seconds(count: impl Fn() -> usize) -> f64 {
    let started = Instant::now();
    black_box(count());
    started.elapsed().as_secs_f64()
}

fn least(times: Vec<f64>) -> f64 {
    times.into_iter().fold(f64::INFINITY, f64::min)
}

fn corpora() -> Vec<(&'static str, String)> {
    let run = |unit: &str| unit.repeat(CORPUS_BYTES / 2 / unit.len());
    vec![
        ("English prose", sentences(ENGLISH, " ")),
        ("pages of this repository", files("docs", "md")),
        ("code of this repository", files("src", "rs")),
        ("JSON", json()),
        ("Chinese", sentences(CHINESE, "")),
        ("Japanese", sentences(JAPANESE, "")),
        ("Korean", sentences(KOREAN, " ")),
        ("Arabic", sentences(ARABIC, " ")),
        ("Hindi", sentences(HINDI, " ")),
        ("Russian", sentences(RUSSIAN, " ")),
        ("emoji", sentences(EMOJI, " ")),
        ("any characters", characters(|_| true)),
        ("letters without spaces", characters(|char| char.is_ascii_lowercase())),
        ("base64", characters(|char| char.is_ascii_alphanumeric())),
        ("one letter", run("a")),
        ("one capital letter", run("A")),
        ("dashes", run("-")),
        ("spaces", run(" ")),
        ("line breaks", run("\n")),
        ("spaces and line breaks", run("  \n\t")),
    ]
}

/// Random sentences of five to twenty words.
fn sentences(words: &str, between: &str) -> String {
    let words: Vec<&str> = words.split_whitespace().collect();
    let mut chance = Chance(1);
    let mut text = String::new();
    while text.len() < CORPUS_BYTES {
        for _ in 0..5 + chance.below(16) {
            text.push_str(chance.of(&words));
            text.push_str([between, between, between, between, ", "][chance.below(5)]);
        }
        text.push_str([". ", "? ", ".\n\n"][chance.below(3)]);
    }
    text
}

fn json() -> String {
    let words: Vec<&str> = ENGLISH.split_whitespace().collect();
    let mut chance = Chance(2);
    let mut text = String::new();
    while text.len() < CORPUS_BYTES {
        let id = chance.below(1 << 30);
        let price = chance.below(100_000);
        let name = chance.of(&words);
        let flag = chance.below(2) == 0;
        text += &format!(
            "{{\"id\":{id},\"item_name\":\"{name}\",\"inStock\":{flag},\"price\":{price}.5,\"tags\":[\"{name}\",null]}},"
        );
    }
    text
}

/// Random characters of all of Unicode, or of ASCII only.
fn characters(is_wanted: fn(char) -> bool) -> String {
    let mut chance = Chance(3);
    let bound = if is_wanted('é') { 0x11_0000 } else { 0x80 };
    let chars = std::iter::repeat_with(|| char::from_u32(chance.below(bound) as u32));
    chars.flatten().filter(|char| is_wanted(*char)).take(CORPUS_BYTES / 2).collect()
}

/// The contents of the first files with this extension below a folder of the repository.
fn files(folder: &str, ending: &str) -> String {
    let mut text = String::new();
    let mut folders = vec![Path::new(env!("CARGO_MANIFEST_DIR")).join(folder)];
    while let Some(folder) = folders.pop() {
        let entries = fs::read_dir(&folder).expect("a folder of the repository").flatten();
        let mut paths: Vec<_> = entries.map(|entry| entry.path()).collect();
        paths.sort();
        for path in paths {
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|its| its == ending) && text.len() < CORPUS_BYTES {
                text += &fs::read_to_string(path).expect("text");
            }
        }
    }
    text
}
