//! What the core knows of a message: its parts, who speaks, and which tool call a result belongs to.

pub(crate) mod codec;
pub(crate) mod hints;
pub(crate) mod kinds;
pub(crate) mod message;
pub(crate) mod pairing;
pub(crate) mod part;
pub(crate) mod side;
pub(crate) mod tool_use;
