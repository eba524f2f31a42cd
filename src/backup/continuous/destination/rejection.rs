//! Explains an error response of a bucket: its cause, the setting that cures it, and the storage's message.
//!
//! S3 repeats the access key and the session token when it rejects them. So only a response's code and
//! message are shown, without the configured secrets, and without any word that looks like a credential.

use http::StatusCode;

use super::MAKE_ROOM;
use crate::backup::{StorageError, StorageFault};
use crate::text::on_one_line;

const MESSAGE_CHARS_MAX: usize = 400;
const HIDDEN: &str = "***";
/// The length of an access key of Amazon's. Other credentials are longer.
const CREDENTIAL_CHARS_MIN: usize = 20;
/// A longer word is not the name of a permission or an error code.
const NAME_CHARS_MAX: usize = 36;

const NEEDS_CHECKSUM: &str =
    "the storage rejected the upload. If the bucket has Object Lock, set AWS_CHECKSUM_ALGORITHM=sha256";
pub(super) const OTHER_REGION: &str = "the bucket is probably in another region: check AWS_REGION";
const NEEDS_HOST: &str = "the storage expects the bucket's name in the host: set AWS_VIRTUAL_HOSTED_STYLE_REQUEST=true, and the bucket's own URL in AWS_ENDPOINT_URL";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    List,
    Write,
    Other,
}

pub(super) struct Rejection<'a> {
    pub(super) operation: Operation,
    pub(super) status: StatusCode,
    /// The response's body: XML, unless a proxy has responded.
    pub(super) body: &'a str,
}

impl Rejection<'_> {
    pub(super) fn describe(&self, credential_variables: &str, secrets: &[String]) -> StorageError {
        let code = self.element("Code").filter(|code| code.chars().all(|c| c.is_ascii_alphanumeric()));
        let (fault, cause) = self.cause(code.unwrap_or_default(), credential_variables);
        let code = code.or(self.status.canonical_reason()).unwrap_or_default();
        let message = self.element("Message").map(|message| format!(": {}", shown(message, secrets)));
        fault.because(format!("{cause} ({} {code}{})", self.status.as_u16(), message.unwrap_or_default()))
    }

    fn cause(&self, code: &str, credential_variables: &str) -> (StorageFault, String) {
        use StorageFault::{Denied, Full, NotFound, Other};

        let (fault, cause) = match (self.status, code) {
            (_, "NoSuchBucket") => (NotFound, "the bucket does not exist: create it, or correct its name"),
            // The storage has taken the bucket's name in the path for the name of a file.
            (_, "NoSuchKey") if self.operation == Operation::List => (Other, NEEDS_HOST),
            (_, "SecondLevelDomainForbidden" | "PathStyleDomainForbidden" | "VirtualHostDomainRequired") => {
                (Other, NEEDS_HOST)
            }
            (_, "NoSuchKey") => (NotFound, "it does not exist"),
            (_, "InvalidRequest" | "MissingContentMD5") if self.operation == Operation::Write => {
                (Other, NEEDS_CHECKSUM)
            }
            (_, "RequestTimeTooSkewed") => {
                (Other, "this machine's clock differs too much from the storage's")
            }
            (_, "AuthorizationHeaderMalformed" | "IllegalLocationConstraintException") => {
                (Other, OTHER_REGION)
            }
            (_, "InvalidAccessKeyId" | "SignatureDoesNotMatch" | "InvalidToken" | "ExpiredToken")
            | (StatusCode::UNAUTHORIZED, _) => {
                return (
                    Denied,
                    format!("the credentials are wrong or have expired: check {credential_variables}"),
                );
            }
            (_, "QuotaExceeded" | "XMinioAdminBucketQuotaExceeded")
            | (StatusCode::INSUFFICIENT_STORAGE, _) => {
                return (Full, format!("the bucket is full: {MAKE_ROOM}"));
            }
            (StatusCode::FORBIDDEN, _) => (Denied, "the credentials lack this permission"),
            _ => (Other, "the storage rejected the request"),
        };
        (fault, cause.to_owned())
    }

    /// The text of the first element with this name, unless it is empty.
    fn element(&self, name: &str) -> Option<&str> {
        let (_, rest) = self.body.split_once(&format!("<{name}>"))?;
        let (text, _) = rest.split_once(&format!("</{name}>"))?;
        Some(text.trim()).filter(|text| !text.is_empty())
    }
}

/// Returns a storage's message as it may be logged.
fn shown(message: &str, secrets: &[String]) -> String {
    let entities = [("&quot;", "\""), ("&#34;", "\""), ("&apos;", "'"), ("&#39;", "'"), ("&amp;", "&")];
    let mut message =
        entities.iter().fold(message.to_owned(), |text, (entity, plain)| text.replace(entity, plain));
    // Replace the longest secret first, since one secret may contain another.
    let mut secrets = Vec::from_iter(secrets);
    secrets.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
    for secret in secrets {
        message = message.replace(secret, HIDDEN);
    }
    let is_in_word = |c: char| c.is_ascii_alphanumeric() || "+/=%_".contains(c);
    let mut text = String::new();
    for piece in message.split_inclusive(|c| !is_in_word(c)) {
        let word = piece.trim_end_matches(|c| !is_in_word(c));
        text += if is_like_credential(word) { HIDDEN } else { word };
        text += &piece[word.len()..];
    }
    on_one_line(&text).chars().take(MESSAGE_CHARS_MAX).collect()
}

fn is_like_credential(word: &str) -> bool {
    let is_name = word.len() <= NAME_CHARS_MAX
        && word.contains(|c: char| c.is_ascii_lowercase())
        && !word.contains(|c: char| c.is_ascii_digit());
    word.len() >= CREDENTIAL_CHARS_MIN && !is_name
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_keeps_its_names_and_loses_its_credentials() {
        let plain =
            "arn:aws:iam::123456789012:user/backups lacks s3:AbortMultipartUpload, or x-amz-checksum-sha256.";
        assert_eq!(shown(plain, &[]), plain);
        let secrets = ["admin".to_owned(), "admin-password".to_owned()];
        for secret in
            ["admin", "admin-password", "ASIAQWERTYUIOPASDFGH", "IQoJb3JpZ2luX2VjE%2F%2F/wEaCXVz+LW=="]
        {
            assert_eq!(
                shown(&format!("Key &quot;{secret}&quot; is unknown"), &secrets),
                "Key \"***\" is unknown"
            );
        }
    }
}
