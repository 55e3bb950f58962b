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

// Bytes

const toBytes = base64 => Uint8Array.from(atob(base64), char => char.charCodeAt(0));
const escapeCharacter = char => "\\x" + char.charCodeAt(0).toString(16).padStart(2, "0");
// Browsers don't show control characters. Without `text`, the bytes are not UTF-8, so only ASCII stays.
const toText = (text, base64) => text?.replace(/[\0-\x08\x0b-\x1f\x7f]/g, char => char === "\r" ? char : escapeCharacter(char)) ??
  atob(base64).replace(/[^\t\n -~]/g, escapeCharacter);
const toLine = (text, base64) => toText(text, base64).replace(/[\t\n\r]/g, escapeCharacter);
// A key is shown so that `parseKey` gives the same bytes again.
const showKey = (text, base64) => (text ?? atob(base64))
  .replace(text === undefined ? /[^ -~]|\\(?=x[\da-fA-F]{2})/g : /[\0-\x1f\x7f]|\\(?=x[\da-fA-F]{2})/g, escapeCharacter);
const parseKey = shown => Uint8Array.from(shown.split(/\\x([\da-fA-F]{2})/)
  .flatMap((part, at) => at % 2 ? parseInt(part, 16) : [...new TextEncoder().encode(part)]));

// The address

// It has all that a view shows, so that it can be shared, and 'back' returns to a search.
const readAddress = () => Object.fromEntries(new URLSearchParams(location.hash.split("?")[1]));
const toAddress = (name, values) => `#${name}?` + new URLSearchParams(Object.entries(values).filter(([, value]) => value));
const changeAddress = changes => toAddress(view, { ...readAddress(), ...changes });
// For each keystroke of a search, which needs no entry in the history.
const replaceAddress = changes => history.replaceState(null, "", changeAddress(changes));

// Requests

// Without the password that the address of the page can contain: browsers refuse requests with one.
const BASE = location.origin + location.pathname;

// A value can be a list, or bytes, because keys needn't be text.
const toUrl = (path, parameters) => {
  const encode = ([name, value]) => value instanceof Uint8Array
    ? `${name}=${Array.from(value, byte => String.fromCharCode(byte)).join("").replace(/\W/g, char => "%" + escapeCharacter(char).slice(2))}`
    : new URLSearchParams({ [name]: value });
  const pairs = Object.entries(parameters).flatMap(([name, values]) => [values].flat().map(value => [name, value]));
  return new URL(`v1/${path}?${pairs.filter(([, value]) => value).map(encode).join("&")}`, BASE);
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
const link = (query, text) => make("a", { href: toAddress("events", query) }, text);
// Without their topic, the rows of timers are not listed.
const offsetLink = (offset, topic) => link({ topic, at: offset, event: offset }, count(offset));
const named = name => make("span", { title: name }, name);
