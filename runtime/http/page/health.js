// What the nodes' statuses add up to: the leader, and everything that needs attention.

import { code, commandLink, count, duration, h, link, plural, shorten } from "./dom.js";

const LAG_ENTRIES_MAX = 10000;
const BLOCKED_BECAUSE = {
  "in-doubt": "is in doubt",
  dead: "is a dead letter",
  "unknown-effect": "has an effect that the leader does not define",
  expired: "is past its deadline",
  retrying: "is being retried",
};

/** Adds `up`, `leader` (a status, if it holds its lease), `best` (the best informed status) and the verdict. */
export function assess(body) {
  const nodes = body.nodes.toSorted((a, b) => a.node_id.localeCompare(b.node_id, "en", { numeric: true }));
  const up = nodes.filter((node) => !node.error).sort((a, b) => b.term - a.term || b.applied_index - a.applied_index);
  const leader = up.find((node) => node.confirmed && node.term === up[0].term);
  const cluster = { ...body, nodes, up, leader, best: leader ?? up[0] };
  const findings = [...nodeFindings(cluster), ...resourceFindings(cluster), ...sourceFindings(cluster)]
    // Copies, because findings share elements and an element has one parent.
    .map((parts) => h("li", parts).cloneNode(true));
  let [tone, verdict] = findings.length ? ["warn", "Needs attention"] : ["good", "Healthy"];
  if (!leader) [tone, verdict] = ["bad", cluster.best.leader ? "Leader unconfirmed" : "No leader"];
  return { ...cluster, findings, tone, verdict, consistency: leader ? null : "stale" };
}

export const lag = (node, { best }) => Math.max(0, best.commit_index - node.applied_index);

function* nodeFindings(cluster) {
  const { nodes, up, leader, best } = cluster;
  for (const node of nodes) {
    const name = code(node.node_id);
    if (node.error) {
      yield [name, " does not answer."];
      continue;
    }
    if (leader && node.leader !== leader.node_id) yield [name, " does not follow the leader."];
    if (lag(node, cluster) > LAG_ENTRIES_MAX) yield [name, ` is ${count(lag(node, cluster))} entries behind.`];
    for (const warning of node.tls?.warnings ?? []) yield [name, ": ", warning];
    if (node.disk.low) yield [name, " is low on disk space."];
    if (node.state_digest?.differences) {
      yield ["The state of ", name, " differs from another node's: ", code("fencepost explain STATE_DIVERGED")];
    }
  }
  for (const node of best.clock?.skewed ?? []) {
    yield ["The clock of ", code(node), ` is off by ${duration(Math.abs(best.clock.skew_s[node]))}.`];
  }
  if (up.some((node) => node.definitions_digest !== best.definitions_digest)) {
    yield "The nodes define different resources or effects.";
  }
}

function* resourceFindings({ leader, best }) {
  for (const [resource, each] of Object.entries(best.resources)) {
    const name = code(resource);
    const list = (state, text) => link(text, "commands", { resource, state });
    if (leader && each.activation !== "active") yield [name, ` is not active. ${shorten(each.last_error)}`];
    if (each.guarantee_reason) yield [name, ` is only ${each.guarantee}: ${each.guarantee_reason}`];
    if (each.in_doubt) yield [name, " has ", list("in-doubt", `${plural(each.in_doubt, "command")} in doubt`), "."];
    if (each.dead) yield [name, " has ", list("dead", plural(each.dead, "dead letter")), "."];
    for (const lane of each.blocked_lanes?.lanes.slice(0, 3) ?? []) {
      const reason = BLOCKED_BECAUSE[lane.reason] ?? lane.reason;
      const waiting = ` has ${count(lane.waiting)} waiting: `;
      yield [name, " lane ", code(lane.lane), waiting, commandLink(lane.id), ` ${reason}.`];
    }
    if (each.blocked_lanes?.count > 3) yield [name, ` has ${count(each.blocked_lanes.count)} blocked lanes in all.`];
  }
  for (const [resource, waiting] of Object.entries(best.undefined ?? {})) {
    yield [code(resource), " is undefined but has ", link(plural(waiting, "command"), "commands", { resource }), "."];
  }
}

function* sourceFindings({ best }) {
  for (const [name, source] of Object.entries(best.sources ?? {})) {
    if (source.state === "unavailable") yield ["Source ", code(name), ` is unavailable. ${shorten(source.last_error)}`];
    if (source.refused) yield ["Source ", code(name), ` has ${plural(source.refused, "refused row")}.`];
  }
}
