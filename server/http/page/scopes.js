// Scopes: who holds each, under which token, and how many wait.

import { action } from "./actions.js";
import { get, post, segment } from "./api.js";
import { badge, code, count, duration, empty, h, link, muted, table, time } from "./dom.js";

export const scopesView = {
  load: ({ consistency }, { prefix, cursor }) => get("scopes", { prefix, cursor, consistency }),

  render: (cluster, page, { prefix = "", cursor }) => [
    h("div.heading", h("h1", "Scopes"), page && muted(`${count(page.held)} held, ${count(page.waiters)} waiting`)),
    h("form.filters", { role: "search" },
      h("label", "Name starts with", h("input", { name: "prefix", type: "search", value: prefix }))),
    page && (page.scopes.length ? table(page.scopes, {
      "Scope.wide": (row) => code(row.scope),
      State: (row) => badge(row.state, { held: "good", resigning: "warn" }[row.state]),
      Holder: (row) => row.holder,
      Token: (row) => code(row.token),
      Since: (row) => time(row.since_ns),
      // Only the leader knows how much is left.
      "Lease.number": (row) => row.token
        && [duration(row.ttl_s), row.expires_in_s !== null && h("small", `${duration(row.expires_in_s)} left`)],
      "Waiters.number": (row) => count(row.waiters),
      ".number": (row) => row.state === "held" && resign(cluster, row),
    }) : empty("No scopes found. Hold one with ", code("fencepost lead SCOPE -- COMMAND"), ".")),
    h("div.buttons",
      cursor && link("First", "scopes", { prefix }),
      page?.next_cursor && link("Next", "scopes", { prefix, cursor: page.next_cursor })),
  ],
};

const resign = (cluster, { scope, holder, token }) => action(cluster, {
  label: "Resign",
  question: ["Take ", code(scope), " from ", code(holder), "?"],
  consequence: `The holder of token ${token} is told to stop. The next in line gets a higher token once the holder has `
    + "released the scope or its lease has expired.",
  send: () => post(`scopes/${segment(scope)}/resign`, { token }),
  done: () => "The holder was told to stop.",
});
