// How many of the failed commands have been replaced. A node does not count them, so the page lists them now and then.

import { getCommands } from "./api.js";
import { sum } from "./dom.js";

const REST_FACTOR = 20; // The page waits this many times as long as the listing took, to spare the node.
const LISTED_MAX = 20_000;
let byResource = new Map();
let countedFor = null;
let dueAt = 0;

/**
 * The failed commands of these resources: how many are `replaced`, as last counted, and how many are `open`. That is
 * null during the first count.
 */
export function failures(cluster, resources = cluster.resources) {
  const failed = (rows) => sum(rows.map((each) => each.states ?? {}), "failed");
  const { operations, forgotten } = cluster.best.outbox;
  const state = [failed(cluster.resources), operations, forgotten].join(); // A replacement is a new command.
  if (failed(resources) && state !== countedFor && performance.now() >= dueAt) recount(cluster, state);
  const counted = sum(resources.map(({ name }) => byResource.get(name) ?? []), "length");
  const replaced = Math.min(counted, failed(resources));
  return { replaced, open: countedFor === null && dueAt === Infinity ? null : failed(resources) - replaced };
}

async function recount({ consistency }, state) {
  const started = performance.now();
  dueAt = Infinity;
  try {
    const query = { state: "failed", error: "(replaced by ", order: "newest", consistency };
    const { rows } = await getCommands("commands", query, undefined, LISTED_MAX);
    byResource = Map.groupBy(rows.filter((row) => row.replaced_by).map((row) => row.resource), (name) => name);
    countedFor = state;
  } catch {
    // The earlier counts stay. The view's own requests report the problem.
  }
  dueAt = performance.now() + REST_FACTOR * (performance.now() - started);
}
