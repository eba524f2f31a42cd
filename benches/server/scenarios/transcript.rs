//! A page of the events that were not rewound. It costs the same, however many were rewound after them.

use super::Bench;
use crate::Error;
use crate::load::{BATCH, Request};

const APPEND: Request = Request::append(BATCH, 200);
/// What a page before rewound events may cost, × an ordinary one.
const PAGE_MAX: f64 = 2.0;

impl Bench {
    pub(super) fn transcript(&mut self) -> Result<(), Error> {
        let (_server, at) = self.server(2)?;
        let rewound = self.conversations * BATCH as u64;
        at.load(APPEND, 0..1, 1).send()?;
        at.load(APPEND, 1..2, 1).requests(1 + self.conversations).send()?;
        at.load(Request::Rewind { events: rewound }, 1..2, 1).send()?;
        let loads = [0..1, 1..2].map(|of| at.load(Request::Transcript, of, 1).timed(self.common.longest()));
        let measured = self.in_turns(loads)?;
        self.report.title("The newest page of a transcript, 1 connection");
        let label = format!("before {rewound} rewound events");
        self.report.rows(["nothing rewound", &label], &measured);
        let ratio = measured[1].cpu_us() / measured[0].cpu_us();
        self.report.at_most(&format!("CPU of a page {label}, × ordinary"), ratio, PAGE_MAX);
        Ok(())
    }
}
