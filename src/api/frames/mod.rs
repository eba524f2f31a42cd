//! The frames of live streams: their JSON (`frame`), which change becomes which frame (`change`), the
//! recent frames that the streams of one conversation share (`newest`), and how many of those streams run at
//! a time (`waves`). `stream` sends them.

mod change;
mod frame;
mod newest;
mod waves;

pub(super) use self::change::{FramedChange, Kind};
pub(super) use self::frame::Frame;
pub(super) use self::newest::{Followed, Newest, Wanted};
