//! Decides when the count of a model replaces a higher stored count.
//!
//! Prices of files differ widely: a page of a PDF costs 1,515 tokens with GPT-4o, and 560 with Gemini 3. So
//! the server's estimate for another model must not keep a file out of a window. A client's own count may
//! know more, such as the size of a linked file, and stays. The log does not record who has counted a
//! message, so a count is taken for the server's if the server arrives at the same number again.

use super::Estimator;
use super::visible::Visible;
use crate::providers::ai_sdk::v4::Outside;
use crate::stored::Stored;

impl Estimator {
    /// Whether `stored_tokens` is this estimator's count of a stored message with a file that costs `model`
    /// less.
    pub fn has_overpriced_file(&self, body: &str, stored_tokens: u32, model: &Estimator) -> bool {
        let Some(stored) = Stored::read(body) else { return false };
        let price = |part: &str, by: &Estimator| Visible::of(part, &by.model).other_tokens;
        let is_cheaper = |part: &str| price(part, model) < price(part, self);
        let mut attachments = Outside::of_stored(&stored).into_iter().flat_map(Outside::as_parts);
        (stored.parts.iter().copied().any(is_cheaper) || attachments.any(|part| is_cheaper(&part)))
            && self.measure_stored(body).is_some_and(|count| count.total == stored_tokens)
    }
}
