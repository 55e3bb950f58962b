// The rows of one table, and the timers

const ROW_COLUMNS = [["Key", "name"], ["Value", "name value"], ["Size", "n rare"], ["Offset", "n"]];
let pageStarts = []; // For each page up to the shown one, except the first: the key before it.
let lastKey = null;

const bytesOf = (row, field) => field in row ? new TextEncoder().encode(row[field]) : toBytes(row[field + "_base64"]);
// Control characters are escaped, because browsers don't show them.
const previewOf = (row, field, length) => field in row
  ? row[field].slice(0, length).replace(/[\0-\x1f]/g, char => "\\x" + toHex(btoa(char)))
  : "no text: " + toHex(row[field + "_base64"].slice(0, 4 * length));

const rowCells = (table, row) => {
  const key = previewOf(row, "key", 1024), href = toUrl("tables", { table, key: bytesOf(row, "key") });
  return [
    make("span", { class: "mono", title: key }, key), mark("mono", previewOf(row, "value", PREVIEW)),
    make("a", { href, download: "value", title: "Download the value" }, bytes(bytesOf(row, "value").length)),
    offsetLink(row.offset),
  ];
};

const EXPIRY_COLUMN = ["Expires in", "n"];
const msLeft = row => row.expires_in_ms ?? Math.max(row.expires_at_unix_ms - Date.now(), 0);
const expiryCell = row => Number.isNaN(msLeft(row)) ? "" : duration(msLeft(row));

const TIMER_COLUMNS = [
  ["Due in", "n"], ["Due at (UTC)", "n rare"], ["Topic", "name"], ["Name", "name"], ["Body", "name value rare"],
  ["Key", "name rare"], ["Offset", "n rare"],
];
const showTimers = ({ timers, has_more: hasMore, warning }) => {
  const [, table, note] = $("timers").children;
  showTable(table, TIMER_COLUMNS, timers.map(timer => [
    duration(timer.due_in_ms), dateAndTime(timer.at_unix_ms ?? Date.now() + timer.due_in_ms),
    link({ topic: timer.topic }, timer.topic), mark("mono", previewOf(timer, "name", 1024)),
    mark("mono", previewOf(timer, "body", PREVIEW)),
    (timer.key ?? timer.key_base64) ? mark("mono", previewOf(timer, "key", PREVIEW)) : "", offsetLink(timer.offset),
  ]));
  const all = `${count(timers.length)} delayed event${timers.length === 1 ? "" : "s"}`;
  show(note, mark("dim", hasMore ? `the next ${ROWS_MAX} are shown` : all), warningNote(warning));
};

const tableView = {
  interval: 2000,
  isShown: () => view === "table",
  run: async signal => {
    // In a path, browsers would remove the name `..`.
    const table = openedName(), parameters = { table, prefix: $("prefix").value, after: pageStarts.at(-1), count: ROWS_MAX };
    if (!table) throw new Error("the address names no table");
    const answer = await ask("tables", parameters, { signal });
    const rows = (await answer.text()).split("\n").filter(Boolean).map(line => JSON.parse(line));
    if (signal.aborted) return;
    const expires = rows.some(expiryCell), cells = row => [...rowCells(table, row), ...(expires ? [expiryCell(row)] : [])];
    showTable($("rows"), expires ? [...ROW_COLUMNS, EXPIRY_COLUMN] : ROW_COLUMNS, rows.map(cells));
    lastKey = answer.headers.get("Tercet-Has-More") === "true" ? bytesOf(rows.at(-1), "key") : null;
    [$("previous-rows").hidden, $("next-rows").hidden] = [pageStarts.length === 0, !lastKey];
    const page = lastKey || pageStarts.length > 0 ? `page ${count(pageStarts.length + 1)}, ` : "";
    show($("rows-note"), mark("dim", `${page}${count(rows.length)} row${rows.length === 1 ? "" : "s"}`));
  },
  fail: error => show($("rows-note"), mark("error", error.message)),
};

const turnPage = (starts, delay = 0) => {
  [pageStarts, lastKey] = [starts, null];
  tableView.request?.abort();
  clearTimeout(tableView.timer);
  tableView.timer = setTimeout(poll, delay, tableView);
};
$("prefix").oninput = () => turnPage([], 200);
$("previous-rows").onclick = () => turnPage(pageStarts.slice(0, -1));
$("next-rows").onclick = () => lastKey && turnPage([...pageStarts, lastKey]);

const openTable = () => {
  $("prefix").value = "";
  $("previous-rows").hidden = $("next-rows").hidden = true;
  show($("table-name"), `Table ${openedName()}`);
  show($("rows"));
  show($("rows-note"), mark("dim", "asking the leader …"));
  turnPage([]);
};
