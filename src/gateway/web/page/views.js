// Views

let view = "";
const failIn = name => error => show($(name).lastElementChild, mark("error", error.message));
const searchedTopics = () => (readAddress().search ?? "").trim().replace(/\*$/, "") + "*";
// The views whose requests depend on their address.
const addressed = [
  {
    interval: 5000,
    isShown: () => view === "topics",
    run: async signal => showTopics(await json("topics", { topic: searchedTopics(), count: ROWS_MAX }, signal), signal),
    fail: failIn("topics"),
  },
  { interval: 1000, isShown: () => view === "timers", run: showTimers, fail: failIn("timers") },
  {
    interval: 2000,
    isShown: () => view === "table",
    run: showRows,
    fail: error => showPages($("row-pages"), "rows", null, null, mark("error", error.message)),
  },
];
const showSearched = () => {
  addressed.forEach(poll);
  if (lists[view]?.length) showList(view);
};
for (const input of document.querySelectorAll("input[type=search]")) {
  input.oninput = () => {
    replaceAddress({ [input.name || "search"]: input.value, pages: "", row: "" });
    clearTimeout(showSearched.timer);
    showSearched.timer = setTimeout(showSearched, 200);
  };
}
const consumerView = {
  interval: 2000,
  isShown: () => view === "consumer",
  run: showConsumer,
  fail: error => {
    show($("consumer-name"), mark("error", error.message));
    $("consumer-parts").hidden = true;
  },
};
const tasks = [
  {
    interval: 5000,
    isShown: () => view === "kept",
    run: showKept,
    fail: failIn("kept"),
  },
  {
    interval: 2000,
    isInTitle: true,
    isShown: () => true,
    run: async signal => showStatus(await json("status", {}, signal)),
    fail: error => {
      health.failure = error.message;
      showHealth();
    },
  },
  {
    interval: 2000,
    isShown: () => view === "overview",
    run: async signal => {
      if (health.status?.standbys.length) health.standbys = (await json("standbys", {}, signal)).nodes;
    },
    fail: () => { health.standbys = []; },
  },
  {
    interval: 1000,
    // It also has the number of a node that doesn't answer.
    isShown: () => view === "overview" || record.nodes.length === 0,
    run: async signal => {
      const since = Math.max(...[record.samples, record.changes].map(list => list.at(-1)?.time_unix_ms ?? 0));
      addHistory(await json("history", { since }, signal));
    },
    fail: () => {},
  },
  {
    interval: 5000,
    isInTitle: true,
    isShown: () => true,
    run: async signal => {
      // It says which one is a service.
      if (!health.status) showStatus(await json("status", {}, signal));
      await addConsumers((await json("consumers", {}, signal)).consumers, signal);
    },
    fail: error => {
      failIn("consumers")(error);
      show($("some-consumers"), make("caption", {}, mark("error", error.message)));
    },
  },
  {
    interval: 10_000,
    isShown: () => ["overview", "consumers", "consumer"].includes(view),
    run: async signal => {
      const { topics } = await json("topics", { suffix: DEAD, count: 100_000 }, signal);
      deadLetters = new Map(topics.map(({ name, events }) => [name, events]));
      if (lags.size > 0) showConsumers();
    },
    fail: () => {},
  },
  {
    interval: 5000,
    isShown: () => view === "producers",
    run: async signal => showProducers((await json("producers", {}, signal)).producers),
    fail: failIn("producers"),
  },
  {
    interval: 5000,
    isShown: () => view === "tables",
    run: async signal => showTables(await json("tables", {}, signal)),
    fail: failIn("tables"),
  },
];

const showView = () => {
  const [name] = location.hash.slice(1).split("?"), before = view;
  view = ["events", "topics", "kept", "tables", "table", "timers", "consumers", "consumer", "producers"].includes(name) ? name : "overview";
  for (const main of document.querySelectorAll("main")) main.hidden = main.id !== view;
  for (const entry of document.querySelectorAll("nav a")) {
    if (entry.hash === "#" + view.replace(/^(consumer|table)$/, "$1s")) entry.setAttribute("aria-current", "page");
    else entry.removeAttribute("aria-current");
  }
  selection = view === "events" ? readAddress() : {};
  for (const input of $(view).querySelectorAll("input[type=search]")) input.value = readAddress()[input.name || "search"] ?? "";
  if (view !== before) tasks.forEach(poll);
  // Events may have come meanwhile.
  if (view !== before) found.id = "";
  if (view === "events") showEvents();
  else if (found.request) $("stop").click();
  $("consumer-parts").hidden = true;
  show($("consumer-name"), openedName());
  poll(consumerView);
  if (view === "table") openTable();
  showSearched();
};

onhashchange = showView;
document.onvisibilitychange = () => [...tasks, ...addressed, consumerView, live, reader].forEach(poll);
showView();
