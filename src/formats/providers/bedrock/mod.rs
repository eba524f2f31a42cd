//! Bedrock Converse.

#[cfg(any(test, feature = "rules"))]
mod rules;
mod stream;
mod write;

use super::{BREAKPOINTS, CallShape, FEW_IMAGES, MediaLimits, Provider};

pub(super) static PROVIDER: Provider = Provider {
    media: MediaLimits { images: FEW_IMAGES, documents: 5, image_bytes: 5 << 20, document_bytes: 6 << 20 },
    calls: CallShape {
        fields: [&["toolUse", "toolUseId"], &["toolUse", "name"], &["toolUse", "input"]],
        result_fields: [&["toolResult", "toolUseId"], &[]],
        id_bytes_max: 64,
        has_plain_ids: true,
        has_plain_names: true,
        has_encoded_input: false,
    },
    stored_breakpoints: Some(BREAKPOINTS),
    write: |out, messages, arranged, _| write::write(out, messages, arranged),
    stream: stream::STREAM,
    #[cfg(any(test, feature = "rules"))]
    check: rules::check,
};
