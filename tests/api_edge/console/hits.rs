//! A filter finds its conversations, and a hit opens with its word in view.

use futures_util::{StreamExt, stream};
use reqwest::Method;
use serde_json::json;
use support::messages::{calling, said, tool_result, user};

use super::operator::Operator;

/// A PNG that is 1 pixel wide and 400 pixels high.
const TALL_PNG: &str =
    "iVBORw0KGgoAAAANSUhEUgAAAAEAAAGQAQAAAABHIzd2AAAAEElEQVR42mNgGAWjYBTgAgADIAABcTP5ZAAAAABJRU5ErkJggg==";

/// An expression for the marked word of the log, if nothing hides it and every picture has its height.
const MARK_IN_VIEW: &str = "((mark) => {
    if (!mark || [...document.images].some((image) => !image.complete)) return null;
    const {left, top, height} = mark.getClientRects()[0];
    return document.elementFromPoint(left + 1, top + height / 2) === mark && mark.textContent;
})(document.querySelector('[role=log] mark'))";

/// Searches the list for a word, follows the hit, and waits until the word is in view at each width.
async fn opens_at(operator: &mut Operator, word: &str) {
    for (width, height) in [(1280, 800), (360, 740)] {
        operator.page.resize(width, height).await;
        operator.open(&format!("conversations?q={word}")).await;
        operator.page.click(".conversations a", "chat").await;
        operator.page.until(&format!("{MARK_IN_VIEW} === {word:?}")).await;
    }
}

#[tokio::test]
async fn a_filter_reads_on_past_pages_without_a_match() {
    let Some(mut operator) = Operator::new().await else { return };
    operator.send(Method::PUT, "old", json!({"metadata": {"topic": "lease"}})).await;
    // One page of a filtered listing scans 2,000 conversations.
    let create = async |number| operator.client.create(&format!("new-{number}")).await;
    stream::iter(0..2_100).for_each_concurrent(32, create).await;
    let page = operator.client.get("/v1/conversations?order=updated&metadata.topic=lease").await;
    assert_eq!(page.json["conversations"], json!([]));

    operator.open("conversations?metadata=topic%3Dlease").await;
    operator.sees("topic=lease").await;
    operator.sees("1 conversation").await;
}

#[tokio::test]
async fn a_hit_is_in_view_below_tall_pictures() {
    let Some(mut operator) = Operator::new().await else { return };
    let image =
        json!({"type": "image_url", "image_url": {"url": format!("data:image/png;base64,{TALL_PNG}")}});
    let pictures = json!({"role": "user", "content": vec![image; 4]});
    operator.append([pictures.clone(), said("assistant", "That is a giraffe."), pictures]).await;
    opens_at(&mut operator, "giraffe").await;
}

#[tokio::test]
async fn a_hit_is_unfolded_wherever_its_message_has_it() {
    let Some(mut operator) = Operator::new().await else { return };
    let on_line_31 = |word: &str| format!("{0}{word}\n{0}", "Another line\n".repeat(30));
    let thought = json!({"type": "reasoning", "text": on_line_31("okapi")});
    operator
        .append([
            user("Animals?"),
            calling("a", "find"),
            tool_result("a", &on_line_31("zebra")),
            json!({"role": "assistant", "parts": [thought]}),
            said("assistant", &on_line_31("giraffe")),
            user("More?"),
        ])
        .await;
    for word in ["zebra", "okapi", "giraffe"] {
        opens_at(&mut operator, word).await;
    }

    operator.reply().await;
    operator.open("conversations/chat/7/sent?word=giraffe").await;
    operator.page.click(".found a", "#5").await;
    operator.page.until(&format!("{MARK_IN_VIEW} === 'giraffe'")).await;
    assert_eq!(operator.page.complaints, [""; 0]);
}
