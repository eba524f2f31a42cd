//! A search of a user's other chats, which are sealed and in no cache, compared with Postgres's ranked
//! full-text search. It also measures an expansion, and what searches cost appends.

mod chats;
mod nodes;
mod postgres;

use self::chats::Histories;
use self::nodes::{Cost, Nodes};
use self::postgres::Table;
use crate::arguments::Common;
use crate::load::{APPEND, CONNECTIONS};
use crate::nodes::NODES;
use crate::report::Report;
use crate::run::median_by;
use crate::search::{appends_during_searches, median_ms};
use crate::{Error, machine};

/// The CPU that a search of 500 chats of 10 KB may take.
const CPU_MS_MAX: f64 = 130.0;
/// The CPU that ten times the text may take, as a multiple.
const TENFOLD_MAX: f64 = 10.0;

pub(crate) fn run(common: &Common) -> Result<(), Error> {
    machine::introduce(common)?;
    // A round searches each user's chats once. The kernel counts CPU in steps of 10 ms, so short searches
    // need more users.
    let chats = common.size(500, 20);
    let sizes = [
        Histories { name: "few", users: 20, chats: chats / 10, kilobytes: 10 },
        Histories { name: "usual", users: 5, chats, kilobytes: 10 },
        Histories { name: "long", users: 1, chats, kilobytes: 100 },
    ];
    let mut report = Report::default();
    for count in [1, NODES] {
        let mut nodes = Nodes::fill_and_seal(common, count, &sizes)?;
        report.title(&format!("A search of sealed, cold chats, nodes: {count}"));
        searches(common, &mut nodes, sizes, &mut report)?;
        report.value("expansion of a page", nodes.expand("usual0", common.size(500, 10))?);

        let at = nodes.at();
        at.create(0..common.conversations(), CONNECTIONS)?;
        let appends = at.load(APPEND, 0..common.conversations(), CONNECTIONS).timed(common.longest());
        appends_during_searches(&appends, common.rounds(), || nodes.search("usual0").map(drop), &mut report)?;
    }
    for histories in sizes {
        let table = Table::fill(histories)?;
        report.title(&format!("Postgres, {}", label(histories)));
        report.value("only the text", format_args!("{:.1} ms", table.search_text_ms()?));
        let stored = median_ms(|_| table.search_words_ms())?;
        report.value("a stored tsvector", format_args!("{stored:.1} ms"));
        table.add_index();
        let indexed = median_ms(|_| table.search_words_ms())?;
        report.value("a stored tsvector with a GIN index", format_args!("{indexed:.1} ms"));
    }
    report.summary();
    Ok(())
}

fn searches(
    common: &Common,
    nodes: &mut Nodes,
    sizes: [Histories; 3],
    report: &mut Report,
) -> Result<(), Error> {
    let mut rounds = [const { Vec::new() }; 3];
    for _ in 0..common.rounds() {
        nodes.empty_caches()?;
        for (histories, costs) in sizes.iter().zip(&mut rounds) {
            costs.push(nodes.cost(histories.user_names(), |user| nodes.search(&user).map(drop))?);
        }
    }
    let costs = rounds.map(|costs| median_by(costs, |cost: &Cost| cost.cpu_ms));
    for (histories, cost) in sizes.into_iter().zip(costs) {
        report.value(&label(histories), cost);
    }
    let [few, usual, long] = costs.map(|cost| cost.cpu_ms);
    report.at_most("CPU of the second, in ms", usual, CPU_MS_MAX);
    report.at_most("ten times the chats, × the CPU", usual / few, TENFOLD_MAX);
    report.at_most("ten times as long chats, × the CPU", long / usual, TENFOLD_MAX);
    report.value("the long chats exceed the limit of a search", nodes.search("long0")?.contains("older="));
    Ok(())
}

fn label(Histories { chats, kilobytes, .. }: Histories) -> String {
    format!("{chats} chats of {kilobytes} KB")
}
