// What an operator can do with one command, or with a selection of them.

import { action } from "./actions.js";
import { post, segment } from "./api.js";
import { decideMany, unanswered } from "./bulk.js";
import { code, commandLink, count, h, plural } from "./dom.js";

export const ACTIVE = ["committed", "dispatched", "retry-wait"];
const REFUSALS_SHOWN = 10;
const IDS_SHOWN_PER_END = 3;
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
    label: "Redrive", verb: "redrive", states: ["dead"], noun: "dead letter",
    consequence: "It is executed again, with the same id and no deadline. If its lane has gone on, it runs after newer commands.",
  },
  {
    label: "Redrive", verb: "redrive", states: ["failed"], noun: "failed command",
    consequence: "It is executed again with the same id. This is refused if it may have taken effect.",
  },
  {
    label: "Cancel", verb: "cancel", states: ACTIVE,
    consequence: "No further attempt will start. One that is already running may still take effect. "
      + "This cannot be undone.",
  },
  {
    label: "Discard", verb: "discard", states: ["dead"], noun: "dead letter",
    consequence: "It becomes failed and will never be executed. This cannot be undone.",
  },
  {
    label: "Dismiss", verb: "discard", states: ["failed"],
    consequence: "This follow-up is no longer reported, and will never be executed. This cannot be undone.",
  },
];
export const DECIDABLE = [...new Set(DECISIONS.flatMap((each) => each.states))];

const applies = ({ verb, states }, { state, discardable, replaced_by: successor }) =>
  states.includes(state) && !successor && (state !== "failed" || verb !== "discard" || discardable);
/** A command whose cancellation was requested is redriven only on its own page. */
const appliesInBulk = (decision, row) =>
  applies(decision, row) && !(decision.verb === "redrive" && row.cancel_asked_ns);
export const isDecidable = (row) => DECISIONS.some((each) => appliesInBulk(each, row));

const note = (label = "Note (optional)", required = false) =>
  h("label", label, h("input", { name: "note", required, autocomplete: "off" }));
const choice = (label, attributes) => h("label.choice", h("input", attributes), label);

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
    send: (values) =>
      post(`commands/${segment(id)}/${verb}`, { ...values, ...(values.not_applied && { not_applied: true }) }),
    done: ({ did }) => REPLIES[did] ?? `The command was ${did}.`,
  });
  const finding = (value, label) => choice(label, { type: "radio", name: "as", value, required: true });
  return [
    DECISIONS.filter((each) => applies(each, command) && (each.verb !== "redrive" || dead || redrivable)).map(button),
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
  return DECISIONS.map((decision) => {
    const { label, verb, consequence, noun = "command" } = decision;
    const fitting = rows.filter((row) => appliesInBulk(decision, row));
    const inOrder = () => fitting.sort((a, b) => a.index - b.index);
    const isDone = ({ did }) => did !== "requested" && did !== "unchanged";
    return fitting.length > 0 && action(cluster, {
      label: `${label} ${plural(fitting.length, noun)}`,
      question: `${label} ${plural(fitting.length, noun)}?`,
      consequence: `For each of them: ${consequence}`,
      fields: () => [
        h("p.ids", someIds(inOrder(), code)),
        h("p.muted", `${tally(fitting)}. Commands submitted since you selected these are not included.`,
          verb === "cancel" && " The cluster stops them all at once, and finishes even if you then close this page."),
        note(),
      ],
      async send(values, progress) {
        const report = await decideMany(verb, inOrder(), values.note, progress);
        onDecided();
        return report;
      },
      done: ({ decisions }) =>
        `${label}: done for ${count(decisions.filter(isDone).length)} of ${plural(fitting.length, noun)}.`,
      caveats: (report) => caveats(verb, unanswered(fitting, report), report),
    });
  });
}

/** The first and the last ids. */
function someIds(rows, show) {
  const listed = (some) => some.map(({ id }, at) => [at > 0 && ", ", show(id)]);
  const hidden = rows.length - 2 * IDS_SHOWN_PER_END;
  return hidden <= 1 ? listed(rows)
    : [listed(rows.slice(0, IDS_SHOWN_PER_END)), `, ${count(hidden)} more, `, listed(rows.slice(-IDS_SHOWN_PER_END))];
}

const tally = (rows) => [...Map.groupBy(rows, (row) => `${row.state} on ${row.resource}`)]
  .map(([what, group]) => `${count(group.length)} ${what}`).join(", ");

function caveats(verb, left, { decisions, errors, skipped, failure }) {
  const { requested, unchanged } = Object.groupBy(decisions, (each) => each.did);
  return [
    failure && [`Stopped with no answer for ${plural(left, "command")}. `,
      verb === "cancel" ? "The cluster goes on to cancel them, and starts none of them. " : "Check their states. ",
      failure.message],
    requested && [someIds(requested, commandLink), `: ${REPLIES.requested}`],
    unchanged && `${count(unchanged.length)} had no backoff to skip.`,
    skipped > 0 && `${plural(skipped, "command")} not tried, because an earlier one of the same lane was refused.`,
    ...errors.slice(0, REFUSALS_SHOWN).map(({ id, message }) => [commandLink(id), `: ${message}`]),
    errors.length > REFUSALS_SHOWN && `And ${count(errors.length - REFUSALS_SHOWN)} more refusals.`,
  ].filter(Boolean);
}
