// Consumers, producers, tables and topics

const ROWS_MAX = 200;
const compareNames = (one, other) => one.name < other.name ? -1 : 1;
const warningNote = warning => warning ? mark("late", ` · ${warning}`) : "";

const CONSUMER_COLUMNS = [
  ["Name", "name"], ["Behind", "n"], ["Time behind", "n rare"], ["Waiting", "n"], ["Position", "n rare"],
  ["Idle", "n rare"], ["", "n"],
];
const DEAD = ".dead-letter";
let deadLetters = new Map(); // Their numbers by topic.
const deadLetterLink = name => {
  const number = deadLetters.get(name + DEAD);
  return number ? link({ topic: name + DEAD }, `${count(number)} dead letter${number > 1 ? "s" : ""}`) : "";
};
const consumerHref = name => "#consumer?" + new URLSearchParams({ name });
const consumerLink = name => make("a", { href: consumerHref(name), title: name }, name);

// A nightly job is always behind, so only a program that runs can be late.
const isLate = consumer => consumer.deleted_unread > 0 || consumer.attempts > 1 ||
  (consumer.time_waiting_ms ?? consumer.time_behind_ms) > 1e4 && consumer.idle_ms < 6e4 ||
  health.stuck.some(banner => banner.href === consumerHref(consumer.name));
const consumerRow = consumer => {
  const style = isLate(consumer) ? "late" : "", { attempts, deleted_unread: deleted, time_behind_ms: behind } = consumer;
  const note = deleted > 0 ? `${count(deleted)} unread events deleted, perhaps of other topics` : attempts > 1 ? `attempt ${attempts}` : "";
  return [
    consumerLink(consumer.name), mark(style, count(consumer.events_behind)),
    mark(style, [behind === null ? "" : duration(behind), note].filter(Boolean).join(" · ")),
    mark(style, consumer.has_waiting_events ? duration(consumer.time_waiting_ms) : consumer.time_waiting_ms === null ? "unknown" : "none"),
    consumer.position === null ? "none" : count(consumer.position), duration(consumer.idle_ms), deadLetterLink(consumer.name),
  ];
};
const PRODUCER_COLUMNS = [["Name", "name"], ["Next sequence", "n"], ["Idle", "n"], ["State", "rare"]];
const producerRow = producer => [
  named(producer.name), count(producer.next_sequence), duration(producer.idle_ms),
  (producer.active ? "active" : "inactive") + (producer.anonymous ? ", random name" : ""),
];

const TABLE_COLUMNS = [["Table", "wide"], ["Rows", "n"], ["Size", "n"], ["State of", "name"]];
const tableRow = ({ name, rows, bytes: size, state_of: owners }) => [
  make("a", { href: "#table?" + new URLSearchParams({ name }) }, name), count(rows), bytes(size),
  owners.flatMap((owner, at) => [at ? ", " : "", consumerLink(owner)]),
];
const LATER = "tercet.later.";
const hasTimers = ({ name }) => name.startsWith(LATER);
let tablesTotal = "";
const showTables = ({ tables, bytes: size, bytes_max: limit }) => {
  lists.tables = tables.filter(table => !hasTimers(table));
  const timerBytes = tables.filter(hasTimers).reduce((sum, table) => sum + table.bytes, 0);
  const ofTimers = timerBytes ? `, ${bytes(timerBytes)} of it for timers` : "";
  tablesTotal = limit ? ` · ${bytes(size)} of ${bytes(limit)} in use (tables.bytes_max)${ofTimers}` : "";
  showList("tables");
};

const LAYOUTS = {
  consumers: [CONSUMER_COLUMNS, consumerRow], producers: [PRODUCER_COLUMNS, producerRow], tables: [TABLE_COLUMNS, tableRow],
};
const lists = { consumers: [], producers: [], tables: [] };
const showList = name => {
  const [search, table, note] = $(name).children, wanted = search.value.trim().toLowerCase();
  const found = lists[name].filter(item => item.name.toLowerCase().includes(wanted));
  const [columns, row] = LAYOUTS[name];
  showTable(table, columns, found.slice(0, ROWS_MAX).map(row));
  const rest = found.length > ROWS_MAX ? `; the first ${ROWS_MAX} are shown` : "";
  show(note, mark("dim", `${count(found.length)} of ${count(lists[name].length)} ${name}${rest}${name === "tables" ? tablesTotal : ""}`));
};
const showConsumers = () => {
  const order = (one, other) => isLate(other) - isLate(one) || compareNames(one, other);
  const consumers = lists.consumers.sort(order);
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

// As on the nodes, a short prefix selects no timers.
const selects = (pattern, topic) => {
  const [prefix, suffix] = pattern.split("*");
  if (suffix === undefined) return topic === pattern;
  const hidesTimers = prefix.length > 0 && prefix.length < LATER.length && topic.startsWith(LATER);
  return topic.startsWith(prefix) && topic.endsWith(suffix) && !hidesTimers;
};

const OLDEST_FOR_MS = 60_000;
const oldestEvents = new Map(); // By pattern: the time of its oldest stored event, and when that was read.
const readOldestEvent = async (pattern, signal) => {
  let topic = pattern;
  if (pattern.startsWith("*.")) {
    // A reader can't select topics by their end.
    const { topics } = await json("topics", { suffix: pattern.slice(1), count: 100_000 }, signal);
    topic = topics.sort((one, other) => one.first_offset - other.first_offset)[0]?.name;
  }
  const event = topic && (await readEvents({ topic, from: "earliest", count: 1, body_max: 1 }, signal)).events[0];
  return event ? dateAndTime(event.written_unix_ns / 1e6) : "none";
};

const showKept = async signal => {
  const archive = await json("archive", {}, signal);
  if (!health.status) showStatus(await json("status", {}, signal));
  showArchive(archive);
  for (const { pattern } of archive.rules) {
    if (Date.now() - oldestEvents.get(pattern)?.readAt < OLDEST_FOR_MS) continue;
    const text = await readOldestEvent(pattern, signal).catch(() => "unknown");
    if (signal.aborted) return;
    oldestEvents.set(pattern, { text, readAt: Date.now() });
    showArchive(archive);
  }
};

const RULE_COLUMNS = [
  ["Pattern", "wide"], ["Kept for", "n"], ["Oldest event (UTC)", "n"], ["First offset", "n rare"], ["Archived events", "n rare"],
  ["Size", "n"],
];
const ARCHIVE_COLUMNS = [["Node", "wide"], ["All files", "n"], ["Archive", "n"], ["Its files", "n rare"], ["Missing offsets", "n"]];
// A limit that is not set has the value -1.
const describeRetention = ({ retention_age_ns: age, retention_bytes: size }) => {
  const limits = [age > 0 && `for ${duration(age / 1e6)}`, size > 0 && `up to ${bytes(size)}`].filter(Boolean);
  return `The log keeps ${limits.length ? "events " + limits.join(", and ") : "all events, so no rule has an effect"}.`;
};
const showArchive = ({ rules, nodes, lost, log_start: logStart, warning }) => {
  const [retention, ruleTable, nodeTable, note] = $("kept").children;
  const known = (value, format) => value == null ? mark("dim", "unknown") : format(value);
  const countersOf = id => health.status?.nodes.find(node => node.node_id === id)?.counters;
  const leader = health.status && findLeader(health.status);
  show(retention, leader ? describeRetention(leader.counters) : "");
  showTable(ruleTable, RULE_COLUMNS, rules.map(rule => [
    rule.pattern.startsWith("*.") ? named(rule.pattern) : link({ topic: rule.pattern }, rule.pattern),
    rule.age_ms === null ? "ever" : duration(rule.age_ms), oldestEvents.get(rule.pattern)?.text ?? "…",
    count(rule.first_offset), known(rule.events, count), rule.events === 0 ? mark("dim", "nothing archived") : known(rule.bytes, bytes),
  ]));
  const ifKept = cell => rules.length ? cell : "";
  showTable(nodeTable, ARCHIVE_COLUMNS, nodes.map(node => [
    `node ${node.node_id}`, known(countersOf(node.node_id)?.data_bytes, bytes),
    ifKept(known(node.bytes, bytes)), ifKept(known(node.files, count)),
    ifKept(known(node.missing_offsets, missing => missing ? mark("error", count(missing)) : "0")),
  ]));
  const losses = lost.map(span => mark("error", ` Given up: the offsets ${count(span.first_offset)} to ${count(span.last_offset)}.`));
  const advice = "No topic is kept longer than the log. To keep one, run tercet topic keep.";
  show(note, mark("dim", rules.length ? `The log begins at offset ${count(logStart)}.` : advice), ...losses, warningNote(warning));
};

// The longest rule counts. `archive` is null if the rules can't be read.
const describeKeeping = (archive, topic) => {
  if (!archive) return mark("dim", "unknown");
  const ages = archive.rules.filter(rule => selects(rule.pattern, topic)).map(rule => rule.age_ms);
  if (ages.length === 0) return "";
  return ages.includes(null) ? "ever" : duration(Math.max(...ages));
};

const TOPIC_COLUMNS = [
  ["Topic", "wide"], ["Kept for", "n"], ["Events", "n"], ["First offset", "n rare"], ["Last offset", "n"], ["Idle", "n"],
];
const showTopics = async ({ topics, has_more: hasMore, warning }, signal) => {
  const archive = await json("archive", {}, signal).catch(() => null);
  if (signal.aborted) return;
  const [, table, note] = $("topics").children;
  showTable(table, TOPIC_COLUMNS, topics.map(topic => [
    link({ topic: topic.name }, topic.name), describeKeeping(archive, topic.name), count(topic.events),
    offsetLink(topic.first_offset, topic.name), offsetLink(topic.last_offset, topic.name), duration(topic.idle_ms),
  ]));
  const all = `${count(topics.length)} topic${topics.length === 1 ? "" : "s"}`;
  show(note, mark("dim", hasMore ? `the first ${ROWS_MAX} are shown` : all), warningNote(warning));
};

// Consumers that are stuck

// From this many attempts on, the nodes report a consumer too.
const FAILING_ATTEMPTS = 3;
const STUCK_MS = 30_000, BANNERS_MAX = 5, LAG_SPAN = 6e5;
let lags = new Map(); // By name: the position, since when it is there, and the lag since the page was opened.

const addPoint = (points, behind) =>
  [...points.filter(({ time }) => time > Date.now() - LAG_SPAN), { time: Date.now(), behind }];

const addLags = consumers => {
  const now = Date.now();
  lags = new Map(consumers.map(({ name, position, idle_ms: idle, events_behind: behind, time_waiting_ms: waiting }) => {
    const old = lags.get(name), since = old && old.position === position ? old.since : now - idle;
    // The list can be some seconds old, so the view of a consumer adds its own values.
    const isOpen = old && view === "consumer" && name === openedName();
    const isCatchingUp = waiting === old?.waiting ? old.isCatchingUp : waiting < old?.waiting;
    return [name, { position, since, waiting, isCatchingUp, points: isOpen ? old.points : addPoint(old?.points ?? [], behind) }];
  }));
};

const isCounted = consumer => consumer.attempts >= FAILING_ATTEMPTS || consumer.deleted_unread > 0;
const standsStill = consumer => consumer.time_waiting_ms > STUCK_MS && Date.now() - lags.get(consumer.name)?.since > STUCK_MS;

// Only its gateway knows the members of such a group.
const isKafkaGroup = ({ name, workers }) => workers.length === 0 && /^([^/]+\/)?kafka\/.+\/[\w.-]+$/.test(name);

// Returns what is wrong and what to do, or nothing. The consumer has its workers.
const explainStuck = consumer => {
  const { position, attempts, deleted_unread: deleted, time_waiting_ms: waiting, workers } = consumer;
  if (deleted > 0) {
    return [`${count(deleted)} unread events were deleted`, "If it wanted one of them, it needs `tercet consumer reset`"];
  }
  if (attempts >= FAILING_ATTEMPTS) {
    const event = consumer.is_shared ? "an event" : `event ${count(position)}`;
    return [`fails at ${event}, attempt ${attempts}`, "The output of its program says why"];
  }
  const slow = workers.find(worker => worker.event_running_ms > STUCK_MS);
  if (slow) {
    const note = `has been busy with event ${count(slow.event_offset)} for ${duration(slow.event_running_ms)}`;
    return [note, `Check whether its program at ${slow.address} hangs`];
  }
  // A job that has not run for an hour may be a nightly one.
  if (!standsStill(consumer) || (workers.length === 0 && consumer.idle_ms > HOUR)) return null;
  if (isKafkaGroup(consumer)) return [`its events have waited for ${duration(waiting)}`, "Check the members of this Kafka group"];
  const advice = workers.length ? "Its program takes no events. Check whether it hangs" : "No program has opened it. Start one";
  return [`its events have waited for ${duration(waiting)}`, advice];
};

const findStuck = async (consumers, signal) => {
  const order = (one, other) => isCounted(other) - isCounted(one) || one.idle_ms - other.idle_ms;
  const isSuspect = consumer => isCounted(consumer) || consumer.time_waiting_ms > STUCK_MS;
  const stuck = [];
  for (const { name } of consumers.filter(isSuspect).sort(order).slice(0, BANNERS_MAX)) {
    const consumer = await json("consumers/show", { name }, signal).catch(() => null);
    const [note, advice] = (consumer && explainStuck(consumer)) ?? [];
    const banner = { name: `consumer ${name}`, href: consumerHref(name), note, advice, playbook: "dead-letters.md" };
    if (note) stuck.push({ ...banner, isCounted: isCounted(consumer) });
  }
  return stuck;
};

const addConsumers = async (consumers, signal) => {
  addLags(consumers);
  // The nodes report the problems of a service.
  lists.consumers = consumers.filter(({ name }) => name !== findServiceName());
  const stuck = await findStuck(lists.consumers, signal);
  if (signal.aborted) return;
  health.stuck = stuck;
  showHealth();
  showConsumers();
  if (view === "consumer") drawLag();
};

// One consumer

const openedName = () => readAddress().name ?? "";

// Such as 0-7, 12.
const ranges = numbers => numbers.map((number, at) => {
  const [follows, continues] = [numbers[at - 1] === number - 1, numbers[at + 1] === number + 1];
  return !follows ? `${at ? ", " : ""}${number}` : continues ? "" : `-${number}`;
}).join("");

const WORKER_COLUMNS = [["Worker"], ["Behind", "n"], ["Time behind", "n rare"], ["Handles event"], ["Partitions", "wide"]];
const workerRow = (worker, isShared) => [
  worker.address, worker.last_partition === null ? "–" : count(worker.events_behind),
  worker.time_behind_ms === null ? "–" : duration(worker.time_behind_ms),
  worker.event_offset === null ? "–" : [offsetLink(worker.event_offset), ` for ${duration(worker.event_running_ms)}`],
  worker.partitions.length === 0 ? "none (stands by)" : isShared ? ranges(worker.partitions) : "all",
];

// The position can be at an event of another topic, or at an output of the consumer itself.
const findNextEvent = async ({ name, position, topics }, signal) => {
  const { events } = await readEvents({ topic: topics, from: position, first: PAGE, body_max: PREVIEW }, signal);
  return events.findLast(event => event.producer !== name);
};

const describeFailure = async (consumer, signal) => {
  const { name, position, attempts, topics, is_shared: isShared, time_waiting_ms: waiting } = consumer;
  if ((attempts < 2 && !(waiting > STUCK_MS)) || position === null) return [];
  if (attempts < 2 && consumer.idle_ms < STUCK_MS && !standsStill(consumer)) {
    return [["State", lags.get(name)?.isCatchingUp ? "runs, and is catching up" : "runs, but is slower than its input"]];
  }
  const attempt = attempts < 2 ? "" : mark("late", ` attempt ${attempts}`);
  // Each partition has its own position, so the workers show the events of a shared consumer.
  const event = !isShared && topics && await findNextEvent(consumer, signal).catch(() => null);
  if (!event) return [["Fails", attempt]];
  const preview = [` · ${event.topic} · body `, mark("mono", toLine(event.body, event.body_base64))];
  return [[attempts < 2 ? "Stays at" : "Fails at", [offsetLink(event.offset, event.topic), attempt, ...preview]]];
};

const showConsumer = async signal => {
  const name = openedName(), consumer = await json("consumers/show", { name }, signal), isService = name === findServiceName();
  const { position, time_waiting_ms: waiting, is_shared: isShared } = consumer;
  const facts = [
    ...await describeFailure(consumer, signal),
    ["Topics", consumer.topics && link({ topic: consumer.topics.join(" ") }, consumer.topics.join(", "))],
    ["Position", position === null ? "none" : count(position)],
    ["Waiting", waiting === null ? "unknown" : waiting ? duration(waiting) : "none"],
    ["Idle", duration(consumer.idle_ms)],
    ["Given up", deadLetterLink(name)],
    ["Members", isKafkaGroup(consumer) && "those of a Kafka group; Kafka's tools show them"],
  ];
  if (signal.aborted) return;
  show($("consumer-name"), `${isService ? "Service" : isShared ? "Shared consumer" : "Consumer"} ${name}`);
  show($("consumer-facts"), ...facts.filter(([, value]) => value).flatMap(([name, value]) =>
    [make("dt", {}, name), make("dd", {}, ...[value].flat())]));
  showTable($("workers"), WORKER_COLUMNS, consumer.workers.map(worker => workerRow(worker, isShared)));
  [$("workers").hidden, $("service-nodes").hidden, $("consumer-parts").hidden] =
    [isService || isKafkaGroup(consumer), !isService, false];
  const lag = lags.get(name);
  if (lag) lag.points = addPoint(lag.points, consumer.events_behind);
  drawLag();
};

const drawLag = () => {
  const points = lags.get(openedName())?.points ?? [];
  if (points.length === 0) return;
  const [first, last] = [points[0], points.at(-1)], width = Math.max(last.time - first.time, 6e4);
  const top = roundUp(Math.max(10, ...points.map(point => point.behind * 1.05)));
  const x = time => ((1 - (last.time - time) / width) * 1000).toFixed(1);
  const line = points.map(({ time, behind }) => `${x(time)} ${(92 - behind / top * 76).toFixed(1)}`).join("L");
  show($("lags"), make("path", { class: "area", d: `M${x(first.time)} 92L${line}V92Z` }), make("path", { d: `M${line}h0` }));
  show($("lag"), count(last.behind));
  show($("lag-top"), count(top));
  show($("lag-axis"), mark("", `${duration(Math.round(width / 1e4) * 1e4)} ago`), mark("", "now"));
};
