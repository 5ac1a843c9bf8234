// The overview: the verdict, the work (log, machine, resources and sources), and then Raft (nodes, fences and history).

import { action } from "./actions.js";
import { post } from "./api.js";
import { failures } from "./counts.js";
import {
  badge, code, count, duration, facts, h, href, muted, plural, rate, section, shorten, sum, table, token,
} from "./dom.js";
import { lag } from "./health.js";
import { hold, loadPreview } from "./hold.js";
import { log } from "./log.js";
import { loadMachine, machine } from "./machine.js";
import { resources, sources } from "./resources.js";
import { lanes, leaderships, loadEvents, recentEvents } from "./timeline.js";

const SAMPLES_KEPT = 120;
const MODES = { observe: "counts writes without a token", enforce: "refuses writes without a token" };
const samples = [];

/** Records one refresh for the sparklines. Counting failures takes requests, so that waits until they are shown. */
export function sample(cluster, isShown) {
  const { best } = cluster;
  const now = { at: performance.now() / 1000, commands: best.outbox.operations + best.outbox.forgotten };
  const before = samples.at(-3) ?? samples[0];
  now.rate = before ? Math.max(0, now.commands - before.commands) / (now.at - before.at) : null;
  for (const field of ["pending", "in_doubt", "dead"]) now[field] = sum(cluster.resources, field);
  now.pending -= sum(cluster.resources, "scheduled");
  now.failed = isShown ? failures(cluster).open : null;
  if (samples.push(now) > SAMPLES_KEPT) samples.shift();
}

export const clusterView = {
  async load(cluster) {
    const loading = [loadEvents(cluster), loadPreview(cluster), loadMachine(cluster)];
    const [events, preview, program] = await Promise.all(loading);
    return { events, preview, program };
  },
  render: (cluster, loaded, { all }) => overview(cluster, loaded ?? {}, Boolean(all)),
};

/** A cluster that only runs a log or a state machine lacks nothing if it has no resources. */
const hasOutbox = ({ resources, sources, best }) => resources.length + sources.length > 0 || !best.machine;

const overview = (cluster, { events, preview, program }, showsAll) => [
  verdict(cluster),
  cluster.held && hold(cluster, preview, showsAll),
  h("div", log(cluster)),
  h("div", machine(cluster, program)),
  hasOutbox(cluster) && resources(cluster),
  h("div", sources(cluster)),
  // A held cluster has neither read its sources, nor put anything in doubt, nor claimed a fence.
  !cluster.held && hasOutbox(cluster) && section("Commands", h("div.figures",
    figure("Commands per second", "rate", {}),
    figure("Pending", "pending", { state: "pending" }),
    figure("In doubt", "in_doubt", { state: "in-doubt" }, "warn"),
    figure("Dead letters", "dead", { state: "dead" }, "bad"),
    figure("Failed", "failed", { state: "failed" }, "bad"))),
  section("Nodes", h("div.nodes", cluster.nodes.map((each) => node(each, cluster))),
    // A leadership is recorded with its claims, so during a hold the latest is one of the old cluster.
    events && !cluster.held && lanes(cluster, events)),
  !cluster.held && fences(cluster, events?.activations ?? []),
  events && [!cluster.held && leaderships(cluster, events), recentEvents(events)],
];

function verdict({ leader, best, up, tone, verdict, findings, stale }) {
  const voters = up.filter((node) => best.voters.includes(node.node_id)).length;
  const majority = Math.floor(best.voters.length / 2) + 1;
  let summary = "No reachable node can commit";
  if (best.leader) summary = `${best.leader} ${leader ? "leads" : "was last known to lead"} in term ${best.term}`;
  return h(`div.card.verdict.${tone}`,
    h("h1", { "aria-live": "polite" }, stale ? `Last seen: ${verdict.toLowerCase()}` : verdict),
    h("p.muted", `${summary} · ${voters} of ${plural(best.voters.length, "voter")} reachable, ${majority} needed`),
    findings.length > 0 && h("ul", findings.map((finding) => finding.cloneNode(true))));
}

function figure(label, field, filters, tone = "") {
  const values = samples.map((each) => each[field]).filter((value) => value !== null);
  const [last, top] = [values.at(-1), Math.max(1, ...values)];
  const points = values.map((value, at) => `${(100 * at) / (values.length - 1 || 1)},${29 - (28 * value) / top}`);
  return h(`a.card.figure.${last ? tone : ""}`, { href: href("commands", filters) },
    muted(label), h("strong", rate(last)),
    h("svg", { viewBox: "0 0 100 30", preserveAspectRatio: "none", "aria-hidden": "true" },
      values.some(Boolean) && h("polyline", { points: points.join(" ") })));
}

function node(status, cluster) {
  const name = status.node_id;
  const card = (style, heading, body) =>
    h(`article.card.node.${style}`, { "aria-label": name }, h("div.heading", h("h3", name), heading), body);
  if (status.error) return card("down", badge("unreachable", "bad"), h("p.muted", shorten(status.error)));
  const leads = status === cluster.leader;
  const role = cluster.best.learners.includes(name) ? "learner" : status.role;
  const transfer = role === "follower" && action(cluster, {
    label: "Make leader",
    question: `Make ${name} the leader?`,
    consequence: `The leader lets running effects finish and hands over to ${name}, which claims every resource with `
      + "a higher token. Commands wait briefly, and none is lost.",
    send: () => post("cluster/transfer", { target: name }),
    done: () => `${name} is now the leader.`,
  });
  const tone = leads ? "accent" : status.role === "follower" ? "" : "warn";
  return card(leads ? "leads" : "", [badge(role, tone), transfer], facts({
    Term: count(status.term),
    Applied: count(status.applied_index),
    "Raft lag": count(lag(status, cluster)),
    Uptime: duration(status.uptime_s),
    "Disk free": `${(status.disk.free_bytes / 2 ** 30).toFixed(1)} GiB`,
    Version: status.version,
  }));
}

function activationBadge(state) {
  if (state === "follower") return badge("no leader", "warn");
  // Not green: a resource can be active and still fail every call.
  return badge(state, { active: "", unavailable: "bad" }[state] ?? "warn");
}

function fences({ resources: rows, up }, activations) {
  return rows.length > 0 && section("Fences", table(rows, {
    "Resource.wide": (row) => row.name,
    Activation: (row) => activationBadge(row.activation),
    Guarantee: (row) => [row.guarantee, h("small", MODES[row.fence_mode?.mode])],
    Fence: (row) => {
      const claim = row.guarantee === "fenced" && activations.findLast((each) => each.resource === row.name);
      return claim ? [code(token(claim.token)), muted(` by ${claim.holder.split("/")[0]}`)] : muted("–");
    },
    "Stale refusals.number": (row) => count(sum(up.map((node) => node.resources[row.name] ?? {}), "stale_refusals")),
  }));
}
