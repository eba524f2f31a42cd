//! Ways to scale. Each has a rule that says when, and commands for Compose, systemd, Kubernetes and Helm.
//!
//! The commands refer to the files of `fastpaca advise plan --write`. Words in capitals are placeholders.
//!
//! Every step edits the file or the values, and then applies them. A command such as `kubectl scale` changes
//! only the running system, so the next upgrade would undo it.

use super::document::Section;
use super::rule::Rule;

/// A way to scale, with its steps.
#[derive(Debug)]
pub struct Steps {
    pub rule: &'static Rule,
    pub compose: &'static [&'static str],
    pub systemd: &'static [&'static str],
    pub kubernetes: &'static [&'static str],
    pub helm: &'static [&'static str],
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

pub const ZONES: Rule = Rule {
    id: "scaling.zones",
    title: "replicas in three zones",
    words: Some("before a cluster that must survive the loss of a zone grows beyond three nodes"),
    inputs: "--zones, the threshold zone_risk",
    source: "three nodes in three zones each store everything. More nodes must know their zones, or some groups have two of their three replicas in one zone",
    departs: "each zone stores everything, so give the three zones the same number of nodes. A volume stays in its zone: to move a node to another zone, replace it (docs/cluster.md).",
};

pub const MORE_NODES: Rule = Rule {
    id: "scaling.more_nodes",
    title: "more than three nodes",
    words: Some("when a node would need more than 16 vCPU or 2,000 GB"),
    inputs: "topology.nodes",
    source: "new nodes join and take over their share of groups and leaders by themselves, at most 8 groups at a time",
    departs: "each message stays on three nodes: from three to five the load and the disk of each fall to three fifths. \
              With zones, add three nodes at a time, one in each zone (scaling.zones). Keep FASTPACA_CLUSTER_SIZE above half of the nodes, as the chart does.",
};

pub const FEWER_NODES: Rule = Rule {
    id: "scaling.fewer_nodes",
    title: "a node less",
    words: Some("when the nodes that are left carry the load: `fastpaca advise plan` says how many that are"),
    inputs: "topology.capacity",
    source: "a node that is drained hands its replicas over before it goes, so that no message is on fewer than three",
    departs: "never go below three: two nodes survive less than one. With zones, remove one node from each zone.",
};

const STATUS_COMPOSE: &str = "On the old machine, wait until every node has its groups and none is without a leader: `docker compose exec fastpaca-1 fastpaca cluster status`";
const STATUS_SYSTEMD: &str =
    "Wait until every node has its groups and none is without a leader: `fastpaca cluster status`";
const STATUS_KUBERNETES: &str = "Wait until every node has its groups and none is without a leader: `kubectl exec fastpaca-0 -- fastpaca cluster status`";

const SEEDS_COMPOSE: &str = "So that any node can be replaced later, put FASTPACA_CLUSTER_SEED=ALL_MACHINES, comma-separated with ports, into every `.env`, and restart one node at a time: `docker compose up -d`";
const SEEDS_SYSTEMD: &str = "So that any node can be replaced later, set FASTPACA_CLUSTER_SEED=ALL_MACHINES, comma-separated with ports, on every machine, and restart one node at a time: `systemctl restart fastpaca`";

const RESTART_COMPOSE: &str = "For one node after the other: `docker compose up -d --no-deps fastpaca-1`";
const READY_COMPOSE: &str =
    "Before the next, wait for exit code 0 of `docker compose exec fastpaca-1 fastpaca health`";
const RESTART_SYSTEMD: &str = "On one after the other: `systemctl restart fastpaca`";
const READY_SYSTEMD: &str = "Before the next, wait for exit code 0 of `fastpaca health`";

/// The step that applies the manifest. `kubectl diff` reveals a file that is older than the cluster's state,
/// which could delete pods if applied.
const APPLY: &str = "Check that `kubectl diff -f kubernetes.yaml` shows only your change, then run `kubectl apply -f kubernetes.yaml`";
/// The step that applies Helm's values. An earlier upgrade with `--set image` leaves the file outdated, and
/// applying its old image would downgrade the nodes.
const UPGRADE: &str = "Check that no other value in the file, such as `image`, contradicts `helm get values fastpaca`. \
     Then apply it, with the chart that is installed: `helm upgrade fastpaca CHART --reset-then-reuse-values --values values.yaml`";
const ROLLOUT: &str = "Wait: `kubectl rollout status statefulset/fastpaca`";

const GROW_VOLUMES: &str = "Each volume, of a StorageClass with allowVolumeExpansion, with a NEW_SIZE such as 160G: \
     `kubectl patch pvc data-fastpaca-0 -p '{\"spec\":{\"resources\":{\"requests\":{\"storage\":\"NEW_SIZE\"}}}}'`";
const ORPHAN_PODS: &str = "A StatefulSet cannot change that size, so delete it and keep its pods: `kubectl delete statefulset fastpaca --cascade=orphan`";
const CHECK_POD_ZONES: &str = "This needs Kubernetes 1.35. Check that the pods' machines are evenly in three zones: `kubectl get pods -o wide` and `kubectl get nodes -L topology.kubernetes.io/zone`";
const AWAIT_POD_ZONES: &str = "Wait until every node has a zone and no group is at risk: `kubectl exec fastpaca-0 -- fastpaca cluster status`";
const DRAIN_POD: &str = "Have the replicas of the last pod move, whose N is the number of pods less one: `kubectl exec fastpaca-0 -- fastpaca cluster drain fastpaca-N`";
const AWAIT_DRAINED_POD: &str =
    "Wait until it has 0 groups: `kubectl exec fastpaca-0 -- fastpaca cluster status`";
const REMOVE_POD: &str = "Take it out: `kubectl exec fastpaca-0 -- fastpaca cluster remove fastpaca-N`";
const DELETE_VOLUME: &str = "Delete its volume: `kubectl delete pvc data-fastpaca-N`";

const NEW_MACHINE_COMPOSE: [&str; 5] = [
    "Copy `.env` and `compose.yaml` to the new machine. Keep only the service fastpaca-1 there, and give its service, host and node a new name",
    "Delete any FASTPACA_CLUSTER_SEED from that `compose.yaml`. In its `.env`, set FASTPACA_CLUSTER_SEED=OLD_MACHINE:4000, and FASTPACA_ZONE if you use zones",
    "Start it: `docker compose up -d`",
    STATUS_COMPOSE,
    SEEDS_COMPOSE,
];
const NEW_MACHINE_SYSTEMD: [&str; 5] = [
    "Copy the binary, `fastpaca.service` with its drop-ins, and `/etc/fastpaca/fastpaca.env` to the new machine",
    "In that file, set FASTPACA_NODE_NAME=NEW_NAME, FASTPACA_CLUSTER_SEED=OLD_MACHINE:4000, and FASTPACA_ZONE if you use zones",
    "Start it: `systemctl enable --now fastpaca`",
    STATUS_SYSTEMD,
    SEEDS_SYSTEMD,
];

/// Every way to scale, the least disruptive first.
pub const ALL: [Steps; 7] = [
    Steps {
        rule: &SETTING,
        compose: &["Write it to `.env`", RESTART_COMPOSE, READY_COMPOSE],
        systemd: &[
            "Write it to `/etc/fastpaca/fastpaca.env` on every machine",
            RESTART_SYSTEMD,
            READY_SYSTEMD,
        ],
        kubernetes: &["Write it to the container's `env` in `kubernetes.yaml`", APPLY, ROLLOUT],
        helm: &["Write it to `settings` in your `values.yaml`", UPGRADE, ROLLOUT],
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
            GROW_VOLUMES,
            "Check that `kubectl diff -f kubernetes.yaml` shows nothing. Then set `storage` in that file to the same size, for pods to come",
            ORPHAN_PODS,
            "Create it again: `kubectl apply -f kubernetes.yaml`",
        ],
        helm: &[
            GROW_VOLUMES,
            "Set `storage.size` in your `values.yaml` to the same size, for pods to come",
            ORPHAN_PODS,
            UPGRADE,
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
            "Set MemoryMax of the new plan under [Service] in a drop-in, which outlasts a new unit file: `systemctl edit fastpaca`, then `systemctl restart fastpaca`",
            READY_SYSTEMD,
        ],
        kubernetes: &["Put the `resources` of the new plan into `kubernetes.yaml`", APPLY, ROLLOUT],
        helm: &["Put the `resources` of the new plan into your `values.yaml`", UPGRADE, ROLLOUT],
    },
    Steps {
        rule: &THREE_NODES,
        compose: &NEW_MACHINE_COMPOSE,
        systemd: &NEW_MACHINE_SYSTEMD,
        kubernetes: &[
            "In `kubernetes.yaml`, add FASTPACA_CLUSTER_SEED with the value fastpaca-nodes:4000 to the container's `env`. Leave the Secret as it is",
            "If the file lacks the PodDisruptionBudget, `affinity` or `topologySpreadConstraints`, copy them from a new plan: `fastpaca advise plan --write NEW_DIR`",
            APPLY,
            ROLLOUT,
            "Set `replicas: 3` in `kubernetes.yaml`",
            APPLY,
            STATUS_KUBERNETES,
        ],
        helm: &["Set `replicas: 3` in your `values.yaml`", UPGRADE, STATUS_KUBERNETES],
    },
    Steps {
        rule: &ZONES,
        compose: &[
            "On every machine, add FASTPACA_ZONE=ITS_ZONE to `.env`",
            RESTART_COMPOSE,
            READY_COMPOSE,
            "Wait until no group is at risk: `docker compose exec fastpaca-1 fastpaca cluster status`",
        ],
        systemd: &[
            "On every machine, add FASTPACA_ZONE=ITS_ZONE to `/etc/fastpaca/fastpaca.env`",
            RESTART_SYSTEMD,
            READY_SYSTEMD,
            "Wait until no group is at risk: `fastpaca cluster status`",
        ],
        kubernetes: &[
            CHECK_POD_ZONES,
            "Copy FASTPACA_ZONE and `topologySpreadConstraints` into `kubernetes.yaml` from a new plan: `fastpaca advise plan --zones --write NEW_DIR`",
            APPLY,
            AWAIT_POD_ZONES,
        ],
        helm: &[
            CHECK_POD_ZONES,
            "Set `zoneLabel: topology.kubernetes.io/zone` and `zoneSpread: required` in your `values.yaml`",
            UPGRADE,
            AWAIT_POD_ZONES,
        ],
    },
    Steps {
        rule: &MORE_NODES,
        compose: &NEW_MACHINE_COMPOSE,
        systemd: &NEW_MACHINE_SYSTEMD,
        kubernetes: &["Raise `replicas` in `kubernetes.yaml`", APPLY, STATUS_KUBERNETES],
        helm: &["Raise `replicas` in your `values.yaml`", UPGRADE, STATUS_KUBERNETES],
    },
    Steps {
        rule: &FEWER_NODES,
        compose: &[
            "Have its replicas move: `docker compose exec fastpaca-1 fastpaca cluster drain fastpaca-N`",
            "Wait until it has 0 groups: `docker compose exec fastpaca-1 fastpaca cluster status`",
            "Take it out: `docker compose exec fastpaca-1 fastpaca cluster remove fastpaca-N`",
            "On its machine, delete it with its data: `docker compose rm --stop fastpaca-N` and `docker volume rm ITS_VOLUME`",
            "Delete its service from `compose.yaml`, and its address from every FASTPACA_CLUSTER_SEED",
        ],
        systemd: &[
            "Have its replicas move: `fastpaca cluster drain fastpaca-N`",
            "Wait until it has 0 groups: `fastpaca cluster status`",
            "Take it out: `fastpaca cluster remove fastpaca-N`",
            "On its machine: `systemctl disable --now fastpaca`",
            "Delete its address from FASTPACA_CLUSTER_SEED in `/etc/fastpaca/fastpaca.env` on the other machines",
        ],
        kubernetes: &[
            DRAIN_POD,
            AWAIT_DRAINED_POD,
            REMOVE_POD,
            "Set `replicas: N` in `kubernetes.yaml`",
            APPLY,
            DELETE_VOLUME,
        ],
        helm: &[
            DRAIN_POD,
            AWAIT_DRAINED_POD,
            REMOVE_POD,
            "Set `replicas: N` in your `values.yaml`",
            UPGRADE,
            DELETE_VOLUME,
        ],
    },
];

/// The steps of a rule, if it has any.
pub fn steps(rule: &str) -> Option<&'static Steps> {
    ALL.iter().find(|steps| steps.rule.id == rule)
}

impl Steps {
    /// The commands for each supervisor.
    pub fn ways(&self) -> [(&'static str, &'static [&'static str]); 4] {
        [
            ("Compose", self.compose),
            ("systemd", self.systemd),
            ("Kubernetes", self.kubernetes),
            ("Helm", self.helm),
        ]
    }

    pub fn add_to(&self, section: Section) -> Section {
        self.ways().into_iter().fold(section, |section, (way, steps)| {
            section
                .paragraph(format!("With {way}:"))
                .steps(steps.iter().map(|step| (*step).to_owned()).collect())
        })
    }
}
