// How many commands match some filters. The node counts a bounded number in each request, and the page adds them up.

import { LIST_ROWS_MAX, get } from "./api.js";
import { sum } from "./dom.js";

// To spare the node, the page rests this many times as long as a request took, and as long as a whole count took.
const REST_AFTER_REQUEST = 3;
const REST_AFTER_COUNT = 20;
const REST_MS_MIN = 500;
const UNWATCHED_MS = 3000;
let latest = {};

/**
 * The `counts` of the matches by state, with those that are `scheduled` and `replaced`, as last counted. Until the
 * first count `isComplete`, they are those found so far, or null. A count stops when this is no longer called.
 */
export function counted({ consistency, best }, query) {
  const key = JSON.stringify(query);
  if (latest.key !== key) latest = { key, counts: null, isComplete: false, dueAt: 0 };
  latest.askedAt = performance.now();
  if (latest.askedAt >= latest.dueAt && latest.index !== best.applied_index) {
    recount(latest, { ...query, consistency, count: true, limit: LIST_ROWS_MAX }, best.applied_index);
  }
  return latest;
}

async function recount(own, query, index) {
  const counts = {};
  let spent = 0;
  own.dueAt = Infinity;
  try {
    for (let cursor; own === latest && performance.now() < own.askedAt + UNWATCHED_MS;) {
      const started = performance.now();
      const page = await get("commands", { ...query, cursor }).finally(() => { spent += performance.now() - started; });
      for (const [name, number] of Object.entries(page.counts)) counts[name] = (counts[name] ?? 0) + number;
      cursor = page.next_cursor;
      if (!cursor) {
        Object.assign(own, { counts, index, isComplete: true });
        break;
      }
      if (!own.isComplete) own.counts = counts;
      await new Promise((resolve) => setTimeout(resolve, REST_AFTER_REQUEST * (performance.now() - started)));
    }
    dispatchEvent(new Event("counted"));
  } catch {
    // The earlier counts stay. The view's own requests report the problem.
  }
  own.dueAt = performance.now() + Math.max(REST_AFTER_COUNT * spent, REST_MS_MIN);
}

/** Of the failed commands of one resource or of all, how many are `replaced`, and how many `open` if that is known. */
export function failures(cluster, resource) {
  const resources = cluster.resources.filter(({ name }) => name === (resource ?? name));
  const failed = sum(resources.map((each) => each.states ?? {}), "failed");
  const { counts } = failed ? counted(cluster, { state: "failed", resource }) : { counts: {} };
  const replaced = Math.min(counts?.replaced ?? 0, failed);
  return { replaced, open: counts && failed - replaced };
}
