// What the nodes' statuses add up to: the leader, and everything that needs attention.

import { get, segment } from "./api.js";
import { code, commandLink, count, h, link, muted, plural, shorten } from "./dom.js";

/** Worst first. */
export const HEALTH_TONES = { failing: "bad", held: "warn", paused: "warn", degraded: "warn", unknown: "", ok: "good" };
const BLOCKED_BECAUSE = {
  "in-doubt": "is in doubt",
  dead: "is a dead letter",
  "unknown-effect": "has an effect that the leader does not define",
  unusable: "has an effect that is unusable",
  held: "is held",
  expired: "is past its deadline",
  retrying: "is being retried",
};

const SUBJECTS = {
  resource: "", source: "Source ", node: "Node ", cluster: "Cluster ", log: "Log ", cursor: "Cursor ",
  delivery: "Delivery ",
};
const OF_LOG = ["log", "cursor", "delivery"];
const ERRORS_READ_MAX = 10;
const isHalt = ({ cause, severity }) => cause === "disagreement" && severity === "failing";

/**
 * A finding also reaches logs and probes, so it has only the code of an error. This adds the `error` itself, with
 * requests that the node answers only if the viewer may read it.
 */
export async function readErrors(findings) {
  const read = async ({ command, cause }) => {
    if (command) return get(`commands/${segment(command)}`, { consistency: "stale" });
    const { abandoned, failed_migration: migration } = (await get("machine")).findings;
    return cause === "abandoned" ? abandoned.at(-1) : migration;
  };
  const quoting = findings.filter((each) => each.command || ["abandoned", "migration-failed"].includes(each.cause));
  await Promise.allSettled(quoting.slice(0, ERRORS_READ_MAX).map(async (each) => {
    each.error = (await read(each)).error;
  }));
}

/** The word stands for an error that has no code. */
const withoutGap = (message) => message?.replace(/(; its last error)?: withheld$/, "");

/**
 * Adds `up`, `leader` (a status, if it holds its lease), `best` (the best informed status), the lists `resources` and
 * `sources`, the `log` if there is one, whether the cluster is `held`, and the verdict. `found` keeps the node's
 * findings, because `findings` become their elements.
 */
export function assess(body) {
  const nodes = body.nodes.toSorted((a, b) => a.node_id.localeCompare(b.node_id, "en", { numeric: true }));
  const up = nodes.filter((node) => !node.error).sort((a, b) => b.term - a.term || b.applied_index - a.applied_index);
  // The term of a node with another history says nothing about the leader.
  const supersedes = (other, node) => other.term > node.term && !node.history?.conflicts?.[other.node_id];
  const leader = up.find((node) => node.confirmed && !up.some((other) => supersedes(other, node)));
  const best = leader ?? up[0];
  const held = body.findings.some((each) => each.subject === "cluster" && each.cause === "held");
  const [resources, sources] = [best.resources, best.sources ?? {}]
    .map((each) => withHealth(each, leader, body.findings, held));
  // The leader may lack the log, as it may lack any machine.
  const log = best.log ?? up.find((node) => node.log)?.log;
  const cluster = { ...body, nodes, up, leader, best, resources, sources, log, held, found: body.findings };
  const findings = [...healthFindings(cluster), ...backlogFindings(cluster), ...answers(cluster)]
    // Copies, because findings share elements and an element has one parent.
    .map((parts) => h("li", parts).cloneNode(true));
  const notices = body.findings.filter((each) => each.severity === "notice" && each.cause !== "starting").length;
  let [tone, verdict] = findings.length > notices ? ["warn", "Needs attention"] : ["good", "Healthy"];
  if (body.findings.some((each) => each.severity === "failing")) [tone, verdict] = ["bad", "Failing"];
  if (held) [tone, verdict] = ["warn", "Held"];
  if (!leader) [tone, verdict] = ["bad", cluster.best.leader ? "Leader unconfirmed" : "No leader"];
  return { ...cluster, findings, tone, verdict, consistency: leader ? null : "stale" };
}

/** Resources or sources as a list, worst first. Each has a `name` and a `health`. */
function withHealth(byName, leader, findings, held) {
  const rank = ({ health }) => Object.keys(HEALTH_TONES).indexOf(health.state);
  // A held cluster has called nothing, so it has no readings.
  const health = (each) => (held && !each.pause ? { state: "held" } : healthOf(each, leader, findings));
  return Object.entries(byName).map(([name, each]) => ({ ...each, name, health: health(each) }))
    .sort((a, b) => rank(a) - rank(b) || a.name.localeCompare(b.name));
}

function healthOf({ health, pause, activation, state = activation, last_error }, leader, findings) {
  if (pause) return { ...health, state: "paused", since_ns: pause.since_ns };
  // The list of findings explains a halt once.
  const repeated = findings.find((each) => each.message === health?.last_error);
  if (repeated) health = { ...health, repeated, last_error: isHalt(repeated) ? "" : withoutGap(repeated.message) };
  if (health) return { ...health, stale: health.stale || !leader };
  // Only a leader takes readings.
  return { state: state === "unavailable" ? "failing" : "unknown", last_error };
}

export const lag = (node, { best }) => Math.max(0, best.commit_index - node.applied_index);

/** What the page's own request has shown just now. The findings say when that has lasted too long. */
function* answers({ nodes, leader, findings }) {
  const silent = findings.filter((each) => each.cause === "silent").map((each) => each.name);
  for (const node of nodes.filter((each) => !silent.includes(each.node_id))) {
    if (node.error) yield [code(node.node_id), " does not answer."];
    else if (leader && node.leader !== leader.node_id) yield [code(node.node_id), " does not follow the leader."];
  }
}

/** The node has made the findings. The page only gives them links. */
function* healthFindings({ leader, findings, resources, sources }) {
  for (const finding of findings.filter((each) => each.cause !== "starting" && !each.echo)) {
    const { subject, name, severity, cause, remedy, command } = finding;
    const message = withoutGap(finding.message);
    const who = [SUBJECTS[subject],
      subject === "resource" && cause === "undefined" ? link(name, "commands", { resource: name }) : code(name)];
    const card = { resource: resources, source: sources }[subject]?.find((each) => each.name === name);
    const isOnCard = card?.health.repeated?.message === finding.message;
    // The status has the errors of a resource's calls and of a source's rows.
    const ofCard = cause === "errors" && (card?.refused_rows?.[0]?.error ?? (!isOnCard && card?.health.last_error));
    const error = (finding.error || ofCard) && h("small.error", shorten(finding.error || ofCard));
    const list = (text) => [who, " has ", link(text, "commands", { resource: name, state: cause }), "."];
    const show = command && [" ", link("Show the command", "command", { id: command })];
    const next = remedy && [muted(" Next step: "), remedy];
    const losses = [" ", link("List the losses", "losses", {})];
    if (isHalt(finding)) yield [h("b", "The cluster has halted: "), `${message}.`, next];
    // A remedy can quote a name, whose spaces must survive being copied.
    else if (OF_LOG.includes(subject)) yield [who, `: ${message}.`, show, h("span.verbatim", next), error];
    else if (cause === "held") yield [who, `: ${message}.`, next, error];
    else if (cause === "lost-effects" || cause === "disagreement") yield [who, `: ${message}.`, losses, next];
    else if (cause === "in-doubt") yield list(card ? `${plural(card.in_doubt, "command")} in doubt` : message);
    else if (cause === "dead") yield list(card ? plural(card.dead, "dead letter") : message);
    else if (cause === "refused-rows") yield [who, ` has ${message}.`];
    // The card shows this finding's message and remedy.
    else if (cause === "paused" || isOnCard) yield [who, ` is ${severity}.`, show, error];
    else yield [who, `: ${shorten(message)}.`, show || next, error];
  }
  for (const { name, health, activation } of leader ? resources : []) {
    if (health.state === "ok" && activation !== "active") yield [code(name), " is not active."];
  }
}

function* backlogFindings({ resources, findings }) {
  for (const each of resources) {
    const name = code(each.name);
    if (each.guarantee_reason) yield [name, ` is only ${each.guarantee}: ${each.guarantee_reason}`];
    const { missing_effects: missing, backlog } = each;
    if (missing?.length) yield ["The service of ", name, " lacks ", code(missing.join(", ")), "."];
    if (each.warning) yield [name, `: ${each.warning}.`];
    const isFull = (found) => found.subject === "resource" && found.cause === "full" && found.name === each.name;
    if (backlog?.warning && !findings.some(isFull)) {
      yield [name, ` has used ${Math.floor(100 * backlog.used)}% of its backlog limit.`];
    }
    for (const lane of each.blocked_lanes?.lanes.slice(0, 3) ?? []) {
      const reason = BLOCKED_BECAUSE[lane.reason] ?? lane.reason;
      const waiting = lane.waiting ? ` has ${count(lane.waiting)} waiting: ` : ": ";
      yield [name, " lane ", code(lane.lane), waiting, commandLink(lane.id), ` ${reason}.`];
    }
    if (each.blocked_lanes?.count > 3) yield [name, ` has ${count(each.blocked_lanes.count)} blocked lanes in all.`];
  }
}
