// One command: why it waits, its last error and payload, then its details, follow-ups and history.

import { exactMembers, getText, segment } from "./api.js";
import { commandActions } from "./decisions.js";
import { code, commandLink, count, facts, h, link, muted, section, stateBadge, table, time, token } from "./dom.js";
import { loadEvents } from "./timeline.js";

export const commandView = {
  async load(cluster, { id }) {
    const [text, events] = await Promise.all([
      getText(`commands/${segment(id)}`, { consistency: cluster.consistency }),
      loadEvents(cluster),
    ]);
    const command = JSON.parse(text);
    const refusals = events.happened.flatMap(({ node, resource, time_ns, attempts = [] }) =>
      attempts.filter((each) => each.id === id).map((each) =>
        ({ ...each, time_ns, state: "refused", note: `${resource} refused the stale token of ${node}` })));
    const history = [...command.history, ...refusals].sort((a, b) => a.time_ns - b.time_ns);
    const holders = new Map(events.elections.map((each) => [token(each.token), each.node]));
    return { ...command, history, holders, exact: exactMembers(text) };
  },

  render: (cluster, command, { id }) => [
    h("div.heading", h("h1", code(id)),
      command && [stateBadge(command), h("div.buttons", commandActions(cluster, command))]),
    command && [notices(command), contents(command), summary(command), followUps(command), history(command)],
  ],
};

function notices(command) {
  const { state, error, explanation, waiting_reason: reason, may_have_been_applied: unsure, replaced_by: by } = command;
  return h("div",
    by && h("p.notice.accent", h("b", "Replaced by "), commandLink(by), ". This command will never be executed."),
    (explanation || reason) && h("p.notice.accent", h("b", "Not finished: "), explanation || reason),
    error && h(`p.notice.${by ? "" : "bad"}`, h("b", "Last error: "), error),
    unsure && state !== "succeeded"
      && h("p.notice.warn", "An attempt may have taken effect. Check the resource before you act."));
}

function contents({ exact, result, metadata = {} }) {
  const source = (title, text) => section(title, h("pre.card", { tabindex: 0 }, text));
  return h("div.pair",
    source("Payload", exact.payload),
    result !== null && source("Result", exact.result),
    Object.keys(metadata).length > 0 && section("Metadata", h("div.card.summary", facts(metadata))));
}

function summary(command) {
  const { resource, lane } = command;
  return h("div.card.summary", facts({
    Resource: link(resource, "commands", { resource }),
    Effect: command.effect,
    Lane: lane && link(code(lane), "commands", { resource, lane }),
    "Follow-up of": command.follows && commandLink(command.follows),
    Attempts: count(command.attempt),
    Submitted: time(command.submitted_ns),
    "Not before": time(command.not_before_ns),
    Deadline: time(command.deadline_ns),
    "Next attempt": time(command.earliest_try_ns),
    "Cancel requested": time(command.cancel_asked_ns),
    Finished: time(command.finished_ns),
  }));
}

const followUps = ({ follow_ups: rows = [] }) => rows.length > 0 && section("Follow-ups", table(rows, {
  "Id.wide": (row) => commandLink(row.id),
  Reports: (row) => row.ending,
  Effect: (row) => [muted(row.resource, " / "), row.effect],
  State: stateBadge,
}));

/**
 * Joins each dispatch with its outcome, and then each run of attempts that ended alike into one row: the last of them,
 * with `first`. Words with a digit, such as request ids, may differ, but three-digit status codes may not.
 */
function foldAttempts(steps) {
  const likeness = (row) => [row.state, token(row.token), row.note.replace(/\w*\d\w*/g, (word) =>
    (/^\d{3}$/.test(word) ? word : ""))].join();
  const rows = [];
  for (const step of steps) {
    const dispatch = rows.at(-1);
    if (dispatch?.state !== "dispatched" || dispatch.attempt !== step.attempt || step.state !== "retry-wait") {
      rows.push(step);
      continue;
    }
    rows.pop();
    const attempt = { ...step, token: step.token ?? dispatch.token, first: step };
    if (rows.at(-1)?.first && likeness(rows.at(-1)) === likeness(attempt)) attempt.first = rows.pop().first;
    rows.push(attempt);
  }
  return rows;
}

function history({ history: steps, holders }) {
  const repeated = (row) => row.first && row.first.attempt !== row.attempt;
  const columns = {
    Time: (row) => [
      time((row.first ?? row).time_ns, true), repeated(row) && h("small", "to\u00a0", time(row.time_ns, true)),
    ],
    State: stateBadge,
    Attempt: (row) => (repeated(row) ? `${row.first.attempt}–${row.attempt}` : row.attempt || null),
    Token: (row) => row.token && [code(token(row.token)), " ", muted(holders.get(token(row.token)))],
    "Log index": (row) => row.index && count(row.index),
    "Note.wide": (row) => row.note,
  };
  const folded = foldAttempts(steps);
  return section("History", table(folded, columns),
    folded.length < steps.length && h("details", h("summary", `All ${steps.length} steps`), table(steps, columns)));
}
