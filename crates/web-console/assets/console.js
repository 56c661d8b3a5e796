// Keeps a page of the console up to date. It fetches the page again and changes only the nodes that differ, so that the
// focus, the selection and opened details stay as they are. Without it, the page works but does not refresh.
"use strict";

const INTERVAL_MS = 2000;
const TIMEOUT_MS = 8000;
const LIVE_PARTS = ["links", "state", "main", "footer"];

/**
 * Makes the children of `shown` equal to those of `fresh`, which it may take.
 * @param {Node} shown
 * @param {Node} fresh
 */
function updateChildren(shown, fresh) {
  const wanted = [...fresh.childNodes];
  while (shown.childNodes.length > wanted.length) shown.lastChild.remove();
  wanted.forEach((next, at) => {
    const node = shown.childNodes[at];
    if (!node) shown.appendChild(next);
    else if (node.nodeName !== next.nodeName) node.replaceWith(next);
    else if (node instanceof Element) updateElement(node, next);
    else if (node.nodeValue !== next.nodeValue) node.nodeValue = next.nodeValue;
  });
}

/**
 * @param {Element} shown
 * @param {Element} fresh
 */
function updateElement(shown, fresh) {
  for (const name of new Set([...shown.getAttributeNames(), ...fresh.getAttributeNames()])) {
    const value = fresh.getAttribute(name);
    if (name === "open" || value === shown.getAttribute(name)) continue;
    if (value === null) shown.removeAttribute(name);
    else shown.setAttribute(name, value);
  }
  updateChildren(shown, fresh);
}

/** @returns {Promise<void>} */
async function refresh() {
  const offline = document.getElementById("offline");
  try {
    // A URL that contains a password cannot be fetched, and the browser sends the login anyway.
    const response = await fetch(location.origin + location.pathname + location.search, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    const fresh = new DOMParser().parseFromString(await response.text(), "text/html");
    for (const id of LIVE_PARTS) updateChildren(document.getElementById(id), fresh.getElementById(id));
    offline.hidden = true;
    // The browser would ask for a password again at each refresh.
    if (response.status === 401) setPaused(true);
  } catch {
    offline.hidden = false;
    document.getElementById("state").replaceChildren();
  }
}

/** @param {boolean} isPaused */
function setPaused(isPaused) {
  pause.setAttribute("aria-pressed", String(isPaused));
}

/** @returns {boolean} */
function isPaused() {
  return pause.getAttribute("aria-pressed") === "true";
}

/** @returns {Promise<void>} */
async function keepRefreshing() {
  if (!isPaused() && !document.hidden) await refresh();
  setTimeout(keepRefreshing, INTERVAL_MS);
}

const pause = document.getElementById("pause");
// A page with a form is the answer to a search, and stays as it is.
pause.hidden = document.forms.length > 0;
pause.addEventListener("click", () => setPaused(!isPaused()));
if (!pause.hidden) setTimeout(keepRefreshing, INTERVAL_MS);
