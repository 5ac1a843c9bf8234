// The list of commands: counts by state, filters, and a selection for bulk actions.

import { announce, mayOperate } from "./actions.js";
import { getCommands } from "./api.js";
import { ACTIVE, bulkActions } from "./decisions.js";
import {
  STATE_TONES, code, commandLink, count, duration, empty, h, href, link, muted, shorten, stateBadge, sum, table, time,
} from "./dom.js";

const PAGE_ROWS = 50;
const SELECTED_MAX = 1000;
const PENDING = [...ACTIVE, "in-doubt"];
/** The tabs that are not states, and their filters. */
const GROUPS = new Map([
  ["pending", { state: PENDING, scheduled: "false" }],
  ["scheduled", { state: PENDING, scheduled: "true" }],
]);
const RECENT_MINUTES = { "5 minutes": 5, hour: 60, day: 1440 };

/** The selected rows by id. The list is not refreshed while there are any. */
export const selection = new Map();

function find(cluster, { search, state, resource, effect, lane, error, since, until, cursor }, limit) {
  const query = {
    search, resource, effect, lane, error, since, until,
    state, order: "newest", consistency: cluster.consistency, ...GROUPS.get(state),
  };
  return getCommands("commands", query, cursor, limit);
}

export const commandsView = {
  load: (cluster, query) => find(cluster, query, PAGE_ROWS),

  render: (cluster, page, { cursor, ...filters }) => [
    h("h1", "Commands"),
    stateCounts(cluster, filters),
    filterForm(cluster, filters),
    page && h("div.list", page.rows.length ? list(cluster, page.rows)
      : empty(page.cursor ? "No match so far. Older commands have not been searched." : "No commands found.")),
    h("div.buttons",
      cursor && link("Newest", "commands", filters),
      page?.cursor && link("Older", "commands", { ...filters, cursor: page.cursor })),
    selection.size > 0 && selectionBar(cluster, filters, Boolean(cursor || page?.cursor)),
  ],
};

function stateCounts({ resources, held }, { state = "", ...filters }) {
  const shown = resources.filter((each) => each.name === (filters.resource ?? each.name));
  const counted = shown.map((each) => each.states);
  const scheduled = sum(shown, "scheduled");
  const known = counted.length > 0;
  const tab = (name, states, extra = 0) => {
    const total = known ? states.reduce((all, each) => all + sum(counted, each), extra) : null;
    const address = href("commands", name ? { ...filters, state: name } : filters);
    return h(`a.card.${total ? STATE_TONES[name] ?? "" : ""}`,
      { href: address, "aria-current": name === state && "true" },
      h("b", count(total)), " ", muted(name || "all"));
  };
  const states = Object.keys(STATE_TONES);
  return h("div",
    h("div.counts", { role: "group", "aria-label": "State" },
      tab("", states), tab("pending", PENDING, -scheduled), scheduled > 0 && tab("scheduled", [], scheduled),
      states.map((each) => tab(each, [each]))),
    Object.keys(filters).some((name) => name !== "resource")
      && h("small", "These counts ignore every filter except the resource."),
    held && h("small", "These counts leave out what waits in the sources."));
}

/** The value of a datetime-local field. The address holds UTC, so that a link means the same to everyone. */
function localTime(text) {
  const date = new Date(text);
  return Number.isNaN(date.getTime()) ? null : date.toLocaleString("sv").replace(" ", "T");
}

function filterForm({ resources }, filters) {
  const input = (label, name) => h("label", label, h("input", { name, type: "search", value: filters[name] }));
  const moment = (label, name) =>
    h("label.moment", label, h("input", { name, type: "datetime-local", step: 1, value: localTime(filters[name]) }));
  const names = new Set(["", ...resources.map((each) => each.name).sort(), filters.resource ?? ""]);
  const { since, until, ...anyTime } = filters;
  const ago = (minutes) => new Date(1000 * Math.floor(Date.now() / 1000 - 60 * minutes)).toISOString();
  return h("form.filters", { role: "search" },
    h("input", { type: "hidden", name: "state", value: filters.state }),
    input("Id contains", "search"),
    input("Error contains", "error"),
    h("label", "Resource", h("select", { name: "resource" },
      [...names].map((value) => h("option", { value, selected: value === filters.resource }, value || "any")))),
    input("Effect", "effect"),
    input("Lane", "lane"),
    moment("Submitted from", "since"),
    moment("Submitted before", "until"),
    h("div.recent",
      Object.entries(RECENT_MINUTES).map(([name, minutes]) =>
        link(`Last ${name}`, "commands", { ...anyTime, since: ago(minutes) })),
      (since || until) && link("Any time", "commands", anyTime)));
}

function select(rows, selected) {
  for (const row of rows) {
    if (selected) selection.set(row.id, row);
    else selection.delete(row.id);
  }
  dispatchEvent(new Event("selected"));
}

const clearSelection = () => select([...selection.values()], false);

function list(cluster, rows) {
  const box = (label, covered) => mayOperate(cluster) && h("input", {
    type: "checkbox",
    "aria-label": label,
    checked: covered.every((row) => selection.has(row.id)),
    onclick: ({ target }) => select(covered, target.checked),
  });
  return [
    mayOperate(cluster) && h("label.choice.all", box(null, rows), muted("Select this page")),
    table(rows, {
      "Id.wide": (row) => h("div.choice", box(`Select ${row.id}`, [row]),
        h("div", commandLink(row.id), row.follows && h("small", "Follow-up of ", commandLink(row.follows)),
          row.error && h("small", shorten(row.error)))),
      State: (row) => [
        stateBadge(row),
        row.scheduled && h("small", "scheduled for ", time(row.not_before_ns)),
        Boolean(row.cancel_asked_ns) && row.state !== "cancelled" && h("small", "cancel requested"),
      ],
      "Effect.whole": (row) => [muted(row.resource, " / "), row.effect],
      Submitted: (row) => time(row.submitted_ns),
      Lane: (row) => code(row.lane),
      "Attempts.number": (row) => count(row.attempt),
      "Took.number": (row) => row.finished_ns && duration((row.finished_ns - row.submitted_ns) / 1e9),
    }),
  ];
}

function selectionBar(cluster, filters, hasOtherPages) {
  async function selectAll() {
    const address = location.hash;
    try {
      const { rows, cursor } = await find(cluster, filters, SELECTED_MAX);
      if (address !== location.hash) return;
      if (cursor) announce(`At most ${count(SELECTED_MAX)} can be selected. Narrow the filters.`);
      else select(rows, true);
    } catch (error) {
      announce(error.message);
    }
  }
  return h("div.card.selection", { role: "group", "aria-label": "Selection" },
    h("b", `${count(selection.size)} selected`),
    hasOtherPages && h("button", { onclick: selectAll }, "Select all matches"),
    h("button", { onclick: clearSelection }, "Clear"),
    h("div.buttons", bulkActions(cluster, [...selection.values()], clearSelection)));
}
