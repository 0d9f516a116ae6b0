// The console's script: it applies the member's updates to the page, and runs the dialogs.
// All HTML comes from the member. Text from a JSON response is only ever set as `textContent`.

// The member sends an event every second. After this silence, the page is marked as outdated.
const SILENCE_MS = 4000;
// The pause before a stream that has ended is opened again.
const RECONNECT_MS = 1000;
// The timeout of a dialog's contents. An action may take as long as any REST request.
const DIALOG_MS = 10000;
const ACTION_MS = 95000;
const TOAST_MS = 8000;
const CSRF_KEY = "sempre-csrf";

const root = document.documentElement;
const [app, dialog, toast] = ["app", "dialog", "toast"].map((id) => document.getElementById(id));
let source, silence, retry, toastTimer;
// The dialog that the user asked for. It follows the login, if one is needed.
let wanted;

// Changes only what differs, so that focus, selection and scroll positions survive an update.
function patchChildren(old, fresh) {
  const nodes = [...fresh.childNodes];
  while (old.childNodes.length > nodes.length) old.lastChild.remove();
  nodes.forEach((node, index) => {
    const current = old.childNodes[index];
    if (!current) old.append(node);
    else if (current.nodeName !== node.nodeName) current.replaceWith(node);
    else patch(current, node);
  });
}

function patch(old, fresh) {
  if (old.nodeType !== Node.ELEMENT_NODE) {
    if (old.data !== fresh.data) old.data = fresh.data;
    return;
  }
  for (const { name } of [...old.attributes]) {
    if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  }
  for (const { name, value } of fresh.attributes) {
    if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  }
  patchChildren(old, fresh);
}

function parse(html) {
  return new DOMParser().parseFromString(html, "text/html").body;
}

function expectEvent() {
  clearTimeout(silence);
  silence = setTimeout(() => {
    root.dataset.link = "lost";
    document.getElementById("updated").textContent = root.dataset.time;
    // A connection to a host that has disappeared reports no error.
    follow();
  }, SILENCE_MS);
}

function connect() {
  clearTimeout(retry);
  source?.close();
  source = new EventSource(`/ui/live/${root.dataset.page}`);
  source.onmessage = (event) => {
    const { time, html } = JSON.parse(event.data);
    if (html) patchChildren(app, parse(html));
    Object.assign(root.dataset, { time, link: "live" });
    expectEvent();
  };
  source.onerror = () => {
    source.close();
    retry = setTimeout(connect, RECONNECT_MS);
  };
}

// A browser opens only six connections to a host, so a hidden tab gives up its stream.
function follow() {
  if (root.dataset.page === "files") return;
  if (document.hidden) {
    [silence, retry].forEach(clearTimeout);
    source?.close();
    if (root.dataset.link === "live") root.dataset.link = "waiting";
  } else {
    connect();
    expectEvent();
  }
}

function say(message) {
  toast.textContent = message;
  clearTimeout(toastTimer);
  toastTimer = setTimeout(() => (toast.textContent = ""), TOAST_MS);
}

function describe({ what, why, code, next }) {
  return `${what}: ${why} (${code}).\n${next}`;
}

async function open({ dialog: name, of = "" }) {
  try {
    const url = `/ui/dialog/${name}?${new URLSearchParams({ of })}`;
    const response = await fetch(url, { signal: AbortSignal.timeout(DIALOG_MS) });
    if (!response.ok) return say(describe((await response.json()).error));
    dialog.replaceChildren(...parse(await response.text()).childNodes);
    if (!dialog.open) dialog.showModal();
    dialog.querySelector("[autofocus]")?.focus();
  } catch {
    say("The member does not respond.");
  }
}

// Sends a form, or the request of a button.
async function post(element, fields) {
  const path = element.dataset.post;
  const fail = (message) => {
    const place = element.isConnected && dialog.open && element.querySelector(".error");
    if (place) place.textContent = message;
    else say(message);
  };
  if (element.ariaBusy) return;
  element.ariaBusy = "true";
  try {
    const response = await fetch(path, {
      method: "POST",
      headers: { "X-Sempre-CSRF": localStorage.getItem(CSRF_KEY) ?? "none" },
      body: JSON.stringify(fields),
      signal: AbortSignal.timeout(ACTION_MS),
    });
    const answer = await response.json();
    if (response.status === 401 && path === "/ui/action") return await open({ dialog: "login" });
    if (!response.ok) return fail(describe(answer.error));
    if (answer.csrf_key) localStorage.setItem(CSRF_KEY, answer.csrf_key);
    // The page of a snapshot has no stream, and changes only with the login.
    if (root.dataset.page === "files") return document.location.reload();
    // The stream has the cookie with which it was opened.
    follow();
    if (answer.csrf_key && wanted.dialog !== "login") return await open(wanted);
    if (element.closest("dialog")) dialog.close();
    say(answer.message);
  } catch {
    fail("The member did not respond. The request may still take effect, so check before you repeat it.");
  } finally {
    element.ariaBusy = null;
  }
}

document.addEventListener("click", ({ target }) => {
  const button = target.closest("button");
  if (!button) return;
  if ("close" in button.dataset) dialog.close();
  else if (button.dataset.post) post(button, {});
  else if (button.dataset.dialog) open((wanted = { ...button.dataset }));
});

dialog.addEventListener("submit", (event) => {
  event.preventDefault();
  const filled = [...new FormData(event.target)].filter(([, value]) => value !== "");
  post(event.target, Object.fromEntries(filled));
});

// The slider over the recovery window sets the time of a restore.
dialog.addEventListener("input", ({ target }) => {
  if (target.type === "range") target.form.elements.value.value = new Date(target.value * 1000).toISOString();
});

// The token must not stay in the document.
dialog.addEventListener("close", () => dialog.open || dialog.replaceChildren());
document.addEventListener("visibilitychange", follow);
follow();
