// Resources and sources: their health, their backlog, and the controls to pause and resume.

import { action } from "./actions.js";
import { post, segment } from "./api.js";
import {
  badge, code, commandLink, count, duration, empty, facts, h, link, muted, plural, rate, section, shorten, table, time,
} from "./dom.js";
import { HEALTH_TONES } from "./health.js";

export function resources(cluster) {
  const cards = cluster.resources.map((each) => resource(each, cluster));
  return section(["Resources", !cluster.held && h("span.muted.aside", "Rates cover the last minute.")],
    cards.length ? cards : empty("No resources are configured."));
}

export const sources = (cluster) => cluster.sources.length > 0 && section("Sources",
  cluster.sources.map((each) => source(each, cluster)));

function resource(row, cluster) {
  const { name, health, pause } = row;
  const age = (nanoseconds) => duration((cluster.received - nanoseconds / 1e6) / 1000);
  const measured = health.attempts_per_s !== undefined && !health.stale;
  const due = row.pending - (row.scheduled ?? 0);
  return card(row, {
    id: `resource-${name}`,
    title: link(name, "commands", { resource: name }),
    subtitle: `${row.kind}, ${row.guarantee}`,
    figures: cluster.held ? {} : {
      "Calls/s": measured ? rate(health.attempts_per_s) : "–",
      Errors: measured ? percent(health.error_rate) : "–",
      Dispatched: count(row.in_flight),
      Pending: due ? link(count(due), "commands", { resource: name, state: "pending" }) : "0",
      Oldest: health.oldest_id ? link(age(health.oldest_ns), "command", { id: health.oldest_id }) : "–",
    },
    control: pause ? resumeButton(cluster, row) : pauseButton(cluster, row),
    notes: [
      health.next_try_ns
        && h("p.muted", "Its circuit breaker is open. The next call is at ", time(health.next_try_ns), "."),
      scheduled(row, link(plural(row.scheduled, "command"), "commands", { resource: name, state: "scheduled" })),
    ],
  });
}

const scheduled = (row, what) => row.scheduled > 0
  && h("p.muted", what, " scheduled. The next is due at ", time(row.next_due_ns), ".");

const percent = (share) => (share > 0 && share < 0.01 ? "<1%" : `${Math.round(100 * share)}%`);

function source(row, { held }) {
  const due = row.backlog && row.backlog - (row.scheduled ?? 0);
  return card(row, {
    id: `source-${row.name}`,
    title: row.name,
    subtitle: row.kind,
    figures: held ? {} : {
      Relayed: count(row.relayed),
      Refused: count(row.refused),
      Backlog: count(due),
      Oldest: duration(due ? row.oldest_s : null),
    },
    notes: [scheduled(row, plural(row.scheduled, "row")), row.refused_rows.length > 0 && table(row.refused_rows, {
      "Refused row": (each) => `#${each.id}`,
      Command: (each) => code(each.operation_id),
      Lane: (each) => code(each.lane),
      "Error.wide": (each) => shorten(each.error),
    })],
  });
}

function card({ name, health, pause }, { id, title, subtitle, figures, control, notes }) {
  const tone = health.stale && health.state === "ok" ? "" : HEALTH_TONES[health.state];
  // An error from before a recovery would only alarm.
  const error = health.state !== "ok" && health.last_error;
  return h(`article.card.target.${tone}`, { id, "aria-label": name },
    h("div",
      h("div.heading", h("h3", title), badge(health.state, tone), health.stale && badge("stale")),
      h("small", subtitle, health.since_ns && [" · since ", time(health.since_ns)],
        health.stale && health.checked_ns && [" · last checked ", time(health.checked_ns)])),
    facts(figures),
    h("div.buttons", control),
    h("div.notes",
      pause && h("p", muted("Paused by "), pause.by, pause.note && [": ", pause.note]),
      error && h("p", muted("Last error", health.last_error_ns && [" at ", time(health.last_error_ns)], ": "),
        h("span.error", shorten(error))),
      error && health.remedy && h("p", muted("Next step: "),
        health.remedy.startsWith("fencepost ") ? code(health.remedy) : health.remedy),
      notes));
}

const pauseButton = (cluster, { name }) => action(cluster, {
  label: "Pause",
  question: ["Pause ", code(name), "?"],
  consequence: "No further attempt starts until someone resumes it, even after a failover. Submissions are still "
    + "accepted. Deadlines and retry horizons keep running.",
  fields: () => h("label", "Note (optional)", h("input", { name: "note", autocomplete: "off" })),
  send: (values) => post(`resources/${segment(name)}/pause`, values),
  done: () => `${name} is paused.`,
  caveats: ({ in_flight: running, in_flight_ids: ids, warnings }) => [
    ...running ? [[
      `${plural(running, "attempt")} had already started and may still take effect: `,
      ids.slice(0, 5).map((id, at) => [at > 0 && ", ", commandLink(id)]), running > 5 && " and more",
    ]] : [],
    ...warnings,
  ],
});

const resumeButton = (cluster, { name, pending }) => action(cluster, {
  label: "Resume",
  question: ["Resume ", code(name), "?"],
  consequence: `Its commands are executed again. It has ${plural(pending, "pending command")}.`,
  send: () => post(`resources/${segment(name)}/resume`, {}),
  done: () => `${name} is resumed.`,
});
