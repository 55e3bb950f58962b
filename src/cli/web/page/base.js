// The parts that all views use. `tercet web` joins the scripts of this directory, and this one is first.
"use strict";

const $ = id => document.getElementById(id);

// Strings become text nodes, never HTML, because events contain what anybody has published.
const make = (tag, attributes = {}, ...children) => {
  const isDrawing = tag === "path";
  const element = isDrawing ? document.createElementNS("http://www.w3.org/2000/svg", tag) : document.createElement(tag);
  for (const name in attributes) element.setAttribute(name, attributes[name]);
  element.append(...children);
  return element;
};

// Changes only what differs, so that the focus and selected text stay.
const show = (element, ...children) => {
  const before = [...element.childNodes], after = [...make("div", {}, ...children).childNodes];
  after.forEach((child, at) => {
    const old = before[at];
    if (!old) return element.append(child);
    if (old.nodeName !== child.nodeName) return old.replaceWith(child);
    if (child.nodeType === Node.TEXT_NODE) return old.data === child.data || (old.data = child.data);
    for (const { name } of [...old.attributes]) if (!child.hasAttribute(name)) old.removeAttribute(name);
    for (const { name, value } of child.attributes) {
      if (old.getAttribute(name) !== value) old.setAttribute(name, value);
    }
    show(old, ...child.childNodes);
  });
  before.slice(after.length).forEach(old => old.remove());
};

// Numbers and times

const count = number => number.toLocaleString("en", { maximumFractionDigits: 0 });
const short = number => number.toLocaleString("en", { maximumSignificantDigits: 3 });
const latency = us => us >= 1e6 ? short(us / 1e6) + " s" : short(us / 1e3) + " ms";
const clock = ms => new Date(ms).toISOString().slice(11, 19);
const dateAndTime = ms => new Date(ms).toISOString().slice(0, 19).replace("T", " ");
const UNITS = [["d", 864e5], ["h", 36e5], ["min", 6e4], ["s", 1e3]];
const duration = ms => {
  const at = UNITS.findIndex(([, size]) => ms >= size);
  if (at < 0) return short(ms) + " ms";
  const [[unit, size], next] = [UNITS[at], UNITS[at + 1]];
  const rest = next ? Math.floor(ms % size / next[1]) : 0;
  return `${Math.floor(ms / size)} ${unit}` + (rest ? ` ${rest} ${next[0]}` : "");
};
const bytes = size => {
  const power = Math.min(Math.floor(Math.log2(Math.max(size, 1)) / 10), 4);
  return `${short(size / 1024 ** power)} ${["bytes", "KiB", "MiB", "GiB", "TiB"][power]}`;
};

// Requests

// Without the password that the address of the page can contain: browsers refuse requests with one.
const BASE = location.origin + location.pathname;

// A value can be bytes, because keys needn't be text.
const toUrl = (path, parameters) => {
  const encode = ([name, value]) => value instanceof Uint8Array
    ? `${name}=${Array.from(value, byte => "%" + byte.toString(16).padStart(2, "0")).join("")}`
    : new URLSearchParams({ [name]: value });
  return new URL(`v1/${path}?${Object.entries(parameters).filter(([, value]) => value).map(encode).join("&")}`, BASE);
};

const ask = async (path, parameters = {}, options = {}) => {
  let answer;
  try {
    answer = await fetch(toUrl(path, parameters), options);
  } catch {
    throw new Error("`tercet web` doesn't answer");
  }
  if (answer.ok) return answer;
  const text = await answer.text();
  let message = text.trim() || `${answer.status} ${answer.statusText}`;
  try { message = JSON.parse(text).error; } catch { /* A proxy has answered. */ }
  const error = new Error(answer.status === 401 ? "reload the page to enter the token" : message);
  error.isFinal = answer.status >= 400 && answer.status < 500;
  throw error;
};

const json = async (path, parameters, signal) => (await ask(path, parameters, { signal })).json();

// Repeats a request, but only while its answer can be seen: all tabs of a browser share six connections to a server.
// The title can be seen while the page is hidden.
const poll = async task => {
  clearTimeout(task.timer);
  task.request?.abort();
  if ((document.hidden && !task.isInTitle) || !task.isShown()) return;
  const { signal } = task.request = new AbortController(), started = performance.now();
  try {
    await task.run(AbortSignal.any([signal, AbortSignal.timeout(20_000)]));
  } catch (error) {
    if (!signal.aborted) task.fail(error);
  }
  if (signal.aborted) return;
  // Large answers are work for the server.
  const pause = Math.max(task.interval, document.hidden ? 10_000 : 0, 5 * (performance.now() - started));
  task.timer = setTimeout(poll, pause, task);
};

// Tables

// A column has a title and a class, a cell a text, an element, or several of them.
const showTable = (table, columns, rows) => {
  const line = (tag, cells) => {
    const cell = (content, at) => make(tag, { class: columns[at][1] ?? "" }, ...[content].flat());
    return make("tr", {}, ...cells.map(cell));
  };
  const none = make("tr", {}, make("td", { class: "dim", colspan: columns.length }, "none"));
  show(table, line("th", columns.map(([title]) => title)), ...(rows.length ? rows.map(row => line("td", row)) : [none]));
};
const mark = (style, ...content) => make("span", { class: style }, ...content);
const link = (query, text) => make("a", { href: "#events?" + new URLSearchParams(query) }, text);
const offsetLink = offset => link({ at: offset, event: offset }, count(offset));
const named = name => make("span", { title: name }, name);
