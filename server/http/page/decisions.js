// What an operator can do with one command, or with a selection of them.

import { action } from "./actions.js";
import { post, segment } from "./api.js";
import { code, commandLink, count, h, plural } from "./dom.js";

export const ACTIVE = ["committed", "dispatched", "retry-wait"];
const REFUSALS_SHOWN = 10;
const REPLIES = {
  requested: "Cancellation was requested. An attempt may have taken effect, or still can.",
  retried: "The backoff was skipped.",
  unchanged: "Nothing changed: it was not waiting for a backoff.",
};
const DECISIONS = [
  {
    label: "Retry", verb: "retry", states: ["committed", "retry-wait"],
    consequence: "Its own backoff and that of its resource are skipped. It still waits for its lane, a pause or a "
      + "rate limit.",
  },
  {
    label: "Redrive", verb: "redrive", states: ["dead"],
    consequence: "It is executed again, with the same id and no deadline. If its lane has gone on, it runs after newer commands.",
  },
  {
    label: "Resend", verb: "redrive", states: ["failed"],
    consequence: "It is executed again with the same id. This is refused if it may have taken effect.",
  },
  {
    label: "Cancel", verb: "cancel", states: ACTIVE,
    consequence: "No further attempt will start. One that is already running may still take effect. "
      + "This cannot be undone.",
  },
  {
    label: "Discard", verb: "discard", states: ["dead"],
    consequence: "It becomes failed and will never be executed. This cannot be undone.",
  },
  {
    label: "Dismiss", verb: "discard", states: ["failed"],
    consequence: "This follow-up is no longer reported, and will never be executed. This cannot be undone.",
  },
];
const applies = ({ verb, states }, { state, discardable }) =>
  states.includes(state) && (state !== "failed" || verb !== "discard" || discardable);

const note = (label = "Note (optional)", required = false) =>
  h("label", label, h("input", { name: "note", required, autocomplete: "off" }));
const choice = (label, attributes) => h("label.choice", h("input", attributes), label);
const decide = async (id, verb, body) => post(`commands/${segment(id)}/${verb}`, body);

export function commandActions(cluster, command) {
  const { id, state, redrivable, may_have_been_applied: unsure, cancel_asked_ns: unwanted } = command;
  const dead = state === "dead";
  const button = ({ label, verb, consequence, ...more }) => action(cluster, {
    label: `${label} command`,
    question: [`${label} `, code(id), "?"],
    consequence: verb === "redrive" && unwanted ? `This overrides a request to cancel it. ${consequence}` : consequence,
    fields: more.fields ?? (() => [
      verb === "redrive"
        && choice("I checked that no earlier attempt took effect", { type: "checkbox", name: "not_applied" }),
      note(),
    ]),
    send: (values) => decide(id, verb, { ...values, ...(values.not_applied && { not_applied: true }) }),
    done: ({ did }) => REPLIES[did] ?? `The command was ${did}.`,
  });
  const finding = (value, label) => choice(label, { type: "radio", name: "as", value, required: true });
  return [
    DECISIONS.filter((each) => applies(each, command) && (each.label !== "Resend" || redrivable)).map(button),
    (dead || state === "in-doubt" || (ACTIVE.includes(state) && unsure)) && button({
      label: "Resolve",
      verb: "resolve",
      consequence: "This records what you found, and executes nothing. A wrong answer can lose or repeat the effect.",
      fields: () => [
        finding("done", "It took effect: mark it as succeeded"),
        !dead && finding("failed", "It did not take effect: make it a dead letter"),
        note("Who checked, and how", true),
      ],
    }),
  ];
}

/** One button for each decision that fits some of the rows. Resolving is left out: each command needs its own check. */
export function bulkActions(cluster, rows, onDecided) {
  return DECISIONS.map(({ label, verb, states, consequence }) => {
    const guard = verb === "redrive" && { unless_cancelled: true };
    const fits = (row) => applies({ verb, states }, row) && !(guard && row.cancel_asked_ns);
    const fitting = rows.filter(fits).sort((a, b) => a.index - b.index);
    // Oldest first keeps the order of a lane. But cancelling the head of a lane would start the command behind it.
    if (verb === "cancel") fitting.reverse();
    return fitting.length > 0 && action(cluster, {
      label: `${label} ${plural(fitting.length, "command")}`,
      question: `${label} ${plural(fitting.length, "command")}?`,
      consequence: `For each of them: ${consequence}`,
      fields: note,
      send: (values, progress) => decideEach(fitting, verb, { ...values, ...guard }, progress, onDecided),
      done: ({ decided }) => `${label}: done for ${count(decided)} of ${plural(fitting.length, "command")}.`,
      caveats: ({ problems, skipped, unchanged }) => [
        ...unchanged ? [`${count(unchanged)} had no backoff to skip.`] : [],
        ...skipped ? [`Stopped at an error: ${plural(skipped, "command")} not tried.`] : [],
        ...problems.slice(-REFUSALS_SHOWN).map(([id, text]) => [commandLink(id), `: ${text}`]),
        ...problems.length > REFUSALS_SHOWN ? [`And ${count(problems.length - REFUSALS_SHOWN)} more.`] : [],
      ],
    });
  });
}

/** Continues after a refusal that concerns one command, and stops at any other error. */
async function decideEach(rows, verb, body, progress, onDecided) {
  const report = { decided: 0, unchanged: 0, problems: [], skipped: rows.length };
  for (const { id } of rows) {
    progress(`${count(report.skipped)} to go`);
    report.skipped -= 1;
    try {
      const { did } = await decide(id, verb, body);
      if (did === "requested") report.problems.push([id, REPLIES.requested]);
      else report[did === "unchanged" ? "unchanged" : "decided"] += 1;
    } catch (error) {
      report.problems.push([id, error.message]);
      if (!["WRONG_STATE", "NOT_FOUND"].includes(error.code)) break;
    }
  }
  onDecided();
  return report;
}
