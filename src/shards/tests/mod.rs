//! Tests of routing with replicas and links in memory.

mod erasures;
mod expiry;
mod fake;
mod forks;
mod halted;
mod lists;
mod notices;
mod protocol;
mod reads;
mod replies;
mod watches;
mod writes;
