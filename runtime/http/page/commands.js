// The list of commands, and one command with its history and actions.

import { action } from "./actions.js";
import { exactMembers, get, getText, post, segment } from "./api.js";
import {
  badge, code, commandLink, count, duration, empty, facts, h, link, muted, section, shorten, table, time, token,
} from "./dom.js";
import { loadEvents } from "./timeline.js";

const PAGE_ROWS = 50;
const SCANS_MAX = 20;
const ACTIVE = ["committed", "dispatched", "retry-wait"];
const TONES = {
  committed: "", dispatched: "accent", "retry-wait": "warn", "in-doubt": "warn",
  succeeded: "good", failed: "bad", dead: "bad", cancelled: "",
};

const stateBadge = ({ state }) => badge(state, TONES[state] ?? "warn");

export const commandsView = {
  async load(cluster, { search, state, resource, effect, lane, cursor }) {
    const states = state === "pending" ? [...ACTIVE, "in-doubt"] : state;
    const query = { search, state: states, resource, effect, lane, order: "newest", consistency: cluster.consistency };
    const rows = [];
    // A node scans a bounded number of commands per request, so a short page need not be the last.
    for (let scan = 0; scan < SCANS_MAX && rows.length < PAGE_ROWS && cursor !== null; scan += 1) {
      const page = await get("commands", { ...query, cursor, limit: PAGE_ROWS - rows.length });
      rows.push(...page.commands);
      cursor = page.next_cursor;
    }
    return { rows, cursor };
  },

  render(cluster, page, { cursor, ...filters }) {
    const input = (label, name) => h("label", label, h("input", { name, type: "search", value: filters[name] }));
    const select = (label, name, values) => h("label", label, h("select", { name },
      [...new Set(["", ...values, filters[name] ?? ""])].map((value) =>
        h("option", { value, selected: value === filters[name] }, value || "any"))));
    return [
      h("h1", "Commands"),
      h("form.filters", { role: "search" },
        input("Id contains", "search"),
        select("State", "state", ["pending", ...Object.keys(TONES)]),
        select("Resource", "resource", Object.keys(cluster.best.resources)),
        input("Effect", "effect"),
        input("Lane", "lane")),
      page && h("div.list", page.rows.length ? table(page.rows, {
        "Id.wide": (row) => [commandLink(row.id), row.error && h("small", shorten(row.error))],
        State: stateBadge,
        Effect: (row) => [muted(row.resource, " / "), row.effect],
        Submitted: (row) => time(row.submitted_ns),
        Lane: (row) => code(row.lane),
        "Attempts.number": (row) => count(row.attempt),
        "Took.number": (row) => row.finished_ns && duration((row.finished_ns - row.submitted_ns) / 1e9),
      }) : empty(page.cursor ? "No match so far. Older commands have not been searched." : "No commands found.")),
      h("div.buttons",
        cursor && link("Newest", "commands", filters),
        page?.cursor && link("Older", "commands", { ...filters, cursor: page.cursor })),
    ];
  },
};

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
    h("div.heading", h("h1", code(id)), command && [stateBadge(command), h("div.buttons", actions(cluster, command))]),
    command && details(command),
  ],
};

function details(command) {
  const { resource, lane, exact } = command;
  const source = (title, text) => section(title, h("pre.card", { tabindex: 0 }, text));
  return [
    h("div",
      command.error && h("p.notice.bad", command.error),
      command.waiting_reason && h("p.notice.warn", `Waiting: ${command.waiting_reason}`),
      command.may_have_been_applied && command.state !== "succeeded"
        && h("p.notice.warn", "An attempt may have taken effect. Check the resource before you act.")),
    h("div.card.summary", facts({
      Resource: link(resource, "commands", { resource }),
      Effect: command.effect,
      Lane: lane && link(code(lane), "commands", { resource, lane }),
      Attempts: count(command.attempt),
      Submitted: time(command.submitted_ns),
      "Not before": time(command.not_before_ns),
      Deadline: time(command.deadline_ns),
      "Next attempt": command.state === "retry-wait" && time(command.next_try_ns),
      "Cancel requested": time(command.cancel_asked_ns),
      Finished: time(command.finished_ns),
    })),
    section("History", table(command.history, {
      Time: (row) => time(row.time_ns, 3),
      State: stateBadge,
      Attempt: (row) => row.attempt || null,
      Token: (row) => row.token && [code(token(row.token)), " ", muted(command.holders.get(token(row.token)))],
      "Log index": (row) => row.index && count(row.index),
      "Note.wide": (row) => row.note,
    })),
    h("div.pair", source("Payload", exact.payload), command.result !== null && source("Result", exact.result)),
  ];
}

function actions(cluster, { id, state, may_have_been_applied: unsure }) {
  const note = (label, required) => h("label", label, h("input", { name: "note", required, autocomplete: "off" }));
  const choice = (label, attributes) => h("label.choice", h("input", attributes), label);
  const finding = (value, label) => choice(label, { type: "radio", name: "as", value, required: true });
  const send = (verb, body) => post(`commands/${segment(id)}/${verb}`, body);
  const request = (verb, consequence, more) => action(cluster, {
    label: `${verb} command`,
    question: [`${verb} `, code(id), "?"],
    consequence,
    send: (values) => send(verb.toLowerCase(), values),
    fields: () => note("Note (optional)"),
    done: (reply) => reply.definite ? `The command was ${reply.did}.`
      : "Cancellation was requested. A running attempt may still take effect.",
    ...more,
  });
  const [active, dead] = [ACTIVE.includes(state), state === "dead"];
  return [
    active && request("Cancel",
      "No further attempt will start. One that is already running may still take effect. This cannot be undone."),
    dead && request("Redrive", "It is executed again at the end of its lane, with the same id and no deadline.", {
      fields: () => [
        choice("I checked that no earlier attempt took effect", { type: "checkbox", name: "not_applied" }),
        note("Note (optional)"),
      ],
      send: (values) => send("redrive", { ...values, not_applied: "not_applied" in values }),
    }),
    dead && request("Discard", "It becomes failed and will never be executed. This cannot be undone."),
    (dead || state === "in-doubt" || (active && unsure)) && request("Resolve",
      "This records what you found, and executes nothing. A wrong answer can lose or repeat the effect.", {
        fields: () => [
          finding("done", "It took effect: mark it as succeeded"),
          !dead && finding("failed", "It did not take effect: make it a dead letter"),
          note("Who checked, and how", true),
        ],
      }),
  ];
}
