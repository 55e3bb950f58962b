// One event

const BODY_MAX = 65_536;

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
const narrow = matchMedia("(max-width: 820px)");
const placeEvent = () => {
  const rows = eventRows(), isOpen = row => row.dataset.offset === selection.event;
  for (const row of rows) row.setAttribute("aria-pressed", isOpen(row));
  const row = narrow.matches && rows.find(isOpen), focused = document.activeElement;
  if (row) row.after(eventBox);
  else document.querySelector(".browser")[narrow.matches ? "prepend" : "append"](eventBox);
  // An element that moves loses the focus.
  if (eventBox.contains(focused)) focused.focus({ preventScroll: true });
};
narrow.onchange = placeEvent;

const eventBox = $("event");
let opened; // The offset of the event that is shown.
const openEvent = async (offset, isWhole, signal) => {
  let content = [];
  if (offset) {
    // Unlike a read, a search passes deleted events, and so finds archived ones.
    const place = { topic: selection.topic?.split(/\s+/), from: offset, before: Number(offset) + 1, last: 1 };
    const { events: [event], deletedBefore } = await readEvents({ ...place, body_max: isWhole ? "" : BODY_MAX }, signal);
    const lack = deletedBefore > Number(offset) ? `offset ${offset} is no longer kept` : `no event${selection.topic ? " of these topics" : ""} has offset ${offset}`;
    content = event ? describeEvent(event) : [mark("error", lack)];
  }
  eventBox.replaceChildren(...content);
  if (eventBox.takesFocus || isWhole) eventBox.focus({ preventScroll: true });
  eventBox.takesFocus = false;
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
  const attributes = (event.attributes ?? []).map(([name, { text, base64 }]) => [name, (name === "key" ? showKey : toText)(text, base64)]);
  const own = Object.fromEntries(attributes.filter(([name]) => name.startsWith("tercet.")));
  const error = isDeadLetter(event) ? own["tercet.error"] : undefined;
  const rows = [
    ["Written", `${eventTime(event.written_unix_ns)} UTC`], ["Sent", `${eventTime(event.timestamp_unix_ns)} UTC`],
    ["Producer", `${event.producer}, event ${count(event.sequence)}`],
  ];
  if (error !== undefined) {
    const [topic, offset] = [own["tercet.topic"], own["tercet.offset"]];
    rows.unshift(["Error", mark("error", error)], ["Was", link({ topic, at: offset, event: offset }, `${topic} · ${offset}`)]);
  }
  if (event.body_bytes) rows.push(["Body", `the first ${bytes(BODY_MAX)} of ${bytes(event.body_bytes)}`]);
  if (event.priority) rows.push(["Priority", String(event.priority)]);
  const isShown = ([name]) => error === undefined || !["tercet.error", "tercet.topic", "tercet.offset"].includes(name);
  // The list then shows all events of this order, or of this request.
  const describe = (name, value) => name === "key" ? link({ key: value }, value) : name === "traceparent" ? link({ trace: value }, value) : value;
  rows.push(...attributes.filter(isShown).map(([name, value]) => [name, mark("mono", describe(name, value))]));
  return [
    make("h2", {}, `${event.topic} · ${count(event.offset)}`),
    make("dl", {}, ...rows.flatMap(([name, value]) => [make("dt", {}, name), make("dd", {}, value)])),
    describeActions(event, error === undefined ? null : own["tercet.topic"]), describeBody(event),
  ];
};

const describeBody = event => {
  const box = make("div", { id: "body", class: "mono" }), tokens = splitJson(event.body ?? "");
  if (event.body === "") box.append(mark("dim", "empty"));
  else box.append(tokens ? fold(tokens) : toText(event.body, event.body_base64));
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
    const copy = (what, text) => button(`Copy ${what}`, async added => {
      show(added, await navigator.clipboard.writeText(text()).then(() => "Copied", () => "The browser refuses"));
      setTimeout(show, 2000, added, `Copy ${what}`);
    });
    if (event.body && !event.body_bytes) copy("text", () => event.body);
    copy("link", () => location.href);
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
