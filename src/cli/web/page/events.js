// Events

const PREVIEW = 200, BODY_MAX = 65_536, LIST_MAX = 1000;
let selection = {}; // What the address contains: topic, text, at, live and event.
const found = { key: "", isComplete: false, from: null, next: null, note: "", lack: "" };

const select = changes => {
  const wanted = Object.entries({ ...selection, ...changes }).filter(([, value]) => value);
  return "#events?" + new URLSearchParams(wanted);
};
const isDeadLetter = event => event.topic.endsWith(DEAD);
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
    warning: answer.headers.get("Tercet-Warning"), deletedBefore: header("Tercet-Deleted-Before"),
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
    const { events, from, next, warning, deletedBefore } = await readEvents(parameters, signal);
    if (warning || deletedBefore) found.lack = warning ?? `events before ${count(deletedBefore)} may be deleted`;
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
    if (found.lack) found.note += `; ${found.lack}`;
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
  if (events.length && found.note.startsWith("no events")) found.note = "";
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
    Object.assign(found, { key, isComplete: false, from: null, next: null, lack: "" });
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
    if (target.value === typed) show($("topic-names"), ...topics.map(({ name }) => make("option", { value: name })));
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
    const read = place => readEvents({ ...place, body_max: isWhole ? "" : BODY_MAX }, signal);
    // Only a reader with a filter gets archived events.
    const findKept = () => read({ topic: selection.topic, from: offset, before: Number(offset) + 1, last: 1 });
    const { events: [event] } = await read({ from: offset, count: 1 }).catch(error => selection.topic ? findKept() : Promise.reject(error));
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
  if (!confirm(`The consumer that has given up this event of '${topic}' gets it again.`)) return;
  button.disabled = true;
  const parameters = { name: letter.topic.replace(/\.dead-letter$/, ""), offset: letter.offset };
  try {
    const result = await (await ask("consumers/retry", parameters, { method: "POST" })).json();
    const outcome = result.published ? "published again" : result.replayed ? "a reset has repeated it" : "was published again before";
    button.replaceWith(mark("", [outcome, ...(result.warnings ?? [])].join("; ")));
  } catch (error) {
    button.disabled = false;
    button.parentElement.append(mark("error", error.message));
  }
};
