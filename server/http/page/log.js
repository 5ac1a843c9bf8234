// A log's offsets and size, and how far its deliveries and cursors are.

import { badge, code, count, empty, facts, h, link, muted, section, size, table } from "./dom.js";

const OVERVIEW_CURSORS = 10;
const TONES = { failing: "bad", notice: "" };

export const noLog = () => empty("This cluster has no log.");

export function log(cluster) {
  if (!cluster.log) return null;
  const { first, last, size_bytes: bytes, is_full: isFull, cursor_count: total } = cluster.log;
  const [cursors, deliveries] = [cursorsOf(cluster), named(cluster.log.deliveries)];
  return section(["Log", isFull && [" ", badge("full", "bad")], h("span.aside", link("Read records", "records", {}))],
    h("div.card.summary", { id: "log" }, facts({
      "First offset": first <= last ? count(first) : "–",
      "Last offset": count(last),
      Records: count(last + 1 - first),
      Size: size(bytes),
      Deliveries: count(deliveries.length),
      Cursors: count(total),
    })),
    deliveries.length > 0 && h("div.consumers", deliveryTable(cluster, deliveries)),
    cursors.length > 0 && h("div.consumers", cursorTable(cluster, cursors.slice(0, OVERVIEW_CURSORS))),
    total > OVERVIEW_CURSORS && h("p", link(`${count(total - OVERVIEW_CURSORS)} more`, "cursors", {})));
}

export const cursorsView = {
  load: () => null, // The cluster's status has them.

  render(cluster, _, { search = "" }) {
    if (!cluster.log) return [h("h1", "Cursors"), noLog()];
    const all = cursorsOf(cluster);
    const rows = all.filter((each) => each.name.toLowerCase().includes(search.toLowerCase()));
    return [
      h("div.heading", h("h1", "Cursors"), muted(`${count(cluster.log.cursor_count)} in all`)),
      h("form.filters.names", { role: "search" },
        h("label", "Name contains", h("input", { name: "search", type: "search", value: search }))),
      rows.length ? cursorTable(cluster, rows) : empty("No cursors found."),
      all.length < cluster.log.cursor_count
        && h("p.muted", `Only the ${count(all.length)} worst are here. `, code("fencepost cursor list"), " has all."),
    ];
  },
};

const named = (byName) => Object.entries(byName).map(([name, each]) => ({ ...each, name }))
  .sort((a, b) => a.name.localeCompare(b.name));

/** Worst first. */
const cursorsOf = (cluster) => named(cluster.log.cursors)
  .sort((a, b) => b.lost - a.lost || b.restored - a.restored || b.lag - a.lag);

/** The records that a consumer has yet to handle. A cursor holds no version, so a stream is shown from its end. */
const unread = ({ first }, { offset, stream }) => (stream ? { stream } : { start: Math.max(first, offset + 1) });

const cursorTable = (cluster, rows) => table(rows, {
  "Cursor.wide": (row) => [code(row.name), row.restored && [" ", badge("restored", "warn")],
    row.stream && h("small", "Follows the stream ", code(row.stream))],
  "Offset.number": (row) => count(row.offset),
  "Lag.number": (row) => (row.lag ? link(count(row.lag), "records", unread(cluster.log, row)) : "0"),
  "Lost.number": (row) => (row.lost ? badge(count(row.lost), "bad") : "0"),
});

function deliveryTable(cluster, rows) {
  const commands = (text, { name }, filters) => link(text, "commands", { search: `delivery:${name}:`, ...filters });
  return table(rows, {
    "Delivery.wide": (row) => [commands(code(row.name), row), " ", deliveryBadge(cluster, row),
      row.resource && h("small", `${row.resource} / ${row.effect}`)],
    "Offset.number": (row) => count(row.offset),
    "Lag.number": (row) => count(row.lag),
    "Unfinished.number": (row) => (row.unfinished ? commands(count(row.unfinished), row) : "0"),
  });
}

/** A delivery also waits for its resource, which has the findings about that. */
function deliveryBadge({ found, resources }, { name, resource, restored }) {
  const finding = found.find((each) => each.subject === "delivery" && each.name === name);
  if (finding) return badge(finding.cause, TONES[finding.severity] ?? "warn");
  if (restored) return badge("restored", "warn");
  const state = resources.find((each) => each.name === resource)?.health.state ?? "unknown";
  return !["ok", "unknown"].includes(state) && badge(`resource ${state}`, TONES[state] ?? "warn");
}
