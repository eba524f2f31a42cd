//! The frames of live streams: their JSON (`frame`), which change becomes which frame (`change`), and the
//! recent frames that the streams of one conversation share (`newest`). `stream` sends them.

mod change;
mod frame;
mod newest;

pub(super) use self::change::{FramedChange, Kind};
pub(super) use self::frame::Frame;
pub(super) use self::newest::{Followed, Newest};
