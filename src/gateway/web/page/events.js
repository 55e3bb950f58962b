// The list of events

const PREVIEW = 200, PAGE = 100, LIST_MAX = 1000;
const FIELDS = ["topic", "key", "text", "trace", "at"];
let selection = {}; // What the address contains: the fields, `live` and `event`.
// The list has all matches from `from` to before `next`. `last` is the end of the log.
const found = { id: "", from: null, next: null, last: 0, lack: "", request: null };

const isDeadLetter = event => event.topic.endsWith(DEAD);
const eventTime = ns => new Date(ns / 1e6).toISOString().replace("T", " ").slice(0, -1);
const findAttribute = (event, name) => event.attributes?.find(([other]) => other === name)?.[1];

const readEvents = async (parameters, signal) => {
  // A search must answer quickly. The page then continues it.
  const partial = "count" in parameters ? {} : { partial: true };
  const answer = await ask("events", { ...parameters, ...partial }, { signal });
  const lines = (await answer.text()).split("\n").filter(Boolean);
  const header = name => Number(answer.headers.get(name));
  return {
    events: lines.map(line => JSON.parse(line)).reverse(),
    from: header("Tercet-Searched-From"), next: header("Tercet-Next-Offset"), last: header("Tercet-Offset"),
    warning: answer.headers.get("Tercet-Warning"), deletedBefore: header("Tercet-Deleted-Before"),
  };
};

// The fields

const TIME = /^(?:(\d{4}-\d\d-\d\d)[ T]+)?(\d\d?):(\d\d)(?::(\d\d)(?:\.(\d{1,9}))?)?\s*(?:UTC|Z|([+-]\d\d:\d\d))?$/;

// The place after an offset, or after the last moment of a time. A time without a date is the latest one that has passed.
const parsePlace = text => {
  if (/^(\d{1,15}|\d{1,3}(,\d{3}){1,4})$/.test(text)) return String(Number(text.replaceAll(",", "")) + 1);
  if (/^-(\d+[a-z]+)+$|^@\d+(\.\d+)?$/.test(text)) return text;
  const [, date, hour, minute, second, fraction = "", zone = "Z"] = TIME.exec(text.replace(/^\d{4}-\d\d-\d\d$/, "$& 23:59")) ?? [];
  const day = date ?? dateAndTime(Date.now() + 864e5).slice(0, 10);
  let ms = Date.parse(`${day}T${hour?.padStart(2, "0")}:${minute}:${second ?? "00"}.${fraction.padEnd(3, "0").slice(0, 3)}${zone}`);
  // Browsers take February 30 for a day in March.
  if (!(ms >= 0) || !dateAndTime(Date.parse(day)).startsWith(day)) {
    throw new Error(`Offset or time: '${text}' is neither; use an offset, 21:30, 2027-01-04 21:30:10.923 (UTC), or -10m`);
  }
  while (!date && ms > Date.now() + 6e4) ms -= 864e5;
  const end = ms + (second === undefined ? 6e4 : 10 ** Math.max(3 - fraction.length, 0));
  // The page rounds the times of events by less than this microsecond.
  return `@${(end / 1e3).toFixed(3)}001`;
};

const toParameters = ({ topic, key, text, trace }) => {
  if (trace && !/^([\da-f]{32}|[\da-f]{2}-[\da-f]{32}-.{19,})$/i.test(trace)) {
    throw new Error(`Trace: '${trace}' is no trace id; use its 32 hexadecimal digits, or a traceparent`);
  }
  return {
    topic: topic?.split(/\s+/), key: key && parseKey(key), attribute: trace && `traceparent=${trace}`,
    contains: text && parseKey(text), in_errors: Boolean(text), body_max: PREVIEW,
  };
};

// The server names its own parameters.
const explainError = ({ message }) => message.replace(/^bad before '.*?'/, `Offset or time: '${selection.at}'`)
  .replace("the head of the request is", "Key or text: it is").replace(/^bad key/, "Key").replace(/^(bad filter|.*may not read)/, "Topic: $1");

// The rows

const eventRows = () => [...$("list").querySelectorAll(":scope > button")];
const eventRow = event => {
  const key = findAttribute(event, "key"), error = isDeadLetter(event) && findAttribute(event, "tercet.error")?.text;
  return make("button", { "data-offset": event.offset, "aria-pressed": false },
    mark("dim", count(event.offset)), mark("dim", eventTime(event.written_unix_ns)),
    make("span", { class: isDeadLetter(event) ? "late" : "", title: event.topic }, event.topic),
    mark("", key ? showKey(key.text, key.base64).slice(0, PREVIEW) : ""),
    mark("", error ? mark("error", toLine(error.split("\n")[0]) + " ") : "", toText(event.body, event.body_base64).replace(/\s+/g, " ")),
  );
};

const showNote = (text, style = "") => show($("searched"), mark(style, text));
const showButtons = () => {
  $("stop").hidden = !found.request;
  $("older").hidden = Boolean(selection.live) || found.from === 1;
  $("newer").hidden = Boolean(selection.live) || !selection.at || found.next === null;
};
const noteLack = ({ warning, deletedBefore }) => {
  if (warning || deletedBefore) found.lack = warning ?? `events before ${count(deletedBefore)} may be deleted`;
};

// Each of these two sends one request, and returns the number of new rows, and whether the search can go on.
const findOlder = async signal => {
  const before = found.from ?? (selection.at && parsePlace(selection.at));
  const answer = await readEvents({ ...toParameters(selection), last: PAGE, before }, signal);
  noteLack(answer);
  const hasMore = answer.from > 1 && answer.from !== found.from;
  Object.assign(found, { from: hasMore ? answer.from : 1, next: found.next ?? answer.next, last: answer.last });
  $("list").append(...answer.events.map(eventRow));
  return { added: answer.events.length, hasMore };
};

const findNewer = async (signal, wanted) => {
  const answer = await readEvents({ ...toParameters(selection), first: wanted, from: found.next }, signal);
  noteLack(answer);
  Object.assign(found, { next: answer.next, last: answer.last });
  $("list").prepend(...answer.events.map(eventRow));
  return { added: answer.events.length, hasMore: answer.next <= answer.last };
};

const describeRange = () => {
  const isAll = found.from === 1 && found.next > found.last, rows = eventRows().length;
  const range = isAll ? "" : ` among the offsets ${count(found.from)} to ${count(found.next - 1)} of ${count(found.last)}`;
  return `${rows ? count(rows) : "no"} event${rows === 1 ? "" : "s"}${range}${found.lack && "; " + found.lack}`;
};

// Repeats each step until it has found so many events, or the log ends, or the user stops it.
const search = async (...steps) => {
  found.request?.abort();
  const { signal } = found.request = new AbortController();
  showButtons();
  try {
    for (let [find, wanted] of steps) {
      for (let hasMore = true; hasMore && wanted > 0;) {
        const result = await find(signal, wanted);
        wanted -= result.added;
        hasMore = result.hasMore;
        showNote(`searching: ${describeRange()}`);
        placeEvent();
      }
    }
    showNote(describeRange());
  } catch (error) {
    if (signal.aborted) return;
    showNote(explainError(error), "error");
  }
  found.request = null;
  showButtons();
  return true;
};

const stopSearch = () => {
  found.request?.abort();
  found.request = null;
  showButtons();
};

const live = {
  interval: 1000,
  isShown: () => view === "events" && selection.live,
  run: async signal => {
    if (found.next === null) return found.request ?? search([findOlder, 1]);
    const { events, from, next, last } = await readEvents({ ...toParameters(selection), last: PAGE, from: found.next }, signal);
    const hidden = make("a", { href: changeAddress({ live: "", at: from - 1, event: "" }) }, "… more events, too fast to show: list them");
    $("list").prepend(...events.map(eventRow), ...(from > found.next ? [make("p", {}, hidden)] : []));
    [...$("list").children].slice(LIST_MAX).forEach(row => row !== eventBox && row.remove());
    Object.assign(found, { next, last });
    if (!found.request) showNote(`up to offset ${count(last)}`);
  },
  fail: error => showNote(explainError(error), "error"),
};

const toSearchId = values => JSON.stringify([...FIELDS, "live"].map(name => values[name]));
const showEvents = async () => {
  const id = toSearchId(selection);
  const isNew = found.id !== id;
  if (isNew) {
    Object.assign(found, { id, from: null, next: null, lack: "" });
    for (const name of FIELDS) $("search").elements[name].value = selection[name] ?? "";
    $("newest").setAttribute("aria-pressed", !selection.at && !selection.live);
    $("live").setAttribute("aria-pressed", Boolean(selection.live));
    $("list").replaceChildren();
    showNote("searching …");
  }
  // Some newer events follow a place, so that it is seen in its context.
  const steps = selection.at ? [[findOlder, 1], [findNewer, 10], [findOlder, PAGE / 2]] : [[findOlder, PAGE]];
  const searched = isNew && search(...steps);
  placeEvent();
  poll(reader);
  poll(live);
  if (await searched) $("list").querySelector("[aria-pressed=true]")?.scrollIntoView({ block: "nearest" });
};

// A key can begin or end with a space.
const readForm = () => Object.fromEntries([...new FormData($("search"))].map(([name, value]) =>
  [name, ["key", "text"].includes(name) ? value : value.trim()]));
$("search").onchange = () => location.hash = changeAddress({ ...readForm(), live: readForm().at ? "" : selection.live, event: "" });
const suggestTopics = async ({ target }) => {
  const typed = target.value;
  try {
    const { topics } = await (await ask("topics", { topic: typed.trim().replace(/\*$/, "") + "*", count: 50 })).json();
    if (target.value === typed) show($("topic-names"), ...topics.map(({ name }) => make("option", { value: name })));
  } catch { /* The search reports the same error. */ }
};
$("search").elements.topic.onfocus = $("search").elements.topic.oninput = event => {
  clearTimeout(suggestTopics.timer);
  suggestTopics.timer = setTimeout(suggestTopics, 200, event);
};
$("search").onsubmit = event => event.preventDefault();
// With the same fields, no address changes.
$("search").onkeydown = ({ key, target }) => {
  if (key !== "Enter" || !FIELDS.includes(target.name) || FIELDS.some(name => target.form.elements[name].value !== (selection[name] ?? ""))) return;
  found.id = "";
  showEvents();
};
$("newest").onclick = () => {
  found.id = "";
  location.hash = changeAddress({ ...readForm(), at: "", live: "", event: "" });
  showView();
};
$("live").onclick = () => location.hash = changeAddress({ ...readForm(), at: "", live: selection.live ? "" : "1" });
$("older").onclick = () => search([findOlder, PAGE]);
$("newer").onclick = () => search([findNewer, PAGE]);
$("stop").onclick = () => {
  stopSearch();
  // Live would begin the search again.
  if (view === "events" && selection.live) {
    found.id = toSearchId(selection = { ...selection, live: undefined });
    replaceAddress({ live: "" });
    $("live").setAttribute("aria-pressed", false);
    showButtons();
  }
  showNote(found.next === null ? "stopped" : `stopped: ${describeRange()}`);
};
$("list").onclick = ({ target }) => {
  const row = target.closest("#list > button");
  // Not a new entry of the history, so that 'back' leaves the list.
  if (row) location.replace(changeAddress({ event: row.dataset.offset }));
  if (row) eventBox.takesFocus = true;
};
$("list").onkeydown = event => {
  const rows = eventRows(), at = rows.indexOf(event.target), step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
  if (at < 0 || !step) return;
  rows[at + step]?.focus();
  event.preventDefault();
};
$("events").onkeydown = ({ key }) => {
  if (key !== "Escape" || !selection.event) return;
  eventRows().find(row => row.dataset.offset === selection.event)?.focus();
  location.replace(changeAddress({ event: "" }));
};
