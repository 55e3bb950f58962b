// The rows of one table, and the timers

const ROW_COLUMNS = [["Key", "name"], ["Value", "name value"], ["Size", "n rare"], ["Offset", "n"]];

const bytesOf = (row, field) => field in row ? new TextEncoder().encode(row[field]) : toBytes(row[field + "_base64"]);
const keyOf = (row, field = "key") => showKey(row[field], row[field + "_base64"]);
const previewOf = (row, field) => toLine(row[field]?.slice(0, PREVIEW), row[field + "_base64"]?.slice(0, 4 * PREVIEW));
const titled = text => make("span", { class: "mono", title: text }, text);

// The links are above the rows, so that the keyboard reaches them first. Each is a change of the address, or nothing.
const showPages = (element, what, previous, next, note) => {
  const toLink = (changes, text) => changes ? make("a", { href: changeAddress({ ...changes, row: "" }) }, `${text} ${what}`) : make("a", { hidden: "" });
  show(element, toLink(previous, "Previous"), toLink(next, "Next"), make("span", { class: "note", role: "status" }, note));
};

const rowCells = (table, row) => {
  const key = keyOf(row), href = toUrl("tables", { table, key: bytesOf(row, "key") }), isOpen = readAddress().row === key;
  const value = isOpen ? toText(row.value, row.value_base64) : previewOf(row, "value");
  const toggle = { href: changeAddress({ row: isOpen ? "" : key }), class: isOpen ? "mono whole" : "mono", "aria-expanded": isOpen, draggable: false };
  return [
    link({ topic: table, key }, titled(key)), make("a", toggle, value),
    make("a", { href, download: "value", title: "Download the value" }, bytes(bytesOf(row, "value").length)),
    offsetLink(row.offset, table),
  ];
};

const EXPIRY_COLUMN = ["Expires in", "n"];
const msLeft = row => row.expires_in_ms ?? Math.max(row.expires_at_unix_ms - Date.now(), 0);
const expiryCell = row => Number.isNaN(msLeft(row)) ? "" : duration(msLeft(row));

const showRows = async signal => {
  // For each page up to this one, except the first, `pages` has the key before it. Keys are shown without line breaks.
  const { name: table, search: prefix, pages } = readAddress(), starts = pages?.split("\n") ?? [];
  if (!table) throw new Error("the address names no table");
  // In a path, browsers would remove the name `..`.
  const parameters = { table, prefix: prefix && parseKey(prefix), after: pages && parseKey(starts.at(-1)), count: ROWS_MAX };
  const answer = await ask("tables", parameters, { signal });
  const rows = (await answer.text()).split("\n").filter(Boolean).map(line => JSON.parse(line));
  if (signal.aborted) return;
  const expires = rows.some(expiryCell), cells = row => [...rowCells(table, row), ...(expires ? [expiryCell(row)] : [])];
  showTable($("rows"), expires ? [...ROW_COLUMNS, EXPIRY_COLUMN] : ROW_COLUMNS, rows.map(cells));
  const next = answer.headers.get("Tercet-Has-More") === "true" && { pages: [...starts, keyOf(rows.at(-1))].join("\n") };
  const page = next || pages ? `page ${count(starts.length + 1)}, ` : "";
  const note = `${page}${count(rows.length)} row${rows.length === 1 ? "" : "s"}`;
  showPages($("row-pages"), "rows", pages && { pages: starts.slice(0, -1).join("\n") }, next, note);
};

const openTable = () => {
  if ($("table-name").textContent === `Table ${openedName()}`) return;
  show($("table-name"), `Table ${openedName()}`);
  show($("rows"));
  showPages($("row-pages"), "rows", null, null, "asking the leader …");
};

const TIMER_COLUMNS = [
  ["Due in", "n"], ["Due at (UTC)", "n rare"], ["Topic", "name"], ["Name", "name"], ["Key", "name"], ["Body", "name rare"],
  ["Offset", "n rare"],
];
const showTimers = async signal => {
  const topic = searchedTopics(), { prefix, pages } = readAddress(), skip = ROWS_MAX * (parseInt(pages) || 0);
  const { timers, has_more: hasMore } = await json("timers", { topic, prefix: prefix && parseKey(prefix), skip, count: ROWS_MAX }, signal);
  const { tables } = await json("tables", {}, signal);
  if (signal.aborted) return;
  showTable($("timers").querySelector("table"), TIMER_COLUMNS, timers.map(timer => [
    duration(timer.due_in_ms), dateAndTime(timer.at_unix_ms ?? Date.now() + timer.due_in_ms),
    link({ topic: timer.topic }, named(timer.topic)), titled(keyOf(timer, "name")),
    (timer.key ?? timer.key_base64) ? titled(keyOf(timer)) : "",
    mark("mono", previewOf(timer, "body")), offsetLink(timer.offset, LATER + timer.topic),
  ]));
  // The list of tables can be some seconds old.
  const ofTopics = tables.filter(table => hasTimers(table) && selects(topic, table.name.slice(LATER.length)));
  const shown = skip + timers.length, stored = ofTopics.reduce((sum, table) => sum + table.rows, 0);
  const total = hasMore || (skip && timers.length === 0) ? stored : shown;
  const range = timers.length && (skip || hasMore) ? `${count(skip + 1)} to ${count(shown)} of ` : "";
  const note = prefix && hasMore ? `${range}more with this name` : `${range}${count(total)} delayed event${total === 1 ? "" : "s"}`;
  const page = skip / ROWS_MAX;
  showPages($("timer-pages"), "timers", page > 0 && { pages: page - 1 }, hasMore && { pages: page + 1 }, note);
  show($("timers").lastElementChild);
};
