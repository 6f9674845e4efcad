"use strict";
// The page fetches each member's status once a second, and shows what the answers say together.
// It keeps nothing but what it has seen since it was opened.

const PERIOD = 1000;   // between two questions to a node, in milliseconds
const PATIENCE = 4000; // for an answer; a node waits two seconds for another
const LATE = 1500;     // after this wait for an answer, a node's last status counts as old
const SPAN = 120;      // how many seconds the curves show
const EVENTS = 100;    // how many events are kept

const byId = (id) => document.getElementById(id);
const number = (value) => value == null ? "–" : Math.round(value).toLocaleString("en");
const clock = (ms = Date.now()) => new Date(ms).toLocaleTimeString("en-GB");

/** The address of this page. Behind a load balancer, each request may reach another node. */
const entry = { address: location.host };
/** A proxy may serve the node under a path of its own. */
const root = location.origin + location.pathname.replace(/\/+$/, "");
/** What is known of each member, by its id: its address, last status, and when that came. */
const nodes = new Map();
const curves = { rate: [], time: [] };
let leader = null, members = "";

function make(tag, className, ...children) {
  const element = document.createElement(tag);
  if (className) element.className = className;
  element.append(...children);
  return element;
}

function show(element, text) {
  if (element.textContent !== text) element.textContent = text;
}

/** A table whose first column is a name. A cell is text, a number or an element. */
function namedTable(headings, rows) {
  const row = (tag, cells) => make("tr", "", ...cells.map((cell) => make(tag, "", cell)));
  return make("div", "named", make("table", "", make("thead", "", row("th", headings)),
    make("tbody", "", ...rows.map((cells) => row("td", cells)))));
}

function happened(text, isBad) {
  const time = make("time", "", clock());
  const list = byId("events");
  list.prepend(make("li", isBad ? "bad" : "", time, make("span", "", text)));
  while (list.childElementCount > EVENTS) list.lastElementChild.remove();
}

const size = (bytes) => {
  let unit = 0;
  for (; bytes >= 1024 && unit < 4; unit++) bytes /= 1024;
  return `${bytes.toFixed(unit && bytes < 100 ? 1 : 0)} ${["B", "KiB", "MiB", "GiB", "TiB"][unit]}`;
};
const span = (ms) => {
  const seconds = Math.floor(ms / 1000), [m, h, d] = [60, 3600, 86400].map((s) => seconds / s | 0);
  return d ? `${d} d ${h % 24} h` : h ? `${h} h ${m % 60} min` : m ? `${m} min` : `${seconds} s`;
};
const took = (ns) => ns >= 1e9 ? `${(ns / 1e9).toFixed(2)} s`
  : ns >= 1e6 ? `${(ns / 1e6).toFixed(ns < 1e7 ? 2 : 1)} ms` : `${Math.round(ns / 1e3)} µs`;

// --- asking

/** Where a node serves HTTP: if this one has a port for it apart, the others have the same. */
const placeOf = (node) => entry.status?.http_port && node !== entry
  ? node.address.replace(/:\d+$/, `:${entry.status.http_port}`) : node.address;

/** Sends a request to a node, with the login of this tab if there is one. */
function send(node, path, { patience, headers, ...options }) {
  const own = placeOf(node) === location.host;
  return fetch((own ? root : `${location.protocol}//${placeOf(node)}`) + path, {
    signal: AbortSignal.timeout(patience), cache: "no-store", ...options,
    // With the last header, the node opens no login dialog, and ignores a login that the browser
    // remembers from one. The browser does neither for other nodes, which do not allow the header.
    headers: { ...headers, ...login && { authorization: login },
      ...own && { "x-requested-with": login ? "fetch" : "anonymous" } },
  });
}

/** Resolves to a status, to whether the login was refused, or to `isSilent`. */
async function fetchStatus(node, path) {
  const sentLogin = login;
  try {
    const answer = await send(node, path, { patience: PATIENCE });
    const body = await answer.text();
    return answer.ok ? { status: JSON.parse(body) }
      : { refuses: [401, 403].includes(answer.status) && login === sentLogin };
  } catch {
    return { isSilent: true };
  }
}

/** Finds out whether the page's address answers, and which node it leads to. */
async function askEntry() {
  const { status, refuses, isSilent } = await fetchStatus(entry, "/status");
  Object.assign(entry, { status: status ?? entry.status, refuses, isGone: isSilent });
  if (!status) return;
  if (!nodes.has(status.id)) nodes.set(status.id, { id: status.id, address: entry.address });
  record(nodes.get(status.id), { status });
}

/** The browser may reach no other address than the page's, so the member's own comes second. */
async function askMember(node) {
  const relay = () => entry.isGone ? {} : fetchStatus(entry, `/status/${node.id}`);
  let relayed = await relay();
  // One lost request must not make all members look down.
  if (relayed.isSilent) relayed = await once(entry, askEntry).then(relay);
  const direct = relayed.status ? {} : await fetchStatus(node, "/status");
  // From the browser, the member's address may lead to another cluster.
  node.isDirect = direct.status?.id === node.id && direct.status.cluster === entry.status.cluster;
  node.refusesOrigin = entry.isGone && direct.isSilent && await refusesOrigin(node);
  record(node, node.isDirect || direct.refuses ? direct : relayed);
}

/** Whether a node answers, but lets this page read nothing. Only members' pages may read. */
async function refusesOrigin(node) {
  const options = { mode: "no-cors", cache: "no-store", signal: AbortSignal.timeout(PERIOD) };
  const url = `${location.protocol}//${placeOf(node)}/livez`;
  if (!await fetch(url, options).catch(() => null)) return false;
  // The node may have started since the last request.
  return Boolean((await fetchStatus(node, "/status")).isSilent);
}

/** Whether a node's silence is due to the page's address, and says nothing about the node. */
const isOutOfSight = (node) => node.refusesOrigin || entry.isRemoved && entry.isGone;

/**
 * Whether the node that served the page has left the cluster. If it stopped at once, the only sign
 * is that the members refuse its address as an origin.
 */
function isEntryRemoved() {
  const own = nodes.get(entry.status?.id), all = [...nodes.values()];
  return entry.isRemoved || own && placeOf(own) === location.host && !all.some(isUp) &&
    all.some((node) => node.refusesOrigin);
}

function record(node, { status, refuses }) {
  // A node that has lost its data has lost the users too, so one refusal means little.
  node.refuses = refuses;
  if (status) {
    notice(node, status);
    node.before = node.status && node.status.uptime_ms <= status.uptime_ms ? node.status : null;
    Object.assign(node, { status, at: performance.now(), heardAt: Date.now() });
  } else if (isUp(node) && !refuses && !isOutOfSight(node)) {
    happened(`Node ${node.id} is unreachable`, true);
    node.wasUnreachable = true;
  }
  node.isGone = !status;
}

const isUp = (node) => node.status && !node.isGone;

/** Keeps one request in flight for each node at most. */
function once(node, ask) {
  if (!node.request) node.askedAt = performance.now();
  return node.request ??= ask(node).finally(() => { node.request = null; });
}

const waited = (node) => node.request ? performance.now() - node.askedAt : 0;

/** Whether a node's answer is overdue. It takes several timeouts to find a node unreachable. */
const isLate = (node) => isUp(node) && waited(node) > LATE;

/** A slow node's answer counts in a later round. */
async function askAll() {
  if (![...nodes.values()].some(isUp)) {
    await once(entry, askEntry);
    learn();
  } else if (entry.isGone) {
    once(entry, askEntry);
  }
  const all = [...nodes.values()];
  const answers = Promise.all(all.map((node) => once(node, askMember)));
  const isFirst = !all.some((node) => node.row);
  const wait = isFirst ? PATIENCE : 0.9 * PERIOD;
  await Promise.race([answers, new Promise((resolve) => setTimeout(resolve, wait))]);
}

/** Tells what has changed at a node since its last answer. */
function notice(node, status) {
  const { status: old, id } = node;
  if (node.wasUnreachable) happened(`Node ${id} is reachable again`);
  node.wasUnreachable = false;
  if (!old) return;
  if (status.snapshot_index > old.snapshot_index) {
    const what = `up to entry ${number(status.snapshot_index)}, ${size(status.snapshot_bytes)}`;
    happened(`Node ${id} has a new snapshot: ${what}`);
  }
  for (const { to } of status.sending) {
    if (!old.sending.some((it) => it.to === to)) happened(`Node ${id} sends a snapshot to ${to}`);
  }
  for (const trouble of ["no_space", "damage"]) {
    if (status[trouble] && !old[trouble]) happened(`Node ${id}: ${status[trouble]}`, true);
  }
}

/** Takes over the members that the newest answer names, and who leads. */
function learn() {
  const answers = [...nodes.values()].filter(isUp);
  // A restarted node knows no commit index until it hears a leader.
  const best = answers.sort(({ status: a }, { status: b }) =>
    b.commit - a.commit || b.last_index - a.last_index)[0];
  if (!best) return;
  for (const { id, address } of best.status.members) {
    nodes.set(id, Object.assign(nodes.get(id) ?? { id }, { address }));
  }
  for (const { id, row } of nodes.values()) {
    // A node that has yet to join names no members.
    if (id !== best.id && !best.status.members.some((it) => it.id === id)) {
      row?.remove();
      nodes.delete(id);
    }
  }
  const ids = best.status.members.map((it) => it.id).join(", ");
  if (members && members !== ids) happened(`Membership changed: ${ids}`);
  members = ids;
  entry.isRemoved = ids !== "" && !best.status.members.some(({ id }) => id === entry.status.id);
  const leaders = answers.filter((node) => node.status.role === "leader");
  const newest = leaders.sort((a, b) => b.status.term - a.status.term)[0];
  const now = newest && { id: newest.id, term: newest.status.term };
  if (now && (now.id !== leader?.id || now.term !== leader?.term)) {
    happened(`Node ${now.id} leads term ${now.term}`);
    leader = now;
  }
  // The nodes assess the cluster. A new leader of empty nodes does not know about the old data.
  const verdicts = [newest, ...answers].map((node) => node?.status.health).filter(Boolean);
  const health = verdicts.find((it) => it.recover_from) ?? newest?.status.health ??
    verdicts.find((it) => it.nodes.length) ?? verdicts[0];
  return { best: best.status, leads: newest, health };
}

// --- what is shown

/** The members that were asked, whether they have answered or not. */
const asked = () => [...nodes.values()].filter((node) => node.status || node.isGone);

function summary(known) {
  const all = [...nodes.values()];
  const up = all.filter(isUp).length, late = all.filter(isLate);
  const state = byId("state");
  if (!known) {
    state.className = "bad";
    const advice = "this page no longer sees the cluster: open it at another node";
    show(state, all.some(isOutOfSight) ? advice : "no node is reachable; retrying");
    document.title = `${byId("cluster").textContent}: unreachable`;
  } else if (late.length) {
    const ids = late.map((node) => node.id).sort((a, b) => a - b).join(", ");
    const text = `no answer from ${late.length > 1 ? "nodes" : "node"} ${ids}`;
    state.className = known.health.state === "available" ? "warn" : "bad";
    show(state, text);
    document.title = `${known.best.cluster}: ${text}`;
  } else {
    const { state: name, spare_voters: assessed, leader } = known.health;
    const voters = known.health.nodes.filter((it) => it.votes);
    // The leader notices a failure later than this page.
    const answering = voters.filter(({ id }) => isUp(nodes.get(id) ?? {})).length;
    const spare = Math.min(assessed, answering - (voters.length >> 1) - 1);
    const fail = ["tolerates no failure", "tolerates 1 failure"][spare] ??
      `tolerates ${spare} failures`;
    const isAvailable = name === "available";
    const rest = isAvailable ? voters.length > 2 && spare >= 0 && fail
      : name !== "no_leader" && name.replace("_", " ");
    const who = leader ? `node ${leader} leads` : "no leader";
    const isWhole = up === all.length &&
      known.health.nodes.every((it) => it.condition === "working");
    state.className = !isAvailable || spare < 0 ? "bad" : isWhole ? "" : "warn";
    const whole = up === 1 ? "single node" : `all ${up} nodes up`;
    const count = isWhole && isAvailable ? whole : `${up} of ${all.length} up`;
    show(state, [who, count, rest].filter(Boolean).join(" · "));
    show(byId("cluster"), known.best.cluster);
    document.title = `${known.best.cluster}: ${who}`;
  }
  verdict(known?.health);
  document.body.classList.toggle("stale", !known || late.length === up);
  const lost = "The node that served this page is unreachable.";
  const others = all.some((it) => it.isDirect) ? " The page is using the other nodes." : "";
  const removed = `Node ${entry.status?.id}, which served this page, was removed from the cluster.`;
  show(byId("lost"), isEntryRemoved() ? removed : entry.isGone ? lost + others : "");
  if (entry.status) {
    show(byId("served"), `served by node ${entry.status.id}, raftkv ${entry.status.version}`);
  }
}

/** The summary and the advice of the nodes, except during an ordinary election. */
function verdict(health) {
  const box = byId("verdict");
  box.hidden = !health?.advice || health.state === "no_leader";
  if (box.hidden) return;
  const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;
  const hasNoQuorum = ["no_quorum", "lost_majority", "partitioned"].includes(health.state);
  const effect = hasNoQuorum ? " Without a quorum, reads fail as well as writes." : "";
  show(box.firstElementChild, sentence(health.summary) + effect);
  show(box.lastElementChild, sentence(health.advice));
}

/**
 * The leader's status, if its counts are current. A restarted node has those of its snapshot until
 * it has applied its log. Under load, the newest entries are never applied yet, so the log of the
 * previous answer is enough.
 */
function currentStatus(known) {
  const node = known?.leads;
  if (!node || isLate(node)) return null;
  return node.status.applied >= (node.before ?? node.status).last_index ? node.status : null;
}

/** The keys, and the memory against the quota. Without a status, they are unknown. */
function store(status) {
  const { used_bytes: used, quota_bytes: quota } = status?.gauges ?? {};
  const isKnown = Boolean(status);
  const share = quota ? ` of ${size(quota)} (${100 * used / quota | 0} %)` : ", no quota";
  show(byId("key-count"), isKnown ? number(keysOf(status)) : "–");
  show(byId("memory"), isKnown && used != null ? size(used) + share : "–");
  byId("memory").className = status?.near_quota ? "warn" : "";
  Object.assign(byId("quota"), { hidden: !isKnown || !quota, value: quota ? used / quota : 0 });
  databases(status);
  labelDatabases(status);
}

/** The usage of each database, once more than the first is in use. */
function databases(status) {
  const section = byId("databases"), body = section.querySelector("tbody");
  if (!status) {
    // The rows stay, so that the keys below do not move during an election.
    for (const cell of body.querySelectorAll("td + td")) show(cell, "–");
    return;
  }
  const all = status.databases ?? [];
  section.hidden = !all.length;
  while (body.children.length > all.length) body.lastElementChild.remove();
  all.forEach((it, place) => {
    const texts = [String(it.db), number(it.keys), size(it.used),
      it.quota ? size(it.quota) : "shared", it.policy];
    if (!body.children[place]) body.append(make("tr", "", ...texts.map(() => make("td", ""))));
    const cells = body.children[place].children;
    texts.forEach((text, column) => show(cells[column], text));
    cells[2].className = it.near_quota ? "warn" : "";
  });
}

const keysOf = (status) => status.keys ?? status.gauges.keys;

/** What is wrong with the data of a node, if anything. */
function loss(node, { health }) {
  const condition = health.nodes.find((it) => it.id === node.id)?.condition;
  const isEmpty = !node.isGone && node.status.last_index === 0;
  return isEmpty || condition === "empty" ? "no data"
    : { rejoining: "not a voter yet", foreign: "other history" }[condition];
}

function row(node) {
  const part = (name) => make("i", name);
  const bars = { last: part("last"), commit: part("commit"), applied: part("applied") };
  const disk = part("disk"), role = make("span", "role"), says = make("span", "says quiet");
  const more = make("dl", "more");
  const name = make("span", "", role, make("small"));
  const who = make("span", "who", make("span", "id", `${node.id}`), name);
  const log = make("span", "log", ...Object.values(bars), disk);
  node.row = make("details", "", make("summary", "", who, log, says), more);
  node.row.addEventListener("toggle", () => node.status && details(node));
  Object.assign(node, { bars, disk, role, says, more });
  const rows = [...nodes.values()].filter((it) => it.row && it.id > node.id);
  byId("nodes").insertBefore(node.row, rows.sort((a, b) => a.id - b.id)[0]?.row ?? null);
}

/** What a node does now, in a few words. */
function doing(node, known) {
  if (isLate(node)) return `no answer for ${span(waited(node))}`;
  if (node.id === known.health.recover_from) return "recover from this node";
  if (loss(node, known)) return "does not vote";
  if (node.refuses) return "refuses the login";
  if (node.isGone) return node.at ? `for ${span(performance.now() - node.at)}` : "";
  const { status } = node, sends = status.sending[0];
  if (status.no_space) return "disk full";
  if (status.gauges.disk_low) return "disk full";
  const { gauges } = status;
  const share = 100 * (gauges.shared_used_bytes ?? gauges.used_bytes)
    / (gauges.shared_quota_bytes || gauges.quota_bytes);
  if (status.near_quota) return `memory quota ${share | 0} % used`;
  if (status.damage) return "corrupt files";
  if (status.write_ms > 250) return `disk stalled for ${span(status.write_ms)}`;
  if (sends) return `sending snapshot to ${sends.to}: ${100 * sends.received / sends.bytes | 0} %`;
  if (status.snapshot_pending) return `writing snapshot: ${size(status.snapshot_written)}`;
  if (node === known.leads) return status.change ?? `term ${status.term}`;
  // Only a leader knows whether a node is up to date.
  if (!known.leads || isLate(known.leads)) {
    return status.leader ? `follows node ${status.leader}` : "no leader";
  }
  const its = known.leads.status.members.find((it) => it.id === node.id);
  if (its?.matched == null || !known.leads.status.active.includes(node.id)) {
    return "not heard by the leader";
  }
  const behind = known.leads.status.last_index - its.matched;
  if (behind > grown(known.leads)) return `${number(behind)} entries behind`;
  return behind > 0 ? "replicating" : "up to date";
}

/** By how many entries the log of a node, if there is one, has grown between its last answers. */
const grown = (node) => node?.before ? node.status.last_index - node.before.last_index : 0;

function log(known) {
  const all = asked();
  const statuses = all.filter((node) => node.status).map((node) => node.status);
  const last = Math.max(0, ...statuses.map((it) => it.last_index));
  const applied = all.filter((it) => !it.isGone && it.status).map((it) => it.status.applied);
  // As many entries as the slowest node is behind, and some more. The nodes do not answer at the
  // same moment: while much is written, a few entries more or less mean nothing.
  let width = 50;
  while (known.leads && width < 2 * grown(known.leads)) width *= 2;
  while (last - Math.min(last, ...applied) > width * 0.8) width *= 2;
  const from = Math.max(0, last - width);
  const place = (index) => `${100 * Math.max(0, index - from) / Math.max(1, last - from)}%`;
  show(byId("from"), number(from));
  show(byId("to"), `entry ${number(last)}`);
  for (const node of all) {
    if (!node.row) row(node);
    const { status } = node;
    const lost = loss(node, known);
    node.row.className = lost ? "lost" : node.isGone ? "gone" : node === known.leads ? "leads" : "";
    const votes = known.best.members.find((it) => it.id === node.id)?.votes;
    const follows = votes === false ? "learner" : "follower";
    const role = { leader: "leader", follower: follows }[status?.role] ?? "candidate";
    show(node.role, lost ?? (node.isGone ? "unreachable" : role));
    const address = node.role.nextElementSibling;
    show(address, address.title = node.address);
    show(node.says, doing(node, known));
    // A node without the HTTP front end reports neither this index nor its requests.
    node.disk.hidden = status?.durable == null;
    if (!status) continue;
    const ends = { last: status.last_index, commit: status.commit, applied: status.applied };
    for (const [name, bar] of Object.entries(node.bars)) bar.style.width = place(ends[name]);
    node.disk.style.left = `calc(${place(status.durable)} - 2px)`;
    if (node.row.open) details(node);
  }
}

/** Without an answer from any node, the page does not know their roles. */
function logUnknown() {
  for (const node of asked().filter(({ row }) => row)) {
    node.row.className = "gone";
    show(node.role, isOutOfSight(node) ? "unknown" : "unreachable");
    show(node.says, node.heardAt ? `last answer at ${clock(node.heardAt)}` : "");
    if (node.status && node.row.open) details(node);
  }
}

function details(node) {
  const { status, more } = node, isOld = node.isGone || isLate(node);
  const { gauges } = status, sync = status.stages.find((it) => it.name === "sync");
  more.classList.toggle("old", isOld);
  const facts = {
    ...isOld && { "old figures, from": clock(node.heardAt) },
    "applied index": number(status.applied), "commit index": number(status.commit),
    "durable index": number(status.durable), "log on disk": size(status.log_bytes),
    "snapshot index": status.snapshot_index ? number(status.snapshot_index) : "none",
    keys: number(keysOf(status)), "data size": size(gauges.bytes),
    quota: gauges.quota_bytes ? `${size(gauges.used_bytes)} of ${size(gauges.quota_bytes)}` : "none",
    sessions: number(gauges.sessions), clients: number(status.clients ?? gauges.clients),
    "sync latency": sync.count ? took(sync.p50_ns) : "–", uptime: span(status.uptime_ms),
  };
  const pairs = Object.entries(facts);
  more.replaceChildren(...pairs.map(([name, text]) =>
    make("div", "", make("dt", "", name), make("dd", "", text))));
}

// --- curves

/** What all nodes together have executed between their last two answers. */
function work(kind) {
  let perSecond = null, count = 0;
  const buckets = new Map();
  for (const node of nodes.values()) {
    const { status, before, isGone } = node;
    if (isGone || isLate(node) || !status?.requests || !before?.requests) continue;
    const [now, then] = [status.requests[kind], before.requests[kind]];
    const seconds = (status.uptime_ms - before.uptime_ms) / 1000;
    // After a pause, the mean would not be the current rate.
    if (seconds <= 0 || seconds > 2 * PATIENCE / 1000) continue;
    perSecond += (now.count - then.count) / seconds;
    count += now.count - then.count;
    now.buckets.forEach(([bound, below], place) => {
      buckets.set(bound, (buckets.get(bound) ?? 0) + below - then.buckets[place][1]);
    });
  }
  /** The time that this share of the requests did not exceed, between two bounds by proportion. */
  const within = (share) => {
    const wanted = share * count;
    let low = 0, seen = 0;
    for (const [bound, below] of buckets) {
      if (below >= wanted) return low + (bound - low) * (wanted - seen) / (below - seen);
      [low, seen] = [bound, below];
    }
    return low;
  };
  return { perSecond, median: count ? within(0.5) : null, most: count ? within(0.99) : null };
}

/** A round number that is not below the highest value. */
function ceiling(value) {
  const unit = 10 ** Math.floor(Math.log10(Math.max(value, 1)));
  return [1, 2, 5, 10].map((it) => it * unit).find((it) => it >= value) ?? 10 * unit;
}

function curve(name, point, labels, text, lowest) {
  const points = curves[name];
  // No round runs while the tab is hidden or the user is logged out.
  const missed = Math.round((Date.now() - (points.drawnAt ?? Date.now())) / PERIOD) - 1;
  points.drawnAt = Date.now();
  points.push(...Array(Math.min(SPAN, Math.max(0, missed))).fill([]), point);
  points.splice(0, points.length - SPAN);
  const top = ceiling(Math.max(lowest, ...points.flat().filter((it) => it != null)));
  const colours = ["var(--first)", "var(--second)"];
  const line = (which) => {
    const has = (at) => points[at]?.[which] != null;
    let path = "", dots = "";
    points.forEach((point, at) => {
      if (!has(at)) return;
      const place = `${SPAN - points.length + at} ${(100 - 96 * point[which] / top).toFixed(2)}`;
      path += `${has(at - 1) ? "L" : "M"}${place}`;
      // A point without a neighbour makes no line.
      if (!has(at - 1) && !has(at + 1)) dots += `M${place}h0.01`;
    });
    return `<g style="--of: ${colours[which]}">
      <path d="${path}"/><path class="dots" d="${dots}"/></g>`;
  };
  byId(name).innerHTML = `<div class="top">${text(top)}</div>
    <svg viewBox="0 0 ${SPAN - 1} 100" preserveAspectRatio="none" aria-hidden="true">
    ${[4, 52, 100].map((y) => `<line x1="0" x2="${SPAN - 1}" y1="${y}" y2="${y}"/>`).join("")}
    ${line(1)}${line(0)}</svg>
    <div class="ends"><span>2 minutes ago</span><span>now</span></div>`;
  byId(`k-${name}`).innerHTML = labels.map((label, which) => {
    const value = point[which] == null ? "–" : text(point[which]);
    return `<span class="key" style="--of: ${colours[which]}">${label} ${value}</span>`;
  }).join("");
}

// --- the way of one write

/** The steps of a write at the leader and at a follower, from the medians that the nodes have. */
function way(known) {
  const times = (node) => Object.fromEntries(node.status.stages.map((it) => [it.name, it]));
  const at = known?.leads && !isLate(known.leads) && times(known.leads);
  if (!at?.sync?.count) {
    const what = at ? "No recent writes. Write a key to see its stages here."
      : known && !known.leads ? "Writes need a leader." : "No current figures.";
    return byId("way").replaceChildren(make("p", "quiet", what));
  }
  const p = (stage) => stage.p50_ns;
  const bar = (from, length, colour) => ({ from, length, colour: `var(--${colour})` });
  const disk = (from, its) => [
    bar(from, p(its.queue), "soft"), bar(from + p(its.queue), p(its.write) + p(its.sync), "first")];
  const own = p(at.queue) + p(at.write) + p(at.sync);
  const steps = [{ name: `Node ${known.leads.id}, the leader`, bars: disk(0, at), end: own }];
  const isVoter = (id) => known.best.members.some((it) => it.id === id && it.votes);
  for (const node of nodes.values()) {
    if (node === known.leads || !isUp(node) || isLate(node) || !isVoter(node.id)) continue;
    const its = times(node), round = p(at.round);
    const there = Math.max(0, round - p(its.queue) - p(its.write) - p(its.sync)) / 2;
    const bars = [bar(0, round, "soft"), ...disk(there, its)];
    steps.push({ name: `Node ${node.id}`, bars, end: round });
  }
  const voters = known.best.members.filter((it) => it.votes).length;
  const ends = steps.map((step) => step.end).sort((a, b) => a - b);
  const commit = ends[voters >> 1] ?? ends.at(-1);
  const answered = commit + p(at.apply) + p(at.reply);
  steps.push({ name: "Apply and reply", bars: [bar(commit, answered - commit, "second")],
    end: answered });
  // The medians are of different writes, so a follower's disk can end after the leader's round.
  const whole = Math.max(...steps.flatMap((it) => it.bars).map((it) => it.from + it.length)) * 1.02;
  const percent = (ns) => `${100 * ns / whole}%`;
  const rows = steps.map(({ name, bars, end }) => {
    const track = make("span", "bar");
    for (const { from, length, colour } of bars) {
      const piece = make("i");
      piece.style = `left: ${percent(from)}; width: ${percent(length)}; --of: ${colour}`;
      track.append(piece);
    }
    const line = make("b");
    line.style.left = percent(commit);
    track.append(line);
    return make("div", "step", make("span", "", name), track, make("span", "quiet", took(end)));
  });
  const text = "The leader and its followers write an entry to disk in parallel. Once " +
    `${(voters >> 1) + 1} of ${voters} disks have it (the dashed line), it is committed, and the ` +
    "leader applies it and replies. Times are recent medians.";
  byId("way").replaceChildren(make("p", "quiet", text), ...rows);
}

/** Marks the figures as old until the next round, and takes the cluster's state off the title. */
function suspend() {
  document.body.classList.add("stale");
  document.title = byId("cluster").textContent;
}

async function round() {
  // Nobody looks, or nobody may, so nobody needs to be asked.
  if (document.hidden || isStranger) return suspend();
  await askAll();
  if (isStranger) return;
  const known = learn();
  if (!known && [entry, ...nodes.values()].some((node) => node.refuses)) return needLogin();
  summary(known);
  updateLoad(Boolean(known?.health.leader));
  store(currentStatus(known));
  if (known) log(known);
  else logUnknown();
  const isCounted = !known?.leads || known.leads.status.requests;
  const [writes, reads] = ["write", "read"].map((kind) => isCounted ? work(kind) : {});
  curve("rate", [writes.perSecond, reads.perSecond], ["writes", "reads"], number, 10);
  curve("time", [writes.median, writes.most], ["median", "p99"], took, 1e5);
  way(known);
  if (known) updateKeys(known);
  // A node lets a wrong login wait, maybe for longer than this page waits for a status.
  else if (login && (await askAny("/user")).status === 401) needLogin();
}

async function run() {
  const began = performance.now();
  await round();
  setTimeout(run, Math.max(0, PERIOD - (performance.now() - began)));
}
