//! Removes tool approvals from a stored message, for a copy that another user continues. An SDK runs an
//! approved call as soon as it receives the approval, so the copy could run the tool again. Denials are kept,
//! since they run nothing.

use std::borrow::Cow;

use crate::json::fields::with_field;
use crate::json::{get_field, items};
use crate::stored::kind;

/// The message without its approvals. `None` if it has nothing else.
pub fn without_approvals(body: &str) -> Option<Cow<'_, str>> {
    let Some(parts) = get_field(body, "parts").filter(|parts| parts.contains("approv")) else {
        return Some(body.into());
    };
    with_parts(body, &Vec::from_iter(items(parts).filter_map(unapproved)))
}

/// The message without the parts at some positions. `None` if it has no others.
pub fn without_parts(body: &str, is_left_out: impl Fn(usize) -> bool) -> Option<Cow<'_, str>> {
    let parts = Vec::from_iter(get_field(body, "parts").into_iter().flat_map(items));
    let kept = parts.iter().enumerate().filter(|(position, _)| !is_left_out(*position));
    let kept = Vec::from_iter(kept.map(|(_, part)| Cow::Borrowed(*part)));
    if kept.len() == parts.len() { Some(body.into()) } else { with_parts(body, &kept) }
}

fn with_parts<'a>(body: &str, kept: &[Cow<'_, str>]) -> Option<Cow<'a, str>> {
    if kept.is_empty() {
        return None;
    }
    let message = with_field(body, &["parts"], Some(&format!("[{}]", kept.join(","))));
    Some(message[1..message.len() - 1].to_owned().into())
}

/// Returns the part without its approval. `None` if the whole part is an approval.
fn unapproved(part: &str) -> Option<Cow<'_, str>> {
    let is_true = |object, name| get_field(object, name) == Some("true");
    match &*kind(part) {
        "tool-approval-response" if is_true(part, "approved") => None,
        "mcp_approval_response" if is_true(part, "approve") => None,
        _ if get_field(part, "state") == Some(r#""approval-responded""#)
            && get_field(part, "approval").is_some_and(|approval| is_true(approval, "approved")) =>
        {
            let part = with_field(part, &["state"], Some(r#""approval-requested""#));
            let part = with_field(&part, &["approval", "approved"], None);
            Some(with_field(&part, &["approval", "reason"], None).into())
        }
        _ => Some(part.into()),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn parts_left(parts: &Value) -> Option<Value> {
        let body = format!(r#""role":"tool","parts":{parts},"metadata":{{}}"#);
        let left = format!("{{{}}}", without_approvals(&body)?);
        Some(serde_json::from_str::<Value>(&left).unwrap()["parts"].take())
    }

    #[test]
    fn approvals_go_and_refusals_stay() {
        for is_approved in [true, false] {
            let approval = json!({"id": "a", "approved": is_approved, "reason": "why"});
            let call = json!([{"type": "tool-pay", "state": "approval-responded", "approval": approval}]);
            let waiting =
                json!([{"type": "tool-pay", "state": "approval-requested", "approval": {"id": "a"}}]);
            assert_eq!(parts_left(&call), Some(if is_approved { waiting } else { call.clone() }));
            for response in [
                json!([{"type": "tool-approval-response", "approvalId": "a", "approved": is_approved}]),
                json!([{"type": "mcp_approval_response", "approval_request_id": "a", "approve": is_approved}]),
            ] {
                assert_eq!(parts_left(&response), (!is_approved).then_some(response.clone()));
            }
        }
    }
}
