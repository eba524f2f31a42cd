//! Converts between bytes on the wire and domain values: JSON bodies, query parameters, paths, ETags.

pub(crate) mod cursor;
pub(crate) mod etag;
pub(crate) mod file_links;
pub(crate) mod json_writer;
pub(crate) mod media_type;
pub(crate) mod names;
pub(crate) mod query;
pub(crate) mod request;
pub(crate) mod response;
pub(crate) mod shape;
pub(crate) mod template;
pub(crate) mod time;
pub(crate) mod viewed;
pub(crate) mod writer;
