//! The same search with Postgres's full-text search: the messages with any of the words, ranked by `ts_rank`.

use super::chats::{Histories, keywords};
use crate::Error;
use crate::search::query_ms;
use crate::systems::start_postgres;
use std::io::{BufWriter, Write};
use support::postgres::Postgres;

const PARSED: &str = "to_tsvector('english', text)";

/// One user's messages. They fit into Postgres's buffers, so the time of a search is also its CPU.
pub(super) struct Table(Postgres);

impl Table {
    pub(super) fn fill(histories: Histories) -> Result<Table, Error> {
        let file = tempfile::NamedTempFile::new()?;
        let mut rows = BufWriter::new(file.as_file());
        for chat in histories.chats_of(0) {
            for (seq, (_, text)) in histories.messages(chat).into_iter().enumerate() {
                writeln!(rows, "{chat}\t{seq}\t{}", text.replace('\n', "\\n"))?;
            }
        }
        rows.flush()?;
        let postgres = start_postgres()?;
        let words = format!("words tsvector GENERATED ALWAYS AS ({PARSED}) STORED");
        postgres.sql(&format!("CREATE TABLE said (chat int, seq int, text text, {words})"));
        postgres.sql(&format!("\\copy said (chat, seq, text) FROM '{}'", file.path().display()));
        postgres.sql("VACUUM ANALYZE said");
        Ok(Table(postgres))
    }

    /// A search that parses the text itself. `OFFSET 0` keeps it from parsing a hit again for its rank.
    pub(super) fn search_text_ms(&self) -> Result<f64, Error> {
        query_ms(
            &self.0,
            &search(&format!("(SELECT chat, seq, text, {PARSED} words FROM said OFFSET 0) said")),
        )
    }

    /// A search of the stored `tsvector`s.
    pub(super) fn search_words_ms(&self) -> Result<f64, Error> {
        query_ms(&self.0, &search("said"))
    }

    pub(super) fn add_index(&self) {
        self.0.sql("CREATE INDEX ON said USING gin (words)");
        // The planner ignores what it costs to fetch a long `tsvector`, and would still scan the table.
        self.0.sql("ALTER DATABASE archive SET enable_seqscan = off");
    }
}

fn search(rows: &str) -> String {
    let query = format!("to_tsquery('english', '{}')", keywords().join(" | "));
    format!(
        "SELECT chat, seq, text FROM {rows} WHERE words @@ {query} ORDER BY ts_rank(words, {query}) DESC LIMIT 20"
    )
}
