//! Ways to scale. Each has a rule that says when, and commands for Compose, systemd and Kubernetes.
//!
//! The commands refer to the files of `fastpaca advise plan --write`. Words in capitals are placeholders.

use super::document::Section;
use super::rule::Rule;

/// A way to scale, with its steps.
#[derive(Debug)]
pub struct Steps {
    pub rule: &'static Rule,
    pub compose: &'static [&'static str],
    pub systemd: &'static [&'static str],
    pub kubernetes: &'static [&'static str],
}

pub const SETTING: Rule = Rule {
    id: "scaling.setting",
    title: "another value of a setting, one node after the other",
    words: Some(
        "when a limit of the server is reached and its machine has room: streams, connections, caches",
    ),
    inputs: "the thresholds streams, connections, overload",
    source: "a node reads its settings when it starts. Clients notice no more than a pause if the next one waits until the one before is ready",
    departs: "",
};

pub const DISK: Rule = Rule {
    id: "scaling.disk",
    title: "a larger disk",
    words: Some("when `advise check` or the plan says that disks fill, up to 2,000 GB a node"),
    inputs: "the threshold disk, growth.timeline",
    source: "a volume grows while the node serves, and what is live fits in again with room to reclaim the rest",
    departs: "a disk that cannot grow: move to a larger machine. Beyond 2,000 GB take more nodes (topology.nodes).",
};

pub const MACHINE: Rule = Rule {
    id: "scaling.machine",
    title: "a larger machine, one node after the other",
    words: Some("when CPU or memory stay above their thresholds, up to 16 vCPU a node"),
    inputs: "the thresholds cpu and memory, growth.timeline",
    source: "the same nodes stay, so nothing has to move. With three of them the others serve meanwhile",
    departs: "one node alone is away while its machine restarts: some minutes.",
};

pub const THREE_NODES: Rule = Rule {
    id: "scaling.three_nodes",
    title: "from one node to three",
    words: Some("when an outage costs more than two machines: from some hundred users on"),
    inputs: "topology.nodes",
    source: "the new nodes join the one that is there and fetch everything from it; it goes on serving. From the second node on both are needed for a write, so start the third immediately",
    departs: "",
};

pub const MORE_NODES: Rule = Rule {
    id: "scaling.more_nodes",
    title: "more than three nodes",
    words: Some("when a node would need more than 16 vCPU or 2,000 GB"),
    inputs: "topology.nodes",
    source: "new nodes join and take over their share of groups and leaders by themselves, at most 8 groups at a time",
    departs: "each message stays on three nodes: from three to five the load and the disk of each fall to three fifths.",
};

pub const FEWER_NODES: Rule = Rule {
    id: "scaling.fewer_nodes",
    title: "a node less",
    words: Some("when the nodes that are left carry the load: `fastpaca advise plan` says how many that are"),
    inputs: "topology.capacity",
    source: "a node that is drained hands its replicas over before it goes, so that no message is on fewer than three",
    departs: "never go below three: two nodes survive less than one.",
};

const STATUS_COMPOSE: &str = "On the old machine, wait until every node has its groups and none is without a leader: `docker compose exec fastpaca-1 fastpaca cluster status`";
const STATUS_SYSTEMD: &str =
    "Wait until every node has its groups and none is without a leader: `fastpaca cluster status`";
const STATUS_KUBERNETES: &str = "Wait until every node has its groups and none is without a leader: `kubectl exec fastpaca-0 -- fastpaca cluster status`";

const SEEDS_COMPOSE: &str = "So that any node can be replaced later, put FASTPACA_CLUSTER_SEED=ALL_MACHINES, comma-separated with ports, into every `.env`, and restart one node at a time: `docker compose up -d`";
const SEEDS_SYSTEMD: &str = "So that any node can be replaced later, set FASTPACA_CLUSTER_SEED=ALL_MACHINES, comma-separated with ports, on every machine, and restart one node at a time: `systemctl restart fastpaca`";

const NEW_MACHINE_COMPOSE: [&str; 5] = [
    "Copy `.env` and `compose.yaml` to the new machine, and rename the service, host and node in the latter (fastpaca-2 for fastpaca-1)",
    "Add to its `.env`, and leave out other seeds: FASTPACA_CLUSTER_SEED=OLD_MACHINE:4000",
    "Start it: `docker compose up -d`",
    STATUS_COMPOSE,
    SEEDS_COMPOSE,
];
const NEW_MACHINE_SYSTEMD: [&str; 5] = [
    "Copy the binary, `fastpaca.service` and `/etc/fastpaca/fastpaca.env` to the new machine",
    "Change two lines of that file: FASTPACA_NODE_NAME=NEW_NAME and FASTPACA_CLUSTER_SEED=OLD_MACHINE:4000",
    "Start it: `systemctl enable --now fastpaca`",
    STATUS_SYSTEMD,
    SEEDS_SYSTEMD,
];

/// Every way to scale, the least disruptive first.
pub const ALL: [Steps; 6] = [
    Steps {
        rule: &SETTING,
        compose: &[
            "Write it to `.env`",
            "For one node after the other: `docker compose up -d --no-deps fastpaca-1`",
            "Before the next, wait for exit code 0 of `docker compose exec fastpaca-1 fastpaca health`",
        ],
        systemd: &[
            "Write it to `/etc/fastpaca/fastpaca.env` on every machine",
            "On one after the other: `systemctl restart fastpaca`",
            "Before the next, wait for exit code 0 of `fastpaca health`",
        ],
        kubernetes: &[
            "All pods, one after the other: `kubectl set env statefulset/fastpaca SETTING=VALUE`",
            "Wait: `kubectl rollout status statefulset/fastpaca`",
        ],
    },
    Steps {
        rule: &DISK,
        compose: &[
            "Make the volume larger at the provider",
            "Grow the file system, ext4 by `resize2fs /dev/DISK`, XFS by `xfs_growfs /MOUNT_POINT`",
            "The node sees it immediately: `docker compose exec fastpaca-1 fastpaca advise check`",
        ],
        systemd: &[
            "Make the volume larger at the provider",
            "Grow the file system, ext4 by `resize2fs /dev/DISK`, XFS by `xfs_growfs /MOUNT_POINT`",
            "The node sees it immediately: `fastpaca advise check`",
        ],
        kubernetes: &[
            "Each volume, of a StorageClass with allowVolumeExpansion, with a NEW_SIZE such as 160G: \
             `kubectl patch pvc data-fastpaca-0 -p '{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"NEW_SIZE\"}}}}'`",
            "For pods to come, put the same size into `kubernetes.yaml`, then `kubectl delete statefulset fastpaca --cascade=orphan` and `kubectl apply -f kubernetes.yaml`",
        ],
    },
    Steps {
        rule: &MACHINE,
        compose: &[
            "Stop: `docker compose stop`",
            "Give the machine more at the provider, and start it",
            "Put the limits of the new plan into `compose.yaml`, then `docker compose up -d`",
        ],
        systemd: &[
            "On one machine after the other: `systemctl stop fastpaca`",
            "Give the machine more at the provider, and start it",
            "Put MemoryMax of the new plan into `fastpaca.service`, then `systemctl daemon-reload` and `systemctl restart fastpaca`",
            "Before the next, wait for exit code 0 of `fastpaca health`",
        ],
        kubernetes: &[
            "With the sizes of the new plan: `kubectl set resources statefulset/fastpaca --requests=cpu=CORES,memory=SIZE --limits=cpu=CORES,memory=SIZE`",
            "Wait: `kubectl rollout status statefulset/fastpaca`",
        ],
    },
    Steps {
        rule: &THREE_NODES,
        compose: &NEW_MACHINE_COMPOSE,
        systemd: &NEW_MACHINE_SYSTEMD,
        kubernetes: &[
            "Tell the nodes where to find each other: `kubectl set env statefulset/fastpaca FASTPACA_CLUSTER_SEED=fastpaca-nodes:4000`",
            "Wait: `kubectl rollout status statefulset/fastpaca`",
            "Start two more: `kubectl scale statefulset/fastpaca --replicas=3`",
            STATUS_KUBERNETES,
        ],
    },
    Steps {
        rule: &MORE_NODES,
        compose: &NEW_MACHINE_COMPOSE,
        systemd: &NEW_MACHINE_SYSTEMD,
        kubernetes: &[
            "Start them, with ALL_NODES for the old and the new ones: `kubectl scale statefulset/fastpaca --replicas=ALL_NODES`",
            STATUS_KUBERNETES,
        ],
    },
    Steps {
        rule: &FEWER_NODES,
        compose: &[
            "Have its replicas move: `docker compose exec fastpaca-1 fastpaca cluster drain fastpaca-N`",
            "Wait until it has 0 groups: `docker compose exec fastpaca-1 fastpaca cluster status`",
            "Take it out: `docker compose exec fastpaca-1 fastpaca cluster remove fastpaca-N`",
            "On its machine, with its data: `docker compose down -v`",
        ],
        systemd: &[
            "Have its replicas move: `fastpaca cluster drain fastpaca-N`",
            "Wait until it has 0 groups: `fastpaca cluster status`",
            "Take it out: `fastpaca cluster remove fastpaca-N`",
            "On its machine: `systemctl disable --now fastpaca`",
        ],
        kubernetes: &[
            "Have the replicas of the last pod move, whose N is the number of pods less one: `kubectl exec fastpaca-0 -- fastpaca cluster drain fastpaca-N`",
            "Wait until it has 0 groups: `kubectl exec fastpaca-0 -- fastpaca cluster status`",
            "Take it out: `kubectl exec fastpaca-0 -- fastpaca cluster remove fastpaca-N`",
            "Then its pod and its volume: `kubectl scale statefulset/fastpaca --replicas=N` and `kubectl delete pvc data-fastpaca-N`",
        ],
    },
];

/// The steps of a rule, if it has any.
pub fn steps(rule: &str) -> Option<&'static Steps> {
    ALL.iter().find(|steps| steps.rule.id == rule)
}

impl Steps {
    /// The commands for each supervisor.
    pub fn ways(&self) -> [(&'static str, &'static [&'static str]); 3] {
        [("Compose", self.compose), ("systemd", self.systemd), ("Kubernetes", self.kubernetes)]
    }

    pub fn add_to(&self, section: Section) -> Section {
        self.ways().into_iter().fold(section, |section, (way, steps)| {
            section
                .paragraph(format!("With {way}:"))
                .steps(steps.iter().map(|step| (*step).to_owned()).collect())
        })
    }
}
