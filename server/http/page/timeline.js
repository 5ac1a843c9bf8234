// Who led when, how long each stage of each election took, and the nodes' recent events.

import { get } from "./api.js";
import { badge, code, commandLink, duration, empty, h, muted, section, sum, table, time, token } from "./dom.js";

const ROWS_SHOWN = 6;
const EVENTS_AGE_MAX_MS = 10000;
const STAGES = {
  detect: "until the election began",
  elect: "until a majority had voted",
  "catch-up": "until all committed entries were applied",
  fence: "until the resources had stored the new token",
  reconcile: "until unfinished commands were taken over",
  "first-effect": "until the first effect had succeeded",
};
let cached = {};

/** The list is long and seldom changes, so it is reused while the statuses show no sign of news. */
export async function loadEvents({ up }) {
  const fences = (node) => Object.values(node.resources).map((each) => [each.activation, each.stale_refusals]);
  const key = up.map((node) => [node.node_id, node.term, node.last_election?.index, fences(node)]).sort().join();
  if (key !== cached.key || performance.now() - cached.at > EVENTS_AGE_MAX_MS) {
    cached = { key, at: performance.now(), events: await get("events") };
  }
  return cached.events;
}

/** The leaderships with their start and end, newest first. */
function termsOf(cluster, { elections, activations, happened }) {
  // An election's record is replaced at its first effect, which can be long after its first activation.
  const started = elections.map((each) =>
    ({ ...each, time_ns: (activations.find((other) => token(other.token) === token(each.token)) ?? each).time_ns }));
  return started.map((each, at) => {
    const isOwn = (node, term) => node === each.node && String(term) === each.token.term;
    const stop = happened.find((event) => event.event === "stopped-leading" && isOwn(event.node, event.term));
    const next = started[at + 1];
    const replaced = next ? next.time_ns - sum(outage(next), "seconds") * 1e9 : cluster.received * 1e6;
    const end = Math.max(each.time_ns, Math.min(stop?.time_ns ?? Infinity, replaced));
    const current = isOwn(cluster.leader?.node_id, cluster.leader?.term);
    return { ...each, end, current, ended: Boolean(stop || next) };
  }).reverse();
}

export function leaderships(cluster, events) {
  const terms = termsOf(cluster, events);
  if (!terms.length) return section("Leaderships", empty("Elections appear once a resource is active."));
  const longest = Math.max(...terms.map((each) => sum(outage(each), "seconds")));
  return section("Leaderships", folded(terms, {
    Leader: (row) => [h("b", row.node), muted(` term\u00a0${row.token.term}`)],
    Since: (row) => time(row.time_ns),
    Lasted: (row) => row.current ? badge("current", "accent")
      : row.ended ? duration((row.end - row.time_ns) / 1e9) : "unknown",
    "Election.number": (row) => duration(sum(outage(row), "seconds")),
    "Stages.wide": (row) => [
      h("div.bar", outage(row).map((each) =>
        h("i", { "data-stage": each.stage, style: `width: ${(100 * each.seconds) / longest}%` }))),
      h("div.stages", row.stages.map((each) => h("span", { "data-stage": each.stage, title: STAGES[each.stage] },
        muted(each.stage), " ", duration(each.seconds)))),
    ],
  }));
}

/** The stages during which nothing could be executed. */
const outage = (election) => election.stages.filter((each) => each.stage !== "first-effect");

export function lanes(cluster, events) {
  const terms = termsOf(cluster, events).slice(0, ROWS_SHOWN);
  if (!terms.length) return null;
  const now = Math.max(cluster.received * 1e6, terms[0].end);
  const start = terms.at(-1).time_ns;
  const percent = (span) => `${(100 * span) / (now - start || 1)}%`;
  const span = (term) => h(`span.${term.current ? "current" : ""}`,
    { style: `left: ${percent(term.time_ns - start)}; width: ${percent(term.end - term.time_ns)}` },
    h("span", `term ${term.token.term}`));
  const names = new Set([...cluster.nodes.map((node) => node.node_id), ...terms.map((term) => term.node)]);
  return h("div.card.lanes", { "aria-hidden": "true" },
    [...names].map((name) => [h("b", name), h("div.lane", terms.filter((term) => term.node === name).map(span))]),
    h("div.axis.muted", time(start), time((start + now) / 2), time(now)));
}

function folded(rows, columns) {
  const older = rows.slice(ROWS_SHOWN);
  return [
    table(rows.slice(0, ROWS_SHOWN), columns),
    older.length > 0 && h("details", h("summary", `${older.length} earlier`), table(older, columns)),
  ];
}

const DESCRIPTIONS = {
  campaigns: () => "Started an election",
  leads: () => "Became the leader",
  "stopped-leading": (event) => `Stopped leading: ${event.reason}`,
  "hands-over": (event) => `Began handing over to ${event.target}`,
  "keeps-leading": (event) => `Could not hand over to ${event.target}: ${event.reason}`,
  members: (event) => `Voters: ${event.voters.join(", ")}. Learners: ${event.learners.join(", ") || "none"}`,
  "stale-refused": ({ resource, attempts = [] }) => [
    badge("refused", "warn"), " ", code(resource), " refused its stale token",
    attempts.slice(0, 3).map((each, at) => [at ? ", " : " for ", commandLink(each.id)]),
    attempts.length > 3 && " and more",
  ],
};

export function recentEvents({ happened }) {
  const rows = happened.filter((event) => event.event !== "follows").slice(-100).reverse();
  return rows.length > 0 && section("Recent events", folded(rows, {
    Time: (row) => time(row.time_ns, true),
    Node: (row) => row.node,
    Term: (row) => row.term,
    "Event.wide": (row) => DESCRIPTIONS[row.event]?.(row) ?? row.event,
  }));
}
