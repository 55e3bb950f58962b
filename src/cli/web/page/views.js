// Views

let view = "";
const failIn = name => error => show($(name).lastElementChild, mark("error", error.message));
// A list of the topics that begin with the text in its search field.
const listByTopic = (name, interval, showAnswer) => {
  const task = {
    interval,
    isShown: () => view === name,
    run: async signal => {
      const topic = $(name).firstElementChild.value.trim().replace(/\*$/, "") + "*";
      await showAnswer(await json(name, { topic, count: ROWS_MAX }, signal), signal);
    },
    fail: failIn(name),
  };
  $(name).firstElementChild.oninput = () => {
    clearTimeout(task.timer);
    task.timer = setTimeout(poll, 200, task);
  };
  return task;
};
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
  listByTopic("topics", 5000, showTopics),
  {
    interval: 5000,
    isShown: () => view === "kept",
    run: showKept,
    fail: failIn("kept"),
  },
  listByTopic("timers", 1000, showTimers),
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
  const [name, query] = location.hash.slice(1).split("?"), before = view;
  view = ["events", "topics", "kept", "tables", "table", "timers", "consumers", "consumer", "producers"].includes(name) ? name : "overview";
  for (const main of document.querySelectorAll("main")) main.hidden = main.id !== view;
  for (const entry of document.querySelectorAll("nav a")) {
    if (entry.hash === "#" + view.replace(/^(consumer|table)$/, "$1s")) entry.setAttribute("aria-current", "page");
    else entry.removeAttribute("aria-current");
  }
  selection = view === "events" ? Object.fromEntries(new URLSearchParams(query)) : {};
  if (view !== before) tasks.forEach(poll);
  if (view === "events") showEvents();
  $("consumer-parts").hidden = true;
  show($("consumer-name"), openedName());
  poll(consumerView);
  openTable();
};

onhashchange = showView;
document.onvisibilitychange = () => [...tasks, consumerView, tableView, search, reader].forEach(poll);
showView();
