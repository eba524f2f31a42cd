//! Lists the conversations of a cluster page by page, by default in the order of their ids.

use super::rescue::Rescue;
use super::responses::{Described, Page};
use super::{Client, ClientError, encoded};
use crate::api::cursor;

pub(crate) const PATH: &str = "/v1/conversations";
/// Conversations asked for at a time.
const PAGE: usize = 500;

/// A position in the listing.
pub(crate) struct Listing<'a> {
    client: &'a Client,
    rescue: Option<&'a Rescue<'a>>,
    /// Parameters that restrict the listing, encoded for a query.
    filter: String,
    /// Conversations to ask for at a time.
    page: usize,
    cursor: Option<String>,
    ended: bool,
    unsearched: Unsearched,
}

impl<'a> Listing<'a> {
    pub(crate) fn of(client: &'a Client) -> Listing<'a> {
        Listing {
            client,
            rescue: None,
            filter: String::new(),
            page: PAGE,
            cursor: None,
            ended: false,
            unsearched: Unsearched::default(),
        }
    }

    /// Lists the groups that can be read, instead of failing if one cannot.
    pub(crate) fn of_readable(rescue: &'a Rescue<'a>) -> Listing<'a> {
        Listing { rescue: Some(rescue), ..Listing::of(rescue.client) }
    }

    /// Requests at most `count` conversations in each page.
    pub(crate) fn at_most(mut self, count: usize) -> Listing<'a> {
        self.page = count.clamp(1, PAGE);
        self
    }

    /// Adds a query parameter that restricts the listing or sets its order.
    pub(crate) fn with(mut self, name: &str, value: &str) -> Listing<'a> {
        self.filter.push_str(&format!("&{}={}", encoded(name), encoded(value)));
        self
    }

    /// Only conversations whose metadata has all of these values.
    pub(crate) fn with_metadata(self, metadata: &[(String, String)]) -> Listing<'a> {
        metadata.iter().fold(self, |listing, (key, value)| listing.with(&format!("metadata.{key}"), value))
    }

    /// Only conversations whose metadata has none of these values.
    pub(crate) fn without_metadata(self, metadata: &[(String, String)]) -> Listing<'a> {
        metadata
            .iter()
            .fold(self, |listing, (key, value)| listing.with(&format!("not.metadata.{key}"), value))
    }

    /// Begins after this id.
    pub(crate) fn after(mut self, id: Option<&str>) -> Listing<'a> {
        self.cursor = id.map(cursor::after_id);
        self
    }

    /// Returns the next page, which has at least one conversation; `None` after the last.
    pub(crate) async fn next(&mut self) -> Result<Option<Vec<Described>>, ClientError> {
        while !self.ended {
            let cursor = self.cursor.as_deref().map(|id| format!("&cursor={}", encoded(id)));
            let limit = self.page;
            let cursor = cursor.unwrap_or_default();
            let query = format!("limit={limit}{}{cursor}", self.filter);
            let Page { conversations, next_cursor, trimmed, damaged } = match self.rescue {
                Some(rescue) => rescue.list(&query).await?,
                None => self.client.read(&format!("{PATH}?{query}")).await?,
            };
            self.unsearched.warn(self.client, trimmed, damaged);
            self.cursor = next_cursor;
            self.ended = self.cursor.is_none();
            // A page can be empty although more follow.
            if !conversations.is_empty() {
                return Ok(Some(conversations));
            }
        }
        Ok(None)
    }
}

/// The reasons for which a search has left out messages so far.
#[derive(Default)]
pub(crate) struct Unsearched(Vec<&'static str>);

impl Unsearched {
    /// Warns of what a page has left out, once for each reason.
    pub(crate) fn warn(&mut self, client: &Client, trimmed: bool, damaged: bool) {
        let reasons =
            [(trimmed, "only the archive has them"), (damaged, "they are damaged: run `fastpaca scrub`")];
        for (applies, why) in reasons {
            if applies && !self.0.contains(&why) {
                self.0.push(why);
                client.report(&format!("some messages were not searched, because {why}"));
            }
        }
    }
}

/// Totals of a listing, for progress bars.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Amount {
    pub(crate) events: u64,
    /// Includes the creation of each conversation. Overcounts a conversation whose ID had an earlier
    /// generation.
    pub(crate) versions: u64,
}

impl Amount {
    pub(crate) async fn of(mut listing: Listing<'_>) -> Result<Amount, ClientError> {
        let mut amount = Amount::default();
        while let Some(page) = listing.next().await? {
            for Described { conversation, .. } in page {
                amount.events += conversation.last_seq;
                amount.versions += conversation.version + 1;
            }
        }
        Ok(amount)
    }
}
