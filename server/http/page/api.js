// Requests to the HTTP API. URLs are relative to this file, so the page also works under a path prefix.

const BASE = new URL("..", import.meta.url);
const TOKEN_KEY = `fencepost-token:${BASE.pathname}`;
const READ_TIMEOUT_MS = 4000;
const ACTION_TIMEOUT_MS = 35000;
const SCANS_MAX = 20;
export const LIST_ROWS_MAX = 1000;
const INDENTS_MAX = 16; // Without a limit, a deeply nested megabyte would grow to hundreds.

/** The bearer token lasts as long as the tab. Client certificates are the browser's business. */
export const credential = {
  get: () => sessionStorage.getItem(TOKEN_KEY),
  set: (value) => sessionStorage.setItem(TOKEN_KEY, value),
  clear: () => sessionStorage.removeItem(TOKEN_KEY),
};

/** The response's text. Errors have `status` if there was a response, and `code` if fencepost sent it. */
async function request(path, options, timeoutMs) {
  const headers = { Accept: "application/json", ...options.headers };
  if (credential.get()) headers.Authorization = `Bearer ${credential.get()}`;
  const signal = AbortSignal.timeout(timeoutMs);
  let response, text;
  try {
    response = await fetch(`${BASE}v1/${path}`, { ...options, headers, signal, cache: "no-store" });
    text = await response.text();
  } catch {
    throw new Error(`${location.host} ${signal.aborted ? "does not answer" : "cannot be reached"}`);
  }
  if (response.ok) return text;
  const { detail, code, next } = response.headers.get("Content-Type")?.includes("problem+json") ? JSON.parse(text) : {};
  throw Object.assign(new Error(detail ?? `HTTP status ${response.status}`), { status: response.status, code, next });
}

export function getText(path, query = {}) {
  const pairs = Object.entries(query).flatMap(([name, values]) => [values].flat().map((value) => [name, value]));
  return request(`${path}?${new URLSearchParams(pairs.filter(([, value]) => value))}`, {}, READ_TIMEOUT_MS);
}

export const get = async (path, query) => JSON.parse(await getText(path, query));

/** Up to `limit` rows of a list of commands, and the cursor of the rest, which is null at the end. */
export async function getCommands(path, query, cursor, limit) {
  const rows = [];
  // A node scans a bounded number of commands per request, so a short page need not be the last.
  for (let scan = 0; scan < SCANS_MAX && rows.length < limit && cursor !== null; scan += 1) {
    const page = await get(path, { ...query, cursor, limit: Math.min(limit - rows.length, LIST_ROWS_MAX) });
    rows.push(...page.commands);
    cursor = page.next_cursor;
  }
  return { rows, cursor };
}

export async function post(path, body) {
  const options = { method: "POST", headers: { "Content-Type": "application/json" }, body: JSON.stringify(body) };
  try {
    return JSON.parse(await request(path, options, ACTION_TIMEOUT_MS));
  } catch (error) {
    if (!error.code) error.message += ". The request may have taken effect: check before you repeat it.";
    throw error;
  }
}

export function segment(name = "") {
  // Browsers resolve dot segments even when they are percent-encoded.
  if (/^\.{0,2}$/.test(name)) {
    throw Object.assign(new Error(`A browser cannot request "${name}". Use the command line.`), { code: "NOT_FOUND" });
  }
  return encodeURIComponent(name);
}

/** The members of a JSON object or array as indented source text. JSON.parse would round numbers and reorder keys. */
export function exactMembers(text) {
  const members = {};
  let name = null;
  let depth = 0;
  const newline = () => `\n${"  ".repeat(Math.min(depth, INDENTS_MAX))}`;
  const parts = text.match(/"[^"\\]*(?:\\.[^"\\]*)*"|\{\}|\[\]|[{}[\],:]|[^\s{}[\],:]+/g);
  let items = 0;
  for (const part of parts.slice(1, -1)) {
    if (name === null && parts[0] === "[") {
      name = items++;
      members[name] = "";
    }
    if (name === null) {
      name = JSON.parse(part);
      members[name] = "";
    } else if (part === "{" || part === "[") {
      depth += 1;
      members[name] += part + newline();
    } else if (part === "}" || part === "]") {
      depth -= 1;
      members[name] += newline() + part;
    } else if (part === "," && depth === 0) name = null;
    else if (part === ",") members[name] += part + newline();
    else if (part === ":") members[name] += depth ? ": " : "";
    else members[name] += part;
  }
  return members;
}
