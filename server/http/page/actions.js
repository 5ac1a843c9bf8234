// Buttons that change something. Each opens a confirmation that says what will happen.

import { h, holdFocus, problem, update } from "./dom.js";

const TOAST_MS = 6000;
const dialog = document.querySelector("dialog");
const toast = document.querySelector("#toast");
let toastTimer;

export const mayOperate = ({ caller }) => caller.roles.some((role) => role === "operate" || role === "peer");

/**
 * A button, or nothing if the viewer may not operate. `spec` has label, question, consequence,
 * send(formValues, showProgress) and done(reply). It may have fields() for the form, and caveats(reply) for a list of
 * what the viewer must read before the dialog closes.
 */
export function action(cluster, spec) {
  if (!mayOperate(cluster)) return null;
  return h("button", { disabled: cluster.stale || !cluster.leader, onclick: () => confirm(spec) }, spec.label);
}

function confirm({ label, question, consequence, send, done, fields, caveats }) {
  const failure = h("div");
  const submit = h("button.primary", label);
  const back = h("button", { type: "button", autofocus: true, onclick: () => dialog.close() }, "Go back");
  const form = h("form", { onsubmit },
    h("h2", { id: "question" }, question), h("p", { id: "consequence" }, consequence),
    fields?.(), failure, h("div.buttons", back, submit));

  async function onsubmit(event) {
    event.preventDefault();
    submit.disabled = back.disabled = true;
    try {
      const reply = await send(Object.fromEntries(new FormData(form)), (text) => update(submit, text));
      const items = caveats?.(reply) ?? [];
      if (items.length) report(done(reply), items);
      else {
        announce(done(reply));
        if (form.isConnected) dialog.close();
      }
    } catch (error) {
      if (form.isConnected && dialog.open) update(failure, problem(error));
      else announce(`${label}: ${error.message}`);
    }
    submit.disabled = back.disabled = false;
    back.focus(); // A disabled button has lost the focus. This does nothing if the form is no longer shown.
    dispatchEvent(new Event("changed"));
  }

  dialog.onclose = holdFocus();
  dialog.replaceChildren(form);
  dialog.showModal();
}

function report(title, items) {
  const close = h("button.primary", { type: "button", onclick: () => dialog.close() }, "Close");
  dialog.replaceChildren(h("form",
    h("h2", { id: "question" }, title),
    h("div", { id: "consequence" }, items.map((item) => h("p.notice.warn", item))),
    h("div.buttons", close)));
  if (!dialog.open) dialog.showModal();
  close.focus();
}

export function announce(text) {
  update(toast, text);
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => update(toast), TOAST_MS);
}
