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

const ask = async (path, parameters = {}, options = {}) => {
  const given = Object.entries(parameters).filter(([, value]) => value);
  let answer;
  try {
    answer = await fetch(new URL(`v1/${path}?${new URLSearchParams(given)}`, BASE), options);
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

// Repeats a request, but only while its answer can be seen: all tabs of a browser share six connections to a server.
const poll = async task => {
  clearTimeout(task.timer);
  task.request?.abort();
  if (document.hidden || !task.isShown()) return;
  const { signal } = task.request = new AbortController(), started = performance.now();
  try {
    await task.run(AbortSignal.any([signal, AbortSignal.timeout(20_000)]));
  } catch (error) {
    if (!signal.aborted) task.fail(error);
  }
  if (signal.aborted) return;
  // Large answers are work for the server.
  const pause = Math.max(task.interval, 5 * (performance.now() - started));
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
const named = name => make("span", { title: name }, name);

// State and problems

const showStatus = status => {
  const answers = status.nodes.filter(node => !node.error);
  const leader = answers.filter(node => node.role === "leader").sort((one, other) => other.term - one.term)[0];
  document.body.classList.toggle("allows-publish", Boolean(status.allows_publish));
  const leads = leader ? `node ${leader.node_id} leads in term ${leader.term}` : "no leader";
  const nodes = `${answers.length} of ${status.nodes.length} nodes answer`;
  if (answers.length === 0) showState(`none of ${status.nodes.length} nodes answers; trying again`, false);
  else showState(`${leader ? "accepts events · " : ""}${leads} · ${nodes}`, leader);
  show($("problems"), ...status.problems.map(problem => make("div", { class: "problem" },
    make("b", {}, problem.node_id ? `node ${problem.node_id}` : problem.server),
    make("span", {}, `${problem.note}. ${problem.advice}.`),
    make("code", {}, `docs/playbooks/${problem.playbook}`),
  )));
  if (view !== "overview") return;
  showNodes(status, leader);
  showSlowest(status.slowest ?? []);
};

const showState = (text, isGood) => {
  $("state").className = isGood ? "good" : "bad";
  show($("state"), text);
};

const showNodes = ({ nodes, problems }, leader) => {
  const columns = [
    ["Node"], ["Server", "server rare"], ["Role"], ["Behind", "n"], ["Flush", "n"], ["Log", "n rare"], ["Disk free"],
    ["Clients", "n rare"], ["Uptime", "n rare"],
  ];
  const row = node => {
    if (node.error) {
      return [String(findNode(node.server).id), named(node.server), mark("error", "no answer"), "", "", "", "", "", ""];
    }
    const { counters } = node, free = counters.disk_free_bytes ?? 0, size = counters.disk_size_bytes || 1;
    const isFull = problems.some(problem => problem.server === node.server && problem.playbook === "disk-full.md");
    return [
      String(node.node_id), named(node.server), mark(node === leader ? "leader" : "", node.role),
      leader ? count(leader.counters[`peer_lag_entries.${node.node_id}`] ?? 0) : "–",
      counters.flush_mean_us ? latency(counters.flush_mean_us) : "–",
      bytes(counters.log_writer_log_bytes ?? 0),
      mark(isFull ? "late" : "", make("progress", { value: free / size, "aria-hidden": true }), bytes(free)),
      count(counters.clients ?? 0), duration(node.uptime_ms),
    ];
  };
  showTable($("node-rows"), columns, nodes.map(row));
};

const showSlowest = events => {
  const row = event => [
    link({ at: event.offset, event: event.offset }, count(event.offset)), latency(event.total_us), event.waited_for,
  ];
  showTable($("slowest"), [["Offset", "n"], ["Time", "n"], ["Waited mostly for", "wide"]], events.slice(0, 8).map(row));
};

// The lanes

const HOUR = 36e5;
const record = { samples: [], changes: [], nodes: [] };
let span = 3e5, pointed = null;
const lastTime = () => record.samples.at(-1)?.time_unix_ms ?? Date.now();

// A node that doesn't answer can be known from earlier.
const findNode = server => record.nodes.find(node => node.changes[0].server === server) ?? { id: "?", changes: [] };

const addHistory = news => {
  record.samples.push(...news.samples);
  record.changes.push(...news.changes);
  const start = lastTime() - HOUR;
  record.samples = record.samples.filter(sample => sample.time_unix_ms > start);
  const nodes = Map.groupBy(record.changes.filter(change => change.kind === "role"), change => change.server);
  const findId = changes => changes.findLast(change => change.node_id)?.node_id ?? "?";
  record.nodes = [...nodes.values()].map(changes => ({ id: findId(changes), changes }));
  const notes = record.changes.flatMap(change => {
    const text = change.time_unix_ms > start ? describeChange(change) : null;
    if (!text) return [];
    const time = mark("dim", clock(change.time_unix_ms));
    return [make("li", {}, make("button", { "data-at": change.time_unix_ms }, time, mark("", text)))];
  });
  show($("lately"), ...notes.toReversed());
  drawLanes();
};

const describeChange = change => {
  const { kind, server, role, term, note } = change;
  const { id, changes } = findNode(server);
  const name = id === "?" ? server : `node ${id}`, before = changes[changes.indexOf(change) - 1];
  if (kind === "problem") return `${name}: ${note}`;
  if (kind === "solved") return `${name}: solved: ${note}`;
  if (role === null) return `${name} is down`;
  if (role === "leader") return `${name} leads in term ${term}`;
  return before?.role === null ? `${name} answers again` : null;
};

// An hour has more samples than the screen has pixels: each point has the mean rate and the longest times of its samples.
const toPoints = samples => {
  const points = new Map();
  for (const { time_unix_ms: time, events_per_s: rate, p50_us: p50, p99_us: p99 } of samples) {
    const at = Math.floor(time / span * 300), point = points.get(at);
    if (!point) points.set(at, { time, rate, p50, p99, samples: 1 });
    else if (rate !== null) {
      point.rate += (rate - point.rate) / ++point.samples;
      point.p50 = Math.max(point.p50, p50) || null;
      point.p99 = Math.max(point.p99, p99) || null;
    }
  }
  return [...points.values()];
};

const roundUp = number => {
  const power = 10 ** Math.floor(Math.log10(number));
  return [1, 2, 4, 6, 8, 10].find(factor => factor * power >= number) * power;
};

// Returns a list of lines: where there are no values, the curve has a gap. The highest part of the plot is for a label.
const toLines = (points, name, top, x) => {
  const lines = [], gap = Math.max(1e4, span / 60);
  let last = -Infinity;
  for (const point of points) {
    if (point[name] === null) last = -Infinity;
    else {
      if (point.time - last > gap) lines.push([]);
      lines.at(-1).push(`${x(point.time)} ${(92 - point[name] / top * 76).toFixed(1)}`);
      last = point.time;
    }
  }
  return lines;
};

const drawLanes = () => {
  const end = lastTime(), x = time => (Math.max(0, 1 - (end - time) / span) * 1000).toFixed(1);
  const points = toPoints(record.samples.filter(sample => sample.time_unix_ms >= end - span));
  const highest = (name, least) => roundUp(Math.max(least, ...points.map(point => point[name])));
  const rateTop = highest("rate", 10), timeTop = highest("p99", 1000);
  // A single value is a dot: a line of no length with round ends.
  const curve = lines => lines.map(line => `M${line.join("L")}h0`).join("");
  const rates = toLines(points, "rate", rateTop, x);
  const area = rates.map(line => `M${line[0].split(" ")[0]} 92L${line.join("L")}V92Z`).join("");
  show($("rates"), make("path", { class: "area", d: area }), make("path", { d: curve(rates) }));
  show($("times"), make("path", { class: "second", d: curve(toLines(points, "p50", timeTop, x)) }),
    make("path", { d: curve(toLines(points, "p99", timeTop, x)) }));
  show($("rate-top"), count(rateTop));
  show($("time-top"), latency(timeTop));
  const height = 23 * (record.nodes.length + 1);
  $("nodes").setAttribute("viewBox", `0 0 1000 ${height}`);
  $("nodes").style.height = height + "px";
  show($("nodes"), ...record.nodes.flatMap(({ changes }, at) => changes.flatMap(({ role, time_unix_ms: time }, period) => {
    const until = changes[period + 1]?.time_unix_ms ?? end, y = 23 * (at + 1);
    return until < end - span ? [] : [make("path", { class: role ?? "down", d: `M${x(time)} ${y}H${x(until)}` })];
  })));
  const labels = span === HOUR ? "1 h ago,45 min,30 min,15 min,now" : "5 min ago,4,3,2,1,now";
  show($("axis"), ...labels.split(",").map(label => mark("", label)));
  point(pointed);
};

// Shows the values at a time. `null` stands for the newest.
const point = time => {
  const end = lastTime(), part = 1 - (end - time) / span;
  pointed = time !== null && part >= 0 && part <= 1 ? time : null;
  const at = pointed ?? end;
  $("cross").hidden = pointed === null;
  const plot = $("rates").getBoundingClientRect(), left = $("lanes").getBoundingClientRect().left;
  $("cross").style.left = plot.left - left + part * plot.width + "px";
  const isBefore = ({ time_unix_ms: sampled }) => sampled <= at;
  const { events_per_s: rate, p50_us: p50, p99_us: p99 } = record.samples.findLast(isBefore) ?? {};
  for (const [name, value, format] of [["rate", rate, count], ["p50", p50, latency], ["p99", p99, latency]]) {
    show($(name), value == null ? "–" : format(value));
  }
  show($("names"), ...record.nodes.map(node => {
    const role = node.changes.findLast(isBefore)?.role ?? "down";
    return make("span", {}, `node ${node.id}`,
      make("small", { class: role }, { leader: "leads", follower: "follows" }[role] ?? role));
  }));
};

const toSpan = button => button.textContent === "1 h" ? HOUR : 3e5;
const setSpan = wanted => {
  span = wanted;
  for (const button of $("spans").children) button.setAttribute("aria-pressed", toSpan(button) === span);
  drawLanes();
};

$("spans").onclick = ({ target }) => target.matches("button") && setSpan(toSpan(target));
$("lanes").onpointermove = event => {
  const plot = $("rates").getBoundingClientRect(), part = (event.clientX - plot.left) / plot.width;
  point(part < 0 ? null : lastTime() - (1 - part) * span);
};
$("lanes").onpointerleave = $("lanes").onblur = () => point(null);
$("lanes").onkeydown = ({ key }) => {
  const direction = { ArrowLeft: -1, ArrowRight: 1 }[key];
  if (direction) point((pointed ?? lastTime()) + direction * span / 100);
};
const pointAtChange = ({ target }) => point(Number(target.closest("button")?.dataset.at) || null);
$("lately").onpointerover = pointAtChange;
$("lately").addEventListener("focusin", pointAtChange);
$("lately").onpointerleave = () => point(null);
$("lately").addEventListener("focusout", () => point(null));
$("lately").onclick = event => {
  setSpan(HOUR);
  pointAtChange(event);
};

// Consumers and producers

const ROWS_MAX = 200;
const compareNames = (one, other) => one.name < other.name ? -1 : 1;

const CONSUMER_COLUMNS = [
  ["Name", "name"], ["Behind", "n"], ["Time behind", "n"], ["Waiting", "n"], ["Position", "n rare"],
  ["Idle", "n rare"], ["", "n"],
];
// A nightly job is always behind, so only a program that runs can be late.
const isLate = consumer => consumer.deleted_unread > 0 || consumer.attempts > 1 ||
  (consumer.time_waiting_ms ?? consumer.time_behind_ms) > 1e4 && consumer.idle_ms < 6e4;
const consumerRow = consumer => {
  const style = isLate(consumer) ? "late" : "", { attempts, deleted_unread: deleted, time_behind_ms: behind } = consumer;
  const note = deleted > 0 ? `${count(deleted)} unread events deleted, perhaps of other topics` : attempts > 1 ? `attempt ${attempts}` : "";
  return [
    named(consumer.name), mark(style, count(consumer.events_behind)),
    mark(style, [behind === null ? "" : duration(behind), note].filter(Boolean).join(" · ")),
    mark(style, consumer.has_waiting_events ? duration(consumer.time_waiting_ms) : consumer.time_waiting_ms === null ? "unknown" : "none"),
    count(consumer.position), duration(consumer.idle_ms),
    link({ topic: consumer.name + ".dead-letter" }, "dead letters"),
  ];
};
const PRODUCER_COLUMNS = [["Name", "name"], ["Next sequence", "n"], ["Idle", "n"], ["State", "rare"]];
const producerRow = producer => [
  named(producer.name), count(producer.next_sequence), duration(producer.idle_ms),
  (producer.active ? "active" : "inactive") + (producer.anonymous ? ", random name" : ""),
];

const lists = { consumers: [], producers: [] };
const showList = name => {
  const [search, table, note] = $(name).children, wanted = search.value.toLowerCase();
  const found = lists[name].filter(item => item.name.toLowerCase().includes(wanted));
  const [columns, row] = name === "consumers" ? [CONSUMER_COLUMNS, consumerRow] : [PRODUCER_COLUMNS, producerRow];
  showTable(table, columns, found.slice(0, ROWS_MAX).map(row));
  const rest = found.length > ROWS_MAX ? `; the first ${ROWS_MAX} are shown` : "";
  show(note, mark("dim", `${count(found.length)} of ${count(lists[name].length)} ${name}${rest}`));
};
const showConsumers = consumers => {
  const order = (one, other) => isLate(other) - isLate(one) || compareNames(one, other);
  lists.consumers = consumers.sort(order);
  if (view === "consumers") return showList("consumers");
  const rows = consumers.slice(0, 8).map(consumerRow);
  if (consumers.length > 8) rows.push([make("a", { href: "#consumers" }, `all ${count(consumers.length)}`)]);
  showTable($("some-consumers"), CONSUMER_COLUMNS, rows);
};
const showProducers = producers => {
  const order = (one, other) => one.anonymous - other.anonymous || other.active - one.active || compareNames(one, other);
  lists.producers = producers.sort(order);
  showList("producers");
};
for (const name in lists) $(name).firstElementChild.oninput = () => showList(name);

// Events

const PREVIEW = 200, BODY_MAX = 65_536, LIST_MAX = 1000;
let selection = {}; // What the address contains: topic, text, at, live and event.
const found = { key: "", isComplete: false, from: null, next: null, note: "" };

const select = changes => {
  const wanted = Object.entries({ ...selection, ...changes }).filter(([, value]) => value);
  return "#events?" + new URLSearchParams(wanted);
};
const isDeadLetter = event => event.topic.endsWith(".dead-letter");
const toBytes = base64 => Uint8Array.from(atob(base64), char => char.charCodeAt(0));
const toHex = base64 => Array.from(toBytes(base64), byte => byte.toString(16).padStart(2, "0")).join(" ");
const eventTime = ns => new Date(ns / 1e6).toISOString().replace("T", " ").slice(0, -1);

const readEvents = async (parameters, signal) => {
  const answer = await ask("events", parameters, { signal });
  const lines = (await answer.text()).split("\n").filter(Boolean);
  const header = name => Number(answer.headers.get(name));
  return {
    events: lines.map(line => JSON.parse(line)).reverse(),
    from: header("Tercet-Searched-From"), next: header("Tercet-Next-Offset"),
  };
};

const eventRows = () => [...$("list").querySelectorAll(":scope > button")];
const eventRow = event => make("button", { "data-offset": event.offset, "aria-pressed": false },
  mark("dim", count(event.offset)), mark("dim", eventTime(event.written_unix_ns).slice(11)),
  mark(isDeadLetter(event) ? "late" : "", event.topic),
  mark("", event.body?.replace(/\s+/g, " ") ?? "no text: " + toHex(event.body_base64)),
);

// Searches backwards. Without a match, it continues for a while.
const findOlder = async signal => {
  for (let tries = 0; tries < 10; tries++) {
    // Offsets and times can be copied from the page.
    const { topic, text } = selection, at = (selection.at ?? "").trim().replaceAll(",", "").replace(/ UTC$/, "Z");
    const start = /^\d+$/.test(at) ? Number(at) + 1 : at;
    const parameters = { last: 100, body_max: PREVIEW, topic, contains: text, before: found.from ?? start };
    const { events, from, next } = await readEvents(parameters, signal);
    found.next ??= next;
    const before = found.from;
    found.from = from;
    $("list").append(...events.map(eventRow));
    const isEnd = found.from === 1 || found.from === before;
    // Live lists are cut at their end.
    $("older").hidden = isEnd || Boolean(selection.live);
    placeEvent();
    // A link can contain an event that is further down.
    if (before === null) $("list").querySelector("[aria-pressed=true]")?.scrollIntoView({ block: "center" });
    const isEmpty = eventRows().length === 0;
    found.note = isEnd ? (isEmpty ? "no events" : "no older events") : `searched back to ${count(found.from)}`;
    showSearch(found.note);
    if (!isEmpty || isEnd) break;
  }
  found.isComplete = true;
};

const findNewer = async signal => {
  const { topic, text } = selection;
  const parameters = { last: 100, body_max: PREVIEW, topic, contains: text, from: found.next };
  const { events, from, next } = await readEvents(parameters, signal);
  const gap = from > found.next ? [make("p", { class: "dim" }, "… more events, too fast to show")] : [];
  found.next = next;
  if (events.length && found.note === "no events") found.note = "";
  showSearch(found.note);
  $("list").prepend(...events.map(eventRow), ...gap);
  [...$("list").children].slice(LIST_MAX).forEach(row => row !== eventBox && row.remove());
};

const showSearch = (text, style = "") => show($("searched"), mark(style, text));

const search = {
  interval: 1000,
  isShown: () => view === "events" && (selection.live || !found.isComplete),
  run: signal => found.isComplete ? findNewer(signal) : findOlder(signal),
  fail: error => {
    showSearch(error.message, "error");
    found.isComplete ||= error.isFinal;
  },
};

const showEvents = () => {
  const { topic = "", text = "", at = "", live = "", event = "" } = selection, key = [topic, text, at, live].join("\n");
  if (found.key !== key) {
    Object.assign(found, { key, isComplete: false, from: null, next: null });
    for (const [name, value] of [["topic", topic], ["text", text], ["at", at]]) $("search").elements[name].value = value;
    $("newest").setAttribute("aria-pressed", !at && !live);
    $("live").setAttribute("aria-pressed", Boolean(live));
    $("list").replaceChildren();
    showSearch("searching …");
  }
  poll(search);
  placeEvent();
  poll(reader);
};

const readForm = () => Object.fromEntries(new FormData($("search")));
$("search").onchange = () => location.hash = select({ ...readForm(), live: readForm().at ? "" : selection.live, event: "" });
const suggestTopics = async ({ target }) => {
  const typed = target.value;
  try {
    const { topics } = await (await ask("topics", { topic: typed.replace(/\*$/, "") + "*", count: 50 })).json();
    if (target.value === typed) show($("topics"), ...topics.map(({ name }) => make("option", { value: name })));
  } catch { /* The search reports the same error. */ }
};
$("search").elements.topic.onfocus = $("search").elements.topic.oninput = event => {
  clearTimeout(suggestTopics.timer);
  suggestTopics.timer = setTimeout(suggestTopics, 200, event);
};
$("search").onsubmit = event => event.preventDefault();
$("newest").onclick = () => {
  found.key = null;
  location.hash = select({ ...readForm(), at: "", live: "", event: "" });
  showView();
};
$("live").onclick = () => location.hash = select({ ...readForm(), at: "", live: selection.live ? "" : "1" });
$("older").onclick = () => {
  found.isComplete = false;
  poll(search);
};
$("list").onclick = ({ target }) => {
  const row = target.closest("#list > button");
  // Not a new entry of the history, so that 'back' leaves the list.
  if (row) location.replace(select({ event: row.dataset.offset }));
};
$("list").onkeydown = event => {
  const next = { ArrowDown: "nextElementSibling", ArrowUp: "previousElementSibling" }[event.key];
  const row = next && event.target.closest("#list > button")?.[next];
  if (!row) return;
  (row.matches("button") ? row : row[next])?.focus();
  event.preventDefault();
};

// One event

// Returns the parts of a JSON text, or nothing if it is none. The beginning of a longer one is none.
const splitJson = text => {
  if (!/^\s*[{[]/.test(text)) return null;
  try {
    JSON.parse(text);
  } catch {
    return null;
  }
  const token = /\s*("[^"\\]*(?:\\.[^"\\]*)*"|-?\d+(?:\.\d+)?(?:[eE][+-]?\d+)?|true|false|null|[{}[\],:])/y;
  const tokens = [];
  let depth = 0;
  for (let part = token.exec(text); part; part = token.exec(text)) {
    depth += { "{": 1, "[": 1, "}": -1, "]": -1 }[part[1]] ?? 0;
    tokens.push(part[1]);
    // More elements would make the browser slow.
    if (tokens.length > 15_000 || depth > 100) return null;
  }
  return tokens;
};

// Folds JSON out from its text: JSON.parse would change large numbers, and drop repeated names.
const fold = tokens => {
  const root = make("div"), levels = [{ rows: root }];
  let name = [];
  tokens.forEach((token, at) => {
    const level = levels.at(-1);
    if (token === "," || token === ":") return;
    if (tokens[at + 1] === ":") {
      name = [make("b", {}, token.slice(1, -1) + " ")];
      return;
    }
    if (token === "}" || token === "]") {
      level.summary?.append(` ${level.rows.childElementCount} ${token}`);
      if (levels.length > 1) levels.pop();
      return;
    }
    if (token === "{" || token === "[") {
      const summary = make("span", {}, token), rows = make("div");
      const box = make("details", {}, make("summary", {}, ...name, summary), rows);
      box.open = levels.length < 4;
      level.rows.append(box);
      levels.push({ rows, summary });
    } else {
      level.rows.append(make("div", { class: token[0] === '"' ? "text" : "" }, ...name, token));
    }
    name = [];
  });
  return root;
};

// In a narrow window, the event is below its row or above the list, otherwise beside the list.
const placeEvent = () => {
  const rows = eventRows(), isOpen = row => row.dataset.offset === selection.event;
  for (const row of rows) row.setAttribute("aria-pressed", isOpen(row));
  const row = matchMedia("(max-width: 820px)").matches && rows.find(isOpen);
  if (row) row.after(eventBox);
  else if (matchMedia("(max-width: 820px)").matches) document.querySelector(".browser").prepend(eventBox);
  else document.querySelector(".browser").append(eventBox);
};

const eventBox = $("event");
let opened; // The offset of the event that is shown.
const openEvent = async (offset, isWhole, signal) => {
  let content = [];
  if (offset) {
    const { events: [event] } = await readEvents({ from: offset, count: 1, body_max: isWhole ? "" : BODY_MAX }, signal);
    content = event?.offset === Number(offset) ? describeEvent(event) : [mark("error", `no event has offset ${offset}`)];
  }
  eventBox.replaceChildren(...content);
  opened = offset;
};
const reader = {
  interval: 1000,
  isShown: () => view === "events" && opened !== selection.event,
  run: signal => openEvent(selection.event, false, signal),
  fail: error => {
    eventBox.replaceChildren(mark("error", error.message));
    if (error.isFinal) opened = selection.event;
  },
};

const describeEvent = event => {
  const toText = value => value.text ?? "no text: " + toHex(value.base64);
  const attributes = (event.attributes ?? []).map(([name, value]) => [name, toText(value)]);
  const own = Object.fromEntries(attributes.filter(([name]) => name.startsWith("tercet.")));
  const error = isDeadLetter(event) ? own["tercet.error"] : undefined;
  const rows = [
    ["Written", `${eventTime(event.written_unix_ns)} UTC`], ["Sent", `${eventTime(event.timestamp_unix_ns)} UTC`],
    ["Producer", `${event.producer}, event ${count(event.sequence)}`],
  ];
  if (error !== undefined) {
    const [topic, offset] = [own["tercet.topic"], own["tercet.offset"]];
    rows.unshift(["Error", mark("error", error)], ["Was", link({ at: offset, event: offset }, `${topic} · ${offset}`)]);
  }
  if (event.body_bytes) rows.push(["Body", `the first ${bytes(BODY_MAX)} of ${bytes(event.body_bytes)}`]);
  if (event.priority) rows.push(["Priority", String(event.priority)]);
  const isShown = ([name]) => error === undefined || !["tercet.error", "tercet.topic", "tercet.offset"].includes(name);
  rows.push(...attributes.filter(isShown).map(([name, value]) => [name, mark("mono", value)]));
  return [
    make("h2", {}, `${event.topic} · ${count(event.offset)}`),
    make("dl", {}, ...rows.flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value)])),
    describeActions(event, error === undefined ? null : own["tercet.topic"]), describeBody(event),
  ];
};

const describeBody = event => {
  const box = make("div", { id: "body", class: "mono" }), tokens = splitJson(event.body ?? "");
  if (event.body === undefined) box.append(mark("dim", "no text: "), toHex(event.body_base64));
  else if (event.body === "") box.append(mark("dim", "empty"));
  else box.append(tokens ? fold(tokens) : event.body);
  return box;
};

const describeActions = (event, topic) => {
  const box = make("div", { class: "actions" });
  const button = (text, action, style = "act") => {
    const added = box.appendChild(make("button", { class: style }, text));
    added.onclick = () => action(added);
  };
  if (topic) button(`Publish again to ${topic}`, added => publishAgain(event, topic, added), "act on publish");
  const showAll = () => openEvent(String(event.offset), true).catch(reader.fail);
  if (event.body_bytes) button(`Show all ${bytes(event.body_bytes)}`, showAll);
  // Browsers allow it only with HTTPS, and on the own machine.
  if (navigator.clipboard) {
    if (event.body && !event.body_bytes) button("Copy text", () => navigator.clipboard.writeText(event.body));
    button("Copy link", () => navigator.clipboard.writeText(location.href));
  }
  return box;
};

const publishAgain = async (letter, topic, button) => {
  if (!confirm(`Every reader of '${topic}' gets this event again, also those that have processed it.`)) return;
  button.disabled = true;
  const parameters = { name: letter.topic.replace(/\.dead-letter$/, ""), offset: letter.offset };
  try {
    const result = await (await ask("consumers/retry", parameters, { method: "POST" })).json();
    button.replaceWith(mark("", result.published ? "published again" : "was published again before"));
  } catch (error) {
    button.disabled = false;
    button.parentElement.append(mark("error", error.message));
  }
};

// Views

let view = "";
const json = async (path, parameters, signal) => (await ask(path, parameters, { signal })).json();
const failIn = name => error => show($(name).lastElementChild, mark("error", error.message));
const tasks = [
  {
    interval: 2000,
    isShown: () => true,
    run: async signal => showStatus(await json("status", {}, signal)),
    fail: error => showState(`${error.message}; trying again`, false),
  },
  {
    interval: 1000,
    isShown: () => view === "overview",
    run: async signal => {
      const since = Math.max(...[record.samples, record.changes].map(list => list.at(-1)?.time_unix_ms ?? 0));
      addHistory(await json("history", { since }, signal));
    },
    fail: () => {},
  },
  {
    interval: 5000,
    isShown: () => view === "overview" || view === "consumers",
    run: async signal => showConsumers((await json("consumers", {}, signal)).consumers),
    fail: error => {
      failIn("consumers")(error);
      show($("some-consumers"), make("caption", {}, mark("error", error.message)));
    },
  },
  {
    interval: 5000,
    isShown: () => view === "producers",
    run: async signal => showProducers((await json("producers", {}, signal)).producers),
    fail: failIn("producers"),
  },
];

const showView = () => {
  const [name, query] = location.hash.slice(1).split("?"), before = view;
  view = ["events", "consumers", "producers"].includes(name) ? name : "overview";
  for (const main of document.querySelectorAll("main")) main.hidden = main.id !== view;
  for (const entry of document.querySelectorAll("nav a")) {
    if (entry.hash === "#" + view) entry.setAttribute("aria-current", "page");
    else entry.removeAttribute("aria-current");
  }
  selection = view === "events" ? Object.fromEntries(new URLSearchParams(query)) : {};
  if (view !== before) tasks.forEach(poll);
  if (view === "events") showEvents();
};

onhashchange = showView;
document.onvisibilitychange = () => [...tasks, search, reader].forEach(poll);
showView();
