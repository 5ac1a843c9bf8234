// Sends one decision for many commands, with the same requests as the command line.

import { post } from "./api.js";
import { count, plural } from "./dom.js";

const IDS_MAX = 512;
const INDEXES_MAX = 100_000;
const OF_ONE_COMMAND = ["WRONG_STATE", "NOT_FOUND"];

/**
 * `rows` are in log order. Returns the cluster's `decisions` and `errors`, how many rows were `skipped` for their lane,
 * and the `failure` that has stopped the work, if any. Throws instead if there is nothing else to report.
 */
export async function decideMany(verb, rows, note, progress) {
  const report = { decisions: [], errors: [], skipped: 0, failure: null };
  const askFirst = (event) => event.preventDefault();
  addEventListener("beforeunload", askFirst);
  try {
    let stages = [rows];
    if (verb === "cancel") {
      await beginCancelling(rows, note);
      removeEventListener("beforeunload", askFirst); // From now on, the cluster does not need this page.
      // While a scheduled command waits, it proves that the later commands of its lane have not been executed.
      stages = [rows.filter((row) => !row.not_before_ns), rows.filter((row) => row.not_before_ns)];
    }
    const show = () => progress(`${count(unanswered(rows, report))} to go`);
    try {
      for (const stage of stages) await sendAll(verb, stage, note, report, show);
    } catch (error) {
      if (verb !== "cancel" && unanswered(rows, report) === rows.length) throw error;
      report.failure = error;
    }
    return report;
  } finally {
    removeEventListener("beforeunload", askFirst);
  }
}

export const unanswered = (rows, { decisions, errors, skipped }) =>
  rows.length - decisions.length - errors.length - skipped;

async function beginCancelling(rows, note) {
  // The cluster refuses indexes from before a restore, because they may belong to other commands by now.
  const incarnation = Math.min(...new Set(rows.map((row) => row.incarnation)));
  // If several requests are needed, the ends of the lanes go first. Cancelling the head would start the next command.
  const indexes = rows.toSorted((a, b) => b.place - a.place).map((row) => row.index);
  for (let first = 0; first < indexes.length; first += INDEXES_MAX) {
    try {
      await post("selection/begin-cancel", { incarnation, indexes: indexes.slice(first, first + INDEXES_MAX), note });
    } catch (error) {
      if (first) error.message = `The cluster is cancelling only ${plural(first, "command")}: ${error.message}`;
      throw error;
    }
  }
}

/** Continues after a refusal that concerns one command, and throws any other error. */
async function sendAll(verb, rows, note, report, showProgress) {
  const left = rows.toReversed();
  const refusedLanes = new Set();
  const laneOf = ({ resource, lane }) => JSON.stringify([resource, lane]);
  while (left.length) {
    showProgress();
    const taken = left.splice(-IDS_MAX).reverse();
    // The later commands of a lane must not overtake one whose redrive was refused.
    const sent = new Map(taken.filter((row) => !refusedLanes.has(laneOf(row))).map((row) => [row.id, row]));
    report.skipped += taken.length - sent.size;
    if (!sent.size) continue;
    const { decisions, errors } = await post(`selection/${verb}`, { ids: [...sent.keys()], note });
    const refusals = errors.filter((each) => OF_ONE_COMMAND.includes(each.code));
    report.decisions.push(...decisions);
    report.errors.push(...refusals);
    if (refusals.length < errors.length) throw errors.find((each) => !refusals.includes(each));
    for (const { id } of refusals) if (verb === "redrive" && sent.get(id).lane) refusedLanes.add(laneOf(sent.get(id)));
    for (const { id } of [...decisions, ...refusals]) sent.delete(id);
    left.push(...[...sent.values()].reverse()); // The cluster has done nothing for these.
  }
}
