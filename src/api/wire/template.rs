//! The path of a route, and the parameters that it finds in the path of a request.

use std::borrow::Cow;

use percent_encoding::percent_decode_str;

/// A path with `{parameters}`.
#[derive(Clone, Copy)]
pub(crate) struct Template(pub &'static str);

impl Template {
    /// A parameter of a path that matches, percent-decoded. `None` if there is none, or it is not UTF-8.
    pub(crate) fn param<'p>(self, path: &'p str, name: &str) -> Option<Cow<'p, str>> {
        let is_named = |part: &str| part.strip_prefix('{').and_then(|it| it.strip_suffix('}')) == Some(name);
        let (_, value) = self.0.split('/').zip(path.split('/')).find(|(part, _)| is_named(part))?;
        percent_decode_str(value).decode_utf8().ok()
    }
}
