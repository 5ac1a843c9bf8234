// The list of commands: counts by state, filters, and a selection for bulk actions.

import { LIST_ROWS_MAX, getCommands } from "./api.js";
import { counted, failures } from "./counts.js";
import { ACTIVE, DECIDABLE } from "./decisions.js";
import {
  STATE_TONES, code, commandLink, count, duration, empty, h, href, link, muted, shorten, stateBadge, sum, table, time,
} from "./dom.js";
import { checkbox, selectionControls } from "./selection.js";

const PAGE_ROWS = 50;
const PENDING = [...ACTIVE, "in-doubt"];
/** The tabs that are not states, and their filters. */
const GROUPS = new Map([
  ["pending", { state: PENDING, scheduled: "false" }],
  ["scheduled", { state: PENDING, scheduled: "true" }],
]);
const RECENT_MINUTES = { "5 minutes": 5, hour: 60, day: 1440 };

// A pasted id often has spaces around it. An id that really has them also contains the rest.
const queryOf = ({ prefix, search, resource, effect, lane, error, since, until }) =>
  ({ prefix, search: search?.trim() || search, resource, effect, lane, error, since, until });

/** Without a state among the filters, this lists the states in `otherwise`, or else all. */
async function find(cluster, { state, ...filters }, cursor, limit, otherwise) {
  const query = { ...queryOf(filters), state: state || otherwise, order: "newest", consistency: cluster.consistency };
  const page = await getCommands("commands", { ...query, ...GROUPS.get(state) }, cursor, limit);
  for (const row of page.rows) row.incarnation = cluster.best.incarnation;
  return page;
}

export const commandsView = {
  /** Adds the `query` that the page answers, and the `filters` that have found its rows. */
  async load(cluster, query) {
    const { cursor, ...filters } = query;
    let page = await find(cluster, filters, cursor, PAGE_ROWS);
    // Without its spaces a prefix can match other ids, so they are dropped only if nothing has them.
    if (!page.rows.length && !cursor && filters.prefix?.trim() && filters.prefix.trim() !== filters.prefix) {
      filters.prefix = filters.prefix.trim();
      page = await find(cluster, filters, cursor, PAGE_ROWS);
    }
    return { ...page, query, filters };
  },

  render(cluster, page, query) {
    const { cursor, ...filters } = query;
    const isOutdated = page?.query !== query;
    const used = isOutdated ? filters : page.filters;
    const findMore = (after) => find(cluster, used, after, LIST_ROWS_MAX, DECIDABLE);
    return [
      h("h1", "Commands"),
      stateCounts(cluster, filters, !isOutdated && used),
      filterForm(cluster, filters),
      h("small", used.prefix !== filters.prefix && "No match has the spaces that you typed, so they are ignored."),
      page && [
        Boolean(page.rows.length || page.cursor) && selectionControls(cluster, page.rows, isOutdated, findMore),
        h("div.list", page.rows.length ? list(cluster, page.rows, isOutdated)
          : empty(page.cursor ? "No match so far. Older commands have not been searched." : "No commands found.")),
      ],
      h("div.buttons",
        cursor && link("Newest", "commands", filters),
        page?.cursor && link("Older", "commands", { ...used, cursor: page.cursor })),
    ];
  },
};

/** Without further filters, the status has the counts. `used` is false until the list has been loaded with them. */
function countsFor(cluster, { resource, ...further }, used) {
  if (Object.values(queryOf(further)).some(Boolean)) return used ? counted(cluster, queryOf(used)) : {};
  const shown = cluster.resources.filter(({ name }) => name === (resource ?? name));
  const byState = Object.keys(STATE_TONES).map((state) => [state, sum(shown.map((each) => each.states), state)]);
  const counts = { ...Object.fromEntries(byState), scheduled: sum(shown, "scheduled"), ...failures(cluster, resource) };
  return { counts: shown.length ? counts : null, isComplete: true };
}

function stateCounts(cluster, { state = "", ...filters }, used) {
  const { counts, isComplete } = countsFor(cluster, filters, used);
  const { scheduled = 0, replaced = 0 } = counts ?? {};
  const tab = (name, states, extra = 0) => {
    const total = counts && states.reduce((all, each) => all + (counts[each] ?? 0), extra);
    const address = href("commands", name ? { ...filters, state: name } : filters);
    const settled = name === "failed" ? replaced : 0;
    return h(`a.card.${total > settled ? STATE_TONES[name] ?? "" : ""}`,
      { href: address, "aria-current": name === state && "true" },
      h("b", count(total), counts && !isComplete && "+"), " ",
      muted(name || "all", settled > 0 && ` (${count(settled)} replaced)`));
  };
  const states = Object.keys(STATE_TONES);
  return h("div",
    h("div.counts", { role: "group", "aria-label": "State", "aria-busy": !isComplete && "true" },
      tab("", states), tab("pending", PENDING, -scheduled), scheduled > 0 && tab("scheduled", [], scheduled),
      states.map((each) => tab(each, [each]))),
    cluster.held && h("small", "These counts leave out what waits in the sources."));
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
    input("Id starts with", "prefix"),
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

const list = (cluster, rows, isOutdated) => table(rows, {
  "Id.wide": (row) => h("div.choice", checkbox(cluster, `Select ${row.id}`, [row], isOutdated),
    h("div", commandLink(row.id), row.follows && h("small", "Follow-up of ", commandLink(row.follows)),
      row.replaced_by ? h("small", "Replaced by ", commandLink(row.replaced_by))
        : row.error && h("small", shorten(row.error)))),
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
});
