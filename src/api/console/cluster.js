// The cluster as the responding node sees it: a verdict first, then groups, nodes, and that node's own rates.

import { getJson, getText } from "./client.js";
import { stayCurrent } from "./current.js";
import { h, say } from "./dom.js";
import { count, elapsed, plural, short, time } from "./format.js";
import { colour, groupMap } from "./map.js";
import { History, parse } from "./metrics.js";
import { rates } from "./rates.js";

/** Time between two updates. */
const LOOK_MS = 2_000;
const KEPT_MS = 60_000;
/** A node with at least this many committed entries still to apply is reported. */
const LAG_NOTED = 1_000;
const HEADLINES = { ok: "All is well", warn: "Something to look at", bad: "Something is wrong" };

export function showCluster(root, signal) {
  const verdict = h("section", { class: "verdict", role: "status", "aria-label": "Verdict" });
  const map = groupMap();
  const nodes = h("tbody");
  const tiles = rates();
  const titleOfRates = h("h2", {}, "This node");
  const about = h("p", { class: "muted" });
  const history = new History(KEPT_MS);
  root.append(
    h("h1", {}, "Cluster"),
    stayCurrent(signal, LOOK_MS, look, () => judgement(verdict, "bad", "The state of the cluster is not known")),
    verdict,
    about,
    h("section", { class: "card" }, h("h2", {}, "Who leads the groups"), map.element),
    h("section", { class: "card" }, h("h2", {}, "Nodes"), tableOfNodes(nodes)),
    h(
      "section",
      { class: "card" },
      titleOfRates,
      h("p", { class: "muted" }, "Rates and quantiles over the last 30 seconds; lines over the last minutes."),
      tiles.element,
    ),
  );

  async function look() {
    const [cluster, metrics, ready] = await Promise.all([
      getJson("v1/cluster", signal),
      getText("metrics", signal),
      readiness(signal),
    ]);
    history.add(performance.now(), parse(metrics));
    map.draw(cluster);
    tiles.draw(history);
    nodes.replaceChildren(...cluster.nodes.map((node) => row(node, cluster)));
    say(titleOfRates, `This node: ${cluster.answered_by}`);
    const seen = time(new Date());
    say(about, `Cluster ${cluster.cluster_id ?? "none"}, state version ${count(cluster.version)}, seen ${seen}`);
    const found = findings(cluster, history, ready);
    const level = found[0]?.level ?? "ok";
    judgement(verdict, level, HEADLINES[level], reasons(found, cluster));
  }
}

/** Why this node is not ready; `null` if it is. */
async function readiness(signal) {
  try {
    await getJson("health/ready", signal);
    return null;
  } catch (error) {
    return error.message;
  }
}

/** What an operator should know, the worst first. */
function findings(cluster, history, unready) {
  const found = [];
  const note = (level, text) => found.push({ level, text });
  if (cluster.groups_without_leader > 0) {
    note(
      "bad",
      `${plural(cluster.groups_without_leader, "group")} of ${cluster.groups} without a reachable leader: appends to their conversations fail.`,
    );
  }
  const reached = cluster.nodes.filter((node) => node.link === "up").length;
  if (reached <= cluster.nodes.length / 2) {
    note(
      "bad",
      `${reached} of ${plural(cluster.nodes.length, "node")} reachable: groups without a majority reject appends.`,
    );
  }
  if (cluster.leaders_by_group[cluster.groups] === undefined) {
    note("bad", "The group of the cluster state has no leader: members cannot be changed.");
  }
  if (history.gauge("fastpaca_disk_full") > 0)
    note("bad", `The disk of ${cluster.answered_by} is full: it rejects appends.`);
  for (const node of cluster.nodes) {
    if (node.link === "down") {
      const since = node.link_seconds === null ? "" : ` for ${elapsed(node.link_seconds)}`;
      note("bad", `${node.name} is unreachable${since}${node.link_error ? `: ${node.link_error}` : "."}`);
    }
    if (node.state !== "active") note("warn", `${node.name} is ${node.state}.`);
    if (node.demotion) note("warn", `${node.name} is demoted. ${node.demotion.detail}`);
    if (node.lag >= LAG_NOTED) note("warn", `${node.name} has ${count(node.lag)} committed entries still to apply.`);
  }
  if (unready !== null) note("warn", `${cluster.answered_by} is not ready: ${unready}.`);
  if (cluster.moving > 0) note("warn", `${plural(cluster.moving, "group")} moving between nodes.`);
  if (cluster.zones?.advice) {
    const { groups_at_risk: atRisk, advice } = cluster.zones;
    note("warn", atRisk > 0 ? `The loss of one zone could stop up to ${plural(atRisk, "group")}. ${advice}` : advice);
  }
  const stopped = history.gauge("fastpaca_archive_stopped_conversations");
  if (stopped > 0) note("warn", `${plural(stopped, "conversation")} not archived: the archive has conflicting rows.`);
  return found.sort((a, b) => (a.level === b.level ? 0 : a.level === "bad" ? -1 : 1));
}

function reasons(found, { nodes, groups }) {
  const item = ({ level, text }) => h("li", { "data-level": level }, text);
  if (found.length > 0) return h("ul", {}, found.map(item));
  return h(
    "p",
    {},
    `${plural(nodes.length, "node")} reachable, ${groups} of ${groups} groups have a leader, nothing is moving.`,
  );
}

function judgement(verdict, level, headline, details) {
  // Screen readers read this aloud when it changes, so it is written only then.
  if (verdict.textContent === headline + (details?.textContent ?? "")) return;
  verdict.dataset.level = level;
  verdict.replaceChildren(h("h2", {}, headline), details ?? "");
}

const COLUMNS = ["Node", "State", "Link", "Leads", "Hosts", "Lag", "Round trip", "Address", "Starts"];

function tableOfNodes(body) {
  const heads = COLUMNS.map((name) => h("th", { scope: "col" }, name));
  return h("div", { class: "scroll" }, h("table", { class: "stacking" }, h("thead", {}, h("tr", {}, heads)), body));
}

function row(node, cluster) {
  const here = node.name === cluster.answered_by;
  const names = cluster.nodes.map(({ name }) => name);
  const link = here
    ? "this node"
    : node.link === "up"
      ? `up ${elapsed(node.link_seconds)}`
      : `down ${elapsed(node.link_seconds)}`;
  const state = node.demotion && node.state === "active" ? "demoted" : node.state;
  const cells = [
    [h("span", { class: "cell", "data-colour": String(colour(names, node.name)) }), ` ${node.name}`],
    h("span", { class: "chip", "data-level": state === "active" ? "ok" : "warn" }, state),
    h("span", { class: "chip", "data-level": node.link === "up" ? "ok" : "bad", title: node.link_error }, link),
    count(node.leaders),
    count(node.groups),
    count(node.lag),
    node.rtt_us === null ? "–" : `${short(node.rtt_us / 1000)} ms`,
    node.zone ? `${node.address} (zone ${node.zone})` : node.address,
    count(node.incarnation),
  ];
  return h(
    "tr",
    {},
    cells.map((cell, at) => h("td", { "data-name": COLUMNS[at] }, cell)),
  );
}
