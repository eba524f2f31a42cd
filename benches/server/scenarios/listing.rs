//! The newest conversations among many, of all and of one user, compared with a single read.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{APPEND, CONNECTIONS, Endpoints, LISTED, Request};
use crate::nodes::Single;
use crate::report::{megabytes, seconds};
use std::time::Instant;
use support::process::Node;

/// Conversations of each user. Of a million, a user has one in 10,000.
const EACH: u64 = 100;
/// What a page may cost, in single reads.
const PAGE_MAX: f64 = 5.0;
/// What an indexed key may add to an append.
const APPEND_MAX: f64 = 1.05;
/// What an indexed key may add to the memory.
const RESIDENT_MAX: f64 = 1.15;
/// Conversations for each erased one: of a million, the newest 10,000 are erased.
const PER_ERASED: u64 = 100;

fn by_user(node: Node) -> Node {
    node.with_env("FASTPACA_INDEXED_METADATA", "user")
}

impl Bench {
    pub(super) fn newest(&mut self) -> Result<(), Error> {
        let count = self.many_conversations;
        let users = (count / EACH).max(1);
        let plain = self.filled(|node| node, count, users)?;
        let without = self.settled_resident(&plain)?;
        drop(plain);
        let begin = Instant::now();
        let server = self.filled(by_user, count, users)?;
        self.report.title(&format!("{count} conversations of {users} users"));
        self.report.value("filled in", seconds(begin.elapsed()));
        let resident = self.settled_resident(&server)?;
        self.report.value("resident", megabytes(resident));
        self.report.value("resident without an indexed key", megabytes(without));
        let ratio = resident as f64 / without as f64;
        self.report.at_most("resident with an indexed key, × without", ratio, RESIDENT_MAX);

        let at = server.at();
        let of_user = Request::NewestOf { users };
        for connections in [1, CONNECTIONS] {
            // Over few conversations, the same ones are read again and again.
            let load = |request, conversations| self.timed(&at, request, conversations, connections);
            let measured = self.in_turns([
                load(Request::Describe, LISTED),
                load(Request::Newest, 1),
                load(of_user, 1),
                load(Request::Describe, count),
                load(of_user, users),
            ])?;
            self.report.title(&format!("The newest {LISTED}, {connections} connections"));
            let [one, any] = ["one conversation", "one conversation, any"];
            let labels = [one, "the newest", "the newest of one user", any, "the newest of any user"];
            self.report.rows(labels, &measured);
            let [read, newest, mine, ..] = measured;
            for (what, page) in [("the newest", newest), ("those of one user", mine)] {
                let what = format!("CPU of {what}, {connections} connections, × one");
                self.report.at_most(&what, page.cpu_us() / read.cpu_us(), PAGE_MAX);
            }
        }
        self.newest_after_erasures(&at, count)?;
        drop(server);
        self.indexed_appends()
    }

    /// Starts a server with conversations of some users. Appends to them in random order, so that the newest
    /// are not those that were created last.
    fn filled(&self, change: impl FnOnce(Node) -> Node, count: u64, users: u64) -> Result<Single, Error> {
        let server = self.server_with(change)?;
        server.at().load(Request::CreateFor { users }, 0..count, PREPARING_CONNECTIONS).send()?;
        server.at().load(APPEND, 0..count, CONNECTIONS).requests(count / 4).scattered().send()?;
        Ok(server)
    }

    /// Erases the newest conversations, and lists those that are the newest then.
    fn newest_after_erasures(&mut self, at: &Endpoints, count: u64) -> Result<(), Error> {
        let erased = count / PER_ERASED;
        for request in [APPEND, Request::Erase] {
            at.load(request, count - erased..count, CONNECTIONS).send()?;
        }
        let loads = [self.timed(at, Request::Describe, LISTED, 1), self.timed(at, Request::Newest, 1, 1)];
        let measured = self.in_turns(loads)?;
        self.report.title(&format!("The newest {LISTED} after {erased} newer ones were erased"));
        self.report.rows(["one conversation", "the newest"], &measured);
        let ratio = measured[1].cpu_us() / measured[0].cpu_us();
        self.report.at_most("CPU of the newest after erasures, × one", ratio, PAGE_MAX);
        Ok(())
    }

    /// Compares appends with and without an indexed key.
    fn indexed_appends(&mut self) -> Result<(), Error> {
        let servers = [self.server_with(|node| node)?, self.server_with(by_user)?];
        let both = servers.each_ref().map(Single::at);
        let count = self.conversations;
        for at in &both {
            at.load(Request::CreateFor { users: count }, 0..count, PREPARING_CONNECTIONS).send()?;
        }
        let measured = self.in_turns(both.map(|at| self.timed(&at, APPEND, count, CONNECTIONS)))?;
        self.report.title("Durable single appends, with and without an indexed key");
        self.report.rows(["without", "with"], &measured);
        let ratio = measured[1].cpu_us() / measured[0].cpu_us();
        self.report.at_most("CPU of an append with an indexed key, × without", ratio, APPEND_MAX);
        Ok(())
    }
}
