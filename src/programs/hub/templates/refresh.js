// Keeps the page current, and in the reader's time zone. Everything else works without this script.
"use strict";

const EVERY_MS = 5000;
const live = document.getElementById("live");
const stale = document.getElementById("stale");

// Changes only what differs, so that focus, typed text and a screen reader's position survive.
function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!old.cloneNode().isEqualNode(fresh.cloneNode())) return old.replaceWith(fresh);
  const rest = [...old.childNodes];
  for (const node of [...fresh.childNodes]) {
    // A section is found by its id, because those above it come and go. Other nodes are paired by position.
    const index = node.id ? rest.findIndex((other) => other.id === node.id) : rest[0] && !rest[0].id ? 0 : -1;
    if (index < 0) {
      old.insertBefore(node, rest[0] ?? null);
    } else {
      rest.splice(0, index).forEach((gone) => gone.remove());
      patch(rest.shift(), node);
    }
  }
  rest.forEach((gone) => gone.remove());
}

async function refresh() {
  // Not location.href: fetch refuses an address with a password in it.
  const address = location.origin + location.pathname + location.search;
  const answer = await fetch(address, { signal: AbortSignal.timeout(3 * EVERY_MS) });
  const page = new DOMParser().parseFromString(await answer.text(), "text/html");
  if (!page.getElementById("as-of")) throw new Error("not the hub's page");
  for (const part of ["title", "#as-of", "main"]) patch(document.querySelector(part), page.querySelector(part));
}

async function tick() {
  if (live.control.checked && !document.hidden) {
    const warning = await refresh().then(() => "", () => "The hub does not respond. This page is out of date.");
    if (stale.textContent !== warning) stale.textContent = warning;
  }
  setTimeout(tick, EVERY_MS);
}

const zone = Intl.DateTimeFormat().resolvedOptions().timeZone;
document.cookie = `lockkeeper-zone=${zone}; max-age=${365 * 24 * 3600}; samesite=lax`;
live.hidden = false;
setTimeout(tick, zone === document.documentElement.dataset.zone ? EVERY_MS : 0);
