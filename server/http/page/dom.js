// Elements and formats. Strings only ever become text nodes or attribute values, never markup.

const SVG = new Set(["svg", "polyline"]);
const HANDLERS = ["onclick", "onkeydown", "onsubmit"];

/** h("a.muted", {href}, ...children). The attributes are optional; null, undefined and false are left out. */
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const node = SVG.has(tag) ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  node.classList.add(...classes.filter(Boolean));
  for (const [name, value] of Object.entries(attributes)) {
    if (HANDLERS.includes(name)) node[name] = value;
    else if (present(value)) setAttribute(node, name, value === true ? "" : value);
  }
  node.append(...children.flat(Infinity).filter(present));
  return node;
}

const present = (value) => value != null && value !== false;

function setAttribute(node, name, value) {
  // The content security policy forbids style attributes, but not the CSS object model.
  if (name === "style") node.style.cssText = value;
  else node.setAttribute(name, value);
}

/** Updates the children in place, so that focus, selection, scrolling and typed text survive a refresh. */
export function update(parent, ...children) {
  const wanted = [...h("div", children).childNodes];
  wanted.forEach((next, position) => {
    const node = parent.childNodes[position];
    if (!node) parent.append(next);
    else if (node.nodeName !== next.nodeName || node.id !== next.id) node.replaceWith(next);
    else if (node instanceof Element) updateElement(node, next);
    else if (node.data !== next.data) node.data = next.data;
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function updateElement(node, next) {
  for (const name of node.getAttributeNames()) {
    if (name !== "open" && !next.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of next.attributes) {
    if (node.getAttribute(name) !== value) setAttribute(node, name, value);
  }
  for (const name of HANDLERS) node[name] = next[name];
  if (node.type === "checkbox") node.checked = next.checked; // After a click, the attribute no longer decides.
  update(node, [...next.childNodes]);
}

/**
 * Returns a function to call after a change. If the focused control has gone by then, the focus moves to the nearest
 * one that is left. Otherwise the keyboard would start again at the top of the page.
 */
export function holdFocus() {
  const main = document.querySelector("main");
  const controls = [...main.querySelectorAll("a, button, input, select, summary")];
  const after = controls.indexOf(document.activeElement) + 1;
  const isKept = () => main.contains(document.activeElement) && !document.activeElement.disabled;
  return () => {
    for (const each of after ? [...controls.slice(0, after).reverse(), ...controls.slice(after), main] : []) {
      if (!isKept()) each.focus({ preventScroll: true });
    }
  };
}

export const muted = (...children) => h("span.muted", children);
export const code = (text) => (text ? h("code", text) : null);
export const badge = (text, tone = "") => h(`span.badge.${tone}`, text);
export const STATE_TONES = {
  committed: "", dispatched: "accent", "retry-wait": "warn", "in-doubt": "warn",
  succeeded: "good", failed: "bad", dead: "bad", cancelled: "",
};
export const stateBadge = ({ state, replaced_by: successor }) =>
  (successor ? badge("replaced") : badge(state, STATE_TONES[state] ?? "warn"));
export const section = (title, ...children) => h("section", h("h2", title), children);
export const empty = (...children) => h("p.card.empty", children);
export const href = (view, query) => `#${view}?${new URLSearchParams(query)}`;
export const link = (text, view, query) => h("a", { href: href(view, query) }, text);
export const commandLink = (id) => link(code(id), "command", { id });
export const problem = (error) =>
  h("p.notice.bad", { role: "alert" }, code(error.code), " ", error.message, error.next && h("small", error.next));

export function facts(values) {
  const shown = Object.entries(values).filter(([, value]) => present(value) && value !== "");
  return h("dl", shown.map(([name, value]) => h("div", h("dt", name), h("dd", value))));
}

/** `columns` maps "Heading" or "Heading.class" to a function of the row. */
export function table(rows, columns) {
  const specs = Object.entries(columns).map(([key, cell]) => [cell, ...key.split(".")]);
  const head = specs.map(([, name, style = ""]) => h(`th.${style}`, { scope: "col" }, name));
  const cells = (row) => specs.map(([cell, name, style = ""]) => h(`td.${style}`, { "data-label": name }, cell(row)));
  return h("div.card", h("table", h("thead", h("tr", head)), h("tbody", rows.map((row) => h("tr", cells(row))))));
}

export const sum = (rows, field) => rows.reduce((total, row) => total + (row[field] ?? 0), 0);
export const count = (number) => number?.toLocaleString("en") ?? "–";
export const rate = (number) => count(number && Number(number.toFixed(number < 1 ? 2 : number < 10 ? 1 : 0)));
export const plural = (number, noun) => `${count(number)} ${noun}${number === 1 ? "" : "s"}`;
export const token = (value) => value && `${value.incarnation}.${value.term}`;
export const shorten = (text) => (text?.length > 200 ? `${text.slice(0, 200)}…` : text);

export function size(bytes) {
  const [shift, unit] = [[30, "GiB"], [20, "MiB"], [10, "KiB"]].find(([bits]) => bytes >= 2 ** bits) ?? [0, "B"];
  return `${(bytes / 2 ** shift).toFixed(shift ? 1 : 0)}\u00a0${unit}`;
}

export function duration(seconds) {
  if (seconds == null) return "–";
  const units = [[86400, "d"], [3600, "h"], [60, "min"], [1, "s"]];
  const [size, unit] = units.find(([least]) => seconds >= least) ?? [0.001, "ms"];
  const value = Math.max(0, seconds / size);
  return `${Number(value.toFixed(value < 10 ? 1 : 0))}\u00a0${unit}`;
}

/** Local time, with the date unless it is today. */
export function time(nanoseconds, showsMilliseconds) {
  if (!nanoseconds) return null;
  const date = new Date(nanoseconds / 1e6);
  const day = date.toDateString() === new Date().toDateString() ? "" : `${date.toLocaleDateString("sv")} `;
  // A locale's format with options would take longer than all the rest of a list's row.
  const fraction = showsMilliseconds ? date.toISOString().slice(-5, -1) : "";
  return h("time", { title: date.toISOString() }, day + date.toTimeString().slice(0, 8) + fraction);
}
