// State and problems

// What the last answers have said. `failure`: `tercet web` itself has not answered.
const health = { status: null, failure: null, stuck: [], standbys: [] };

// The worst first. All other problems follow.
const WORST = ["corruption-reported", "lost-quorum", "a-node-died", "disk-failing", "disk-full", "service-does-not-work"];
const rank = ({ playbook }) => (WORST.findIndex(name => playbook.startsWith(name)) + 1) || WORST.length + 1;

const findLeader = ({ nodes }) => nodes.filter(node => node.role === "leader").sort((one, other) => other.term - one.term)[0];

const isAboutFullTables = ({ note }) => note.startsWith("the tables are full");

const findProblems = () => {
  const toBanner = problem => ({ ...problem, name: problem.node_id ? `node ${problem.node_id}` : nameOf(problem.server) });
  // The nodes only count such consumers, so their names say more.
  const hasNames = health.stuck.some(banner => banner.isCounted);
  const ofNodes = health.status.problems.filter(problem => !hasNames || problem.playbook !== "dead-letters.md");
  const banners = [...ofNodes.map(toBanner), ...health.stuck].sort((one, other) => rank(one) - rank(other));
  const advice = "Most nodes must run, and reach each other";
  const noLeader = { name: "no leader", note: "The cluster accepts no events", advice, playbook: "no-leader.md" };
  // Full tables stop workers, so they explain the problems of consumers.
  banners.sort((one, other) => isAboutFullTables(other) - isAboutFullTables(one));
  return findLeader(health.status) ? banners : [noLeader, ...banners];
};

const showHealth = () => {
  const { status, failure } = health;
  if (failure) return showState("bad", failure, "trying again");
  if (!status) return;
  const answers = status.nodes.filter(node => !node.error).length, leader = findLeader(status), problems = findProblems();
  const { standbys } = status, connected = standbys.filter(standby => standby.connected).length;
  const secondSite = standbys.length ? ` · ${connected} of ${standbys.length} standby nodes connected` : "";
  const nodes = `${answers} of ${status.nodes.length} nodes answer${secondSite}`, [worst] = problems;
  const more = problems.length > 1 ? ` (and ${problems.length - 1} more)` : "";
  if (answers === 0) showState("bad", `none of ${status.nodes.length} nodes answers`, "trying again");
  else if (!leader) showState("bad", "no leader", nodes);
  else if (worst && isAboutFullTables(worst)) showState("bad", worst.note + more, nodes);
  else if (worst) showState("warn", `${worst.name}: ${worst.note}${more}`, `accepts events · ${nodes}`);
  else showState("good", "", `accepts events · node ${leader.node_id} leads in term ${leader.term} · ${nodes}`);
  show($("problems"), ...problems.map(({ name, href, note, advice, playbook }) => make("div", { class: "problem" },
    make("b", {}, href ? make("a", { href }, name) : name),
    make("span", {}, `${note}. ${advice}.`),
    make("code", {}, `docs/playbooks/${playbook}`),
  )));
};

const showState = (level, problem, rest) => {
  $("state").className = level;
  show($("state"), ...(problem ? [make("b", { title: problem }, problem)] : []), mark("", rest));
  document.title = problem ? `⚠ ${problem} · Tercet` : "Tercet";
};

const showStatus = status => {
  Object.assign(health, { status, failure: null });
  document.body.classList.toggle("allows-publish", Boolean(status.allows_publish));
  showHealth();
  showService(status);
  if (view !== "overview") return;
  showNodes(status, findLeader(status));
  showSlowest(status.slowest ?? []);
};

const findServiceName = () => health.status?.nodes.find(node => node.service?.name)?.service.name;

const showService = ({ nodes }) => {
  const running = nodes.filter(node => node.service), name = findServiceName();
  $("service").hidden = running.length === 0;
  show($("service-name"), "Service ", name ? consumerLink(name) : "");
  const row = ({ node_id: id, service }) => [
    String(id), mark(["running", "paused"].includes(service.condition) ? "" : "late", service.condition.replace("_", " ")),
    count(service.events_behind), service.saved_offset ? count(service.saved_offset) : "never",
    service.saved_offset ? bytes(service.saved_bytes) : "", service.version ?? "",
  ];
  const columns = [["Node"], ["State"], ["Behind", "n"], ["Saved at", "n"], ["Size", "n rare"], ["Version", "rare"]];
  for (const table of ["service-rows", "service-nodes"]) showTable($(table), columns, running.map(row));
};

const describeLag = ({ connected, progress }) => {
  if (!progress) return mark("late", "unknown");
  const time = progress.behind_ms < 1e4 ? `${Math.ceil(progress.behind_ms)} ms` : duration(progress.behind_ms);
  return mark(connected && progress.restorable ? "" : "late", time, make("br", {}), `${count(progress.events_behind)} events`);
};

const describeClients = ({ clients = 0, clients_shared_memory: shared }) =>
  shared ? `${count(clients)} (${count(shared)} in shared memory)` : count(clients);

const showNodes = ({ nodes, problems, standbys }, leader) => {
  const columns = [
    ["Node"], ["Server", "server rare"], ["Role"], ["Behind", "n"], ["Flush", "n"], ["Files", "n rare"], ["Disk free"],
    ["Clients", "n rare"], ["Uptime", "n rare"],
  ];
  const row = node => {
    if (node.error) {
      return [String(findNode(node.server).id), named(node.server), mark("error", "no answer"), "", "", "", "", "", ""];
    }
    const { counters } = node, free = counters.disk_free_bytes ?? 0, size = counters.disk_size_bytes || 1;
    const isFull = problems.some(problem => problem.server === node.server && problem.playbook === "disk-full.md");
    const standby = standbys.find(standby => standby.node_id === node.node_id);
    return [
      String(node.node_id), named(node.server), mark(node === leader ? "leader" : "", node.role),
      standby ? describeLag(standby) : leader ? count(leader.counters[`peer_lag_entries.${node.node_id}`] ?? 0) : "–",
      counters.flush_mean_us ? latency(counters.flush_mean_us) : "–",
      counters.data_bytes ? bytes(counters.data_bytes) : "–",
      mark(isFull ? "late" : "", make("progress", { value: free / size, "aria-hidden": true }), bytes(free)),
      describeClients(counters), duration(node.uptime_ms),
    ];
  };
  // The list of servers often has only those of the first site.
  const unlisted = standbys.filter(standby => !nodes.some(node => node.node_id === standby.node_id));
  const standbyRow = standby => {
    const node = health.standbys.find(node => node.node_id === standby.node_id);
    if (node && !node.error) return row(node);
    const silence = node ? make("span", { class: "dim", title: node.error }, "no answer") : "";
    return [String(standby.node_id), named(node?.server ?? ""), "standby", describeLag(standby), "", "", silence, "", ""];
  };
  showTable($("node-rows"), columns, [...nodes.map(row), ...unlisted.map(standbyRow)]);
};

const showSlowest = events => {
  const row = event => [offsetLink(event.offset), latency(event.total_us), event.waited_for];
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
  showLately(record.changes.filter(change => change.time_unix_ms > start));
  showHealth();
  drawLanes();
};

// Changes of nodes come first, so that no number of problems hides a failover. Each problem has one line.
const showLately = changes => {
  const roles = changes.filter(change => change.kind === "role").map(change => [change, describeChange(change)]);
  // Whichever node leads reports the consumers.
  const toKey = ({ server, note, playbook }) => (playbook === "dead-letters.md" ? "" : server) + note.replace(/\d/g, "");
  const problems = [...Map.groupBy(changes.filter(change => change.kind !== "role"), toKey).values()].map(list => {
    const starts = list.filter(change => change.kind === "problem"), change = starts.at(-1) ?? list[0];
    const isSolved = 2 * starts.length <= list.length;
    const times = starts.length > 1 ? `, ${starts.length} times` : "";
    return [change, `${nameOf(change.server)}: ${change.note}${times}${isSolved ? " (solved)" : ""}`, isSolved];
  });
  const order = ([one], [other]) => other.time_unix_ms - one.time_unix_ms;
  const toItem = ([{ time_unix_ms: time }, text, isSolved]) =>
    make("li", {}, make("button", { "data-at": time }, mark("dim", clock(time)), mark(isSolved ? "solved" : "", text)));
  const heading = problems.length ? [make("li", { class: "dim" }, "Problems")] : [];
  show($("lately"), ...roles.reverse().filter(([, text]) => text).map(toItem), ...heading, ...problems.sort(order).map(toItem));
};

const nameOf = server => findNode(server).id === "?" ? server : `node ${findNode(server).id}`;

const describeChange = change => {
  const { server, role, term } = change, { changes } = findNode(server);
  const name = nameOf(server), before = changes[changes.indexOf(change) - 1];
  // The first record of a node is no change.
  const early = before ? "" : ", since before `tercet web` began";
  if (role === null) return before?.role === null ? null : `${name} is down${early}`;
  if (role === "leader") return `${name} leads in term ${term}${early}`;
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
    return make("span", {}, nameOf(node.changes[0].server),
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
