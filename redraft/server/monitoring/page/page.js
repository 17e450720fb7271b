// Renders screen.json (redraft/server/monitoring/screen.py) once a second.
// Data from the node is always inserted as text, never as HTML.
"use strict";

const REFRESH_MS = 1000;
const TIMEOUT_MS = 5000;
const PHONE_COLUMNS_MAX = 4; // On a phone, a table with more columns shows each row as a card.

const [main, health, source, failure, pause] =
  ["main", "#health", "#source", "#failure", "#pause"].map((selector) => document.querySelector(selector));
let isPaused = false;
let shownAt = null;

function element(tag, attributes, ...children) {
  const made = ["svg", "path"].includes(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  for (const [name, value] of Object.entries(attributes)) made.setAttribute(name, value);
  made.append(...children);
  return made;
}

// The server puts commands between backticks.
function remark(text) {
  return element("li", {}, ...text.split("`").map((part, at) => (at % 2 ? element("code", {}, part) : part)));
}

function total([title, cell]) {
  return element("div", {}, element("dt", {}, title), element("dd", { class: cell.tone ?? "" }, cell.text));
}

function chart({ title, now, note, values, seconds }) {
  const first = seconds - values.length;
  const line = "M" + (values.map((value, at) => `${first + at},${99 - 96 * value}`).join(" ") || `${first},99`);
  return element("figure", { class: "card half" },
    element("figcaption", {}, element("b", {}, now), title, element("small", {}, note)),
    element("svg", { viewBox: `0 0 ${seconds - 1} 100`, preserveAspectRatio: "none", "aria-hidden": true },
      element("path", { class: "area", d: `${line}V100H${first}Z` }),
      element("path", { class: "line", d: line })),
    element("div", { class: "axis" }, element("span", {}, `${seconds / 60} min ago`), element("span", {}, "now")));
}

function tableCell({ text, tone = "", bar }, column) {
  const classes = `${column.kind} ${text === "-" ? "unknown" : tone}`;
  const bars = bar === undefined ? [] : [element("progress", { value: bar, "aria-hidden": true })];
  return element("td", { class: classes, "data-title": column.title }, ...bars, element("span", {}, text));
}

function section({ title, note, columns, rows, is_half: isHalf }) {
  const heads = columns.map((column) => element("th", { class: column.kind, scope: "col" }, column.title));
  const lines = rows.map((row) => element("tr", {}, ...row.map((cell, at) => tableCell(cell, columns[at]))));
  const table = element("table", { class: columns.length > PHONE_COLUMNS_MAX ? "wide" : "" },
    element("thead", {}, element("tr", {}, ...heads)), element("tbody", {}, ...lines));
  return element("section", { class: isHalf ? "card half" : "card", "aria-label": title },
    element("h2", {}, title, element("small", {}, note)), ...(rows.length ? [table] : []));
}

// Update only the DOM nodes that differ, to preserve text selections and scroll positions.
function patch(parent, wanted) {
  wanted.forEach((node, at) => {
    const old = parent.childNodes[at];
    if (!old) parent.append(node);
    else if (old.cloneNode().isEqualNode(node.cloneNode())) patch(old, [...node.childNodes]);
    else old.replaceWith(node);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

function showHealth({ text, tone }, trouble = "") {
  setText(health, text);
  health.className = tone;
  document.title = `${text} · redraft`;
  setText(failure, trouble);
  failure.hidden = !trouble;
  main.classList.toggle("stale", Boolean(trouble));
}

function show(screen) {
  shownAt = new Date();
  showHealth(screen.health);
  setText(source, screen.source);
  patch(main, [
    element("ul", { class: `banner ${screen.health.tone}` }, ...screen.problems.map(remark)),
    element("ul", { class: "banner dim" }, ...screen.notes.map(remark)),
    element("dl", { class: "card" }, ...Object.entries(screen.totals).map(total)),
    ...screen.charts.map(chart),
    ...screen.sections.map(section),
  ]);
}

function showFailure(reason) {
  const since = shownAt ? ` The figures are from ${shownAt.toLocaleTimeString()}.` : "";
  showHealth({ text: "no contact", tone: "bad" }, `${reason.trim().replace(/\.$/, "")}.${since} Retrying.`);
}

async function load() {
  const url = new URL("screen.json", location.origin + location.pathname); // fetch rejects URLs with passwords.
  try {
    const response = await fetch(url, { signal: AbortSignal.timeout(TIMEOUT_MS) });
    return response.ok ? { screen: await response.json() } : { reason: await response.text() };
  } catch {
    return { reason: "This node is not responding, but other nodes may still be up" };
  }
}

async function refresh() {
  const result = isPaused || (document.hidden && shownAt) ? null : await load();
  setTimeout(refresh, REFRESH_MS);
  if (!result || isPaused) return;
  if (result.screen) show(result.screen);
  else showFailure(result.reason);
}

pause.addEventListener("click", () => {
  isPaused = !isPaused;
  pause.textContent = isPaused ? "Resume" : "Pause";
  if (isPaused) showHealth({ text: "paused", tone: "dim" });
});
refresh();
