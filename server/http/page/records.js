// The records of the log or of one stream, newest first.

import { exactMembers, getText } from "./api.js";
import { badge, code, count, empty, h, link, muted, plural, table, time } from "./dom.js";
import { noLog } from "./log.js";

const PAGE_ROWS = 50;
const POSITION = /^[1-9]\d{0,17}$/;
const LINE_LENGTH_MAX = 100;
const TEXT_LENGTH_MAX = 20000; // A browser needs many seconds to lay out a record of the largest size.

export const recordsView = {
  /** A page ends at `end`, begins at `start`, or has the newest records. For a stream, both are versions. */
  async load({ log, consistency }, { stream, start, end }) {
    if (!log) return null;
    const none = (why) => ({ stream, why, rows: [] });
    if ([start, end].some((each) => each && !POSITION.test(each))) {
      return none(`${stream ? "A version" : "An offset"} is a whole number from 1 on, of at most 18 digits.`);
    }
    let text;
    try {
      text = await getText("records", { stream, start, end, consistency, limit: PAGE_ROWS, backwards: !start });
    } catch (error) {
      if (error.code === "RECORDS_TRUNCATED") return none("The records at this place have been truncated.");
      throw error;
    }
    const { first, last, records } = JSON.parse(text);
    const sources = exactMembers(exactMembers(text).records);
    const rows = records.map((record, at) => ({
      ...record,
      position: Number(stream ? record.version : record.offset),
      text: record.base64 ?? compact(exactMembers(sources[at]).data),
    }));
    return { stream, first: Number(first), last: Number(last), rows: start ? rows.reverse() : rows };
  },

  render: (cluster, page, { stream = "", start, end }) => [
    h("div.heading", h("h1", "Records"), page && muted(extent(page))),
    cluster.log ? h("form.filters.names", { role: "search" },
      h("label", "Stream", h("input", { name: "stream", type: "search", value: stream, placeholder: "all records" })),
      h("label", stream ? "Up to version" : "Up to offset",
        h("input", { name: "end", type: "number", min: 1, value: end, placeholder: "newest" }))) : noLog(),
    page && pageLinks(page, Boolean(start || end)),
    page && h("div.list.records", page.rows.length ? list(page.rows) : empty(page.why ?? whyEmpty(page))),
  ],
};

function extent({ stream, first, last }) {
  if (!(first <= last)) return null;
  return `${plural(last + 1 - first, "record")}, ${stream ? "versions" : "offsets"} ${count(first)} to ${count(last)}`;
}

function whyEmpty({ stream, first, last }) {
  if (first <= last) return "No records in this range.";
  if (last) return `All records of this ${stream ? "stream" : "log"} have been truncated.`;
  return stream ? "No stream has exactly this name." : "The log has no records yet.";
}

function pageLinks({ stream, first, last, rows }, isFixed) {
  const to = (text, range) => link(text, "records", { ...stream && { stream }, ...range });
  const [newest, oldest] = [rows[0]?.position, rows.at(-1)?.position];
  return h("div.buttons",
    isFixed ? to("Newest") : newest && to("Stop following", { end: newest }),
    newest < last && to("Newer", { start: newest + 1 }),
    oldest > first && to("Older", { end: oldest - 1 }));
}

/** A JSON string has no raw line breaks, so joining the lines changes no value. */
function compact(json) {
  const line = json.replace(/,\n */g, ", ").replace(/\n */g, "");
  return line.length <= LINE_LENGTH_MAX ? line : json;
}

const list = (rows) => table(rows, {
  Offset: (row) => h("span", { title: `Key ${row.key}` }, count(Number(row.offset))),
  Stream: (row) => row.stream
    && [link(code(row.stream), "records", { stream: row.stream }), h("small", `version ${count(Number(row.version))}`)],
  Time: (row) => time(row.time_ns, true),
  "Data.wide": ({ text, base64 }) => [
    base64 !== undefined && badge("base64"),
    h("pre", text.slice(0, TEXT_LENGTH_MAX)),
    text.length > TEXT_LENGTH_MAX && h("small", "This is cut short. ", code("fencepost record read"), " has all."),
  ],
});
