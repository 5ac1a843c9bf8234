// The commands whose rows, cancellations or effects a database has lost.

import { getCommands } from "./api.js";
import { code, commandLink, empty, h, link, muted, stateBadge, table } from "./dom.js";

const PAGE_ROWS = 50;

export const lossesView = {
  load: ({ consistency }, { name, lost, accepted, cursor }) =>
    getCommands("losses", { name, lost, accepted, consistency }, cursor, PAGE_ROWS),

  render: (cluster, page, { cursor, ...filters }) => [
    h("h1", "Losses"),
    h("p.muted", "What a database has lost in a failover or restore. ",
      code("fencepost cluster redo RESOURCE"), " executes lost effects again. After that, ",
      code("fencepost cluster accept SOURCE"), " runs the held commands, or with ", code("--cancel"), " cancels them. With ",
      code("--take-new-rows"), " it also runs the new rows that have the ids of lost ones."),
    filterForm(cluster, filters),
    page && h("div.list", page.rows.length ? list(page.rows)
      : empty(whyEmpty(cluster, page))),
    h("div.buttons",
      cursor && link("First", "losses", filters),
      page?.cursor && link("Next", "losses", { ...filters, cursor: page.cursor })),
  ],
};

function whyEmpty({ held }, { cursor }) {
  if (cursor) return "No loss so far. The next page searches further.";
  return held ? "Not checked yet. The databases are compared with the log after the release." : "No losses found.";
}

function filterForm({ sources, resources }, filters) {
  const choice = (label, name, values, text = (value) => value || "any") => h("label", label, h("select", { name },
    [...new Set(["", ...values, filters[name] ?? ""])]
      .map((value) => h("option", { value, selected: value === filters[name] }, text(value)))));
  return h("form.filters", { role: "search" },
    choice("Lost", "lost", ["row", "cancellation", "effect"]),
    choice("From", "name", [...sources, ...resources].map((each) => each.name).sort()),
    choice("Accepted losses", "accepted", ["true"], (value) => (value ? "shown" : "hidden")));
}

const list = (rows) => table(rows, {
  "Id.wide": (row) => [commandLink(row.id), row.follows && h("small", "Follow-up of ", commandLink(row.follows))],
  Lost: (row) => [row.lost, row.row_lost && row.lost !== "row" && " and row", row.accepted && h("small", "accepted")],
  From: (row) => row.name,
  State: (row) => [stateBadge(row), row.held && h("small", "held"),
    row.may_have_been_applied && h("small", "may have been applied")],
  "Effect.whole": (row) => [muted(row.resource, " / "), row.effect],
  Lane: (row) => code(row.lane),
});
