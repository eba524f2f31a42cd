//! A page of the events that still stand. It costs the same, however many were rewound after them.

use super::{BATCH, Bench};
use crate::Error;
use crate::load::{Conversations, Extent, Load, Request};
use crate::run::{measure, measure_in_turns};

const APPEND: Request = Request::Append { events: BATCH, message_bytes: 200, own_token_count: true };
/// What a page behind rewound events may cost, × an ordinary one.
const PAGE_MAX: f64 = 2.0;

impl Bench {
    pub(super) fn transcript(&mut self) -> Result<(), Error> {
        let server = self.fresh_server()?;
        let (address, pid) = (server.process.address(), server.process.pid());
        let rewound = self.scale.conversations * BATCH as u64;
        let load = |request, number| Load {
            conversations: Conversations::These(vec![number]),
            ..self.timed(address, request, 1, 1)
        };
        self.create_conversations(&server.process, 2)?;
        for (request, number, requests) in [
            (APPEND, 0, 1),
            (APPEND, 1, 1 + self.scale.conversations),
            (Request::Rewind { events: rewound }, 1, 1),
        ] {
            measure(&Load { extent: Extent::Requests(requests), ..load(request, number) }, pid)?;
        }
        let loads = [0, 1].map(|number| (load(Request::Transcript, number), pid));
        let measured = measure_in_turns(&loads, self.scale.rounds)?;
        let [ordinary, behind] = &measured[..] else { return Err("two loads give two results".into()) };
        self.report.title("The newest page of a transcript, 1 connection");
        self.report.row("nothing rewound", ordinary, 1, ordinary);
        self.report.row(&format!("behind {rewound} rewound events"), behind, 1, ordinary);
        let ratio = behind.cpu_us() / ordinary.cpu_us();
        self.report.at_most(
            &format!("CPU of a page behind {rewound} rewound events, × ordinary"),
            ratio,
            PAGE_MAX,
        );
        Ok(())
    }
}
