//! A search of one user's chats among those of many, compared with `ILIKE` over the same text in Postgres.

use super::{Bench, PREPARING_CONNECTIONS};
use crate::Error;
use crate::load::{APPEND, CONNECTIONS, Conversations, LISTED, Request};
use crate::search::{appends_during_searches, median_ms, query_ms, search_ms};
use crate::text::{Random, prose};
use std::io::{BufWriter, Write};
use support::postgres::Postgres;

/// They take turns to create conversations. The first one searches.
const USERS: u64 = 51;
/// In each chat of that user. The chats of the others have one.
const MESSAGES: usize = 50;
const TEXT_BYTES: usize = 640;
/// The JSON around a message's text.
const FRAME_BYTES: usize = 52;
const ABSENT: &str = "reorder";
const COMMON: &str = "refund";

/// What a search that finds nothing may take, × `ILIKE`.
const ABSENT_MAX: f64 = 0.5;
/// What the first page for a common word may take, × that search.
const COMMON_MAX: f64 = 0.1;

impl Bench {
    pub(super) fn search(&mut self) -> Result<(), Error> {
        let chats = self.common.size(2_000, 40);
        let mut server = self.server_with(|node| node.with_env("FASTPACA_INDEXED_METADATA", "user"))?;
        let at = server.at();
        let all = chats * USERS;
        let own = Conversations::These((0..all).step_by(USERS as usize).collect());
        let append = |events| Request::append(events, TEXT_BYTES + FRAME_BYTES);
        at.load(Request::CreateFor { users: USERS }, 0..all, PREPARING_CONNECTIONS).send()?;
        at.load(append(1), 0..all, PREPARING_CONNECTIONS).send()?;
        at.load(append(MESSAGES - 1), own.clone(), CONNECTIONS).send()?;

        let megabytes = chats as usize * MESSAGES * TEXT_BYTES / 1_000_000;
        self.report.title(&format!("A search of {chats} chats with {megabytes} MB of text, among {all}"));
        let absent = median_ms(|_| search_ms(&at, 0, ABSENT, 0))?;
        let common = median_ms(|_| search_ms(&at, 0, COMMON, LISTED))?;
        self.report.value("finds nothing", format_args!("{absent:.1} ms"));
        self.report.value("first page for a common word", format_args!("{common:.1} ms"));
        self.report.at_most("a common word, × a search that finds nothing", common / absent, COMMON_MAX);
        if let Some(postgres) = Postgres::start() {
            fill(&postgres, all)?;
            let [unicode, ascii] = ["C.utf8", "C"].map(|it| median_ms(|_| ilike_ms(&postgres, it)));
            let unicode = unicode?;
            let ascii = ascii?;
            self.report.value("ILIKE", format_args!("{unicode:.1} ms"));
            self.report.value("ILIKE that folds only ASCII", format_args!("{ascii:.1} ms"));
            self.report.at_most("a search that finds nothing, × ILIKE", absent / unicode, ABSENT_MAX);
        }
        let written = all..all + self.conversations;
        at.create(written.clone(), PREPARING_CONNECTIONS)?;
        let appends = at.load(APPEND, written, CONNECTIONS).timed(self.common.longest());
        let search = || search_ms(&at, 0, ABSENT, 0).map(drop);
        appends_during_searches(&appends, self.common.rounds(), search, &mut self.report)?;

        self.report.title("A search that finds nothing");
        server.restart(&[])?;
        server.evict_files()?;
        let at = server.at();
        self.report.value("with a cold page cache", format_args!("{:.1} ms", search_ms(&at, 0, ABSENT, 0)?));
        at.load(append(MESSAGES), own, CONNECTIONS).requests(9 * chats).send()?;
        let tenfold = median_ms(|_| search_ms(&at, 0, ABSENT, 0))?;
        self.report.value("with ten times the text", format_args!("{tenfold:.1} ms"));
        Ok(())
    }
}

/// Gives Postgres as much text, with each user's rows side by side, which suits it best.
fn fill(postgres: &Postgres, conversations: u64) -> Result<(), Error> {
    let file = tempfile::NamedTempFile::new()?;
    let mut random = Random::new(0);
    let mut rows = BufWriter::new(file.as_file());
    for user in 0..USERS {
        for chat in (user..conversations).step_by(USERS as usize) {
            for _ in 0..if user == 0 { MESSAGES } else { 1 } {
                writeln!(rows, "{user}\t{chat}\t{}", prose(&mut random, TEXT_BYTES))?;
            }
        }
    }
    rows.flush()?;
    postgres.sql("CREATE TABLE messages (owner int, chat int, text text)");
    postgres.sql(&format!("\\copy messages FROM '{}'", file.path().display()));
    postgres.sql("CREATE INDEX ON messages (owner)");
    postgres.sql("VACUUM ANALYZE messages");
    Ok(())
}

fn ilike_ms(postgres: &Postgres, collation: &str) -> Result<f64, Error> {
    let condition = format!("owner = 0 AND text COLLATE \"{collation}\" ILIKE '%{ABSENT}%'");
    query_ms(postgres, &format!("SELECT DISTINCT chat FROM messages WHERE {condition}"))
}
