// Opens the page of a node in a headless Chromium, looks at it as a person would, and takes
// pictures. scripts/checks/browser.sh starts the cluster and kills the leader when this program
// says so.
//
// usage: node browser.js URL FOLDER URL_OF_A_FOLLOWER
"use strict";
const { connect, createServer } = require("node:net");
const {
  checkCurrent, checkRemovals, checkWithoutQuorum, expectOldNodes, openNodes,
} = require("./browser_current.js");
const { checkEdits } = require("./browser_edits.js");
const { checkFailures, checkViews } = require("./browser_failures.js");
const {
  assert, click, dialogs, find, key, logIn, navigate, offerLogin, picture, pictures, press, read,
  redis, reload, row, run, says, select, tell, toggle, type, until,
} = require("./chromium.js");

const [url, , follower] = process.argv.slice(2);

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

/** The cluster gets users while the page is open: ann may write fruit/, and eve may read it. */
async function users(wide) {
  await tell("Fetch.enable", { patterns: [{ urlPattern: "*" }], handleAuthRequests: true });
  await click("#add");
  await type("#list .new textarea", "typed before the login");
  console.log("users");
  await until("it does not say that a login is needed", says("#state", "log in"));
  await assert("it does not mention the draft", says("#login", "unsaved changes are kept"));
  await pictures("login");
  await logIn("ann", "wrong");
  await until("a wrong password is not told", says("#login", "the password is wrong"));
  await pictures("wrong-password");
  await read("document.querySelector('#login input').focus()");
  await read("document.querySelector('#login input').select()");
  await logIn("ann", "ann's");
  await until("it does not go on after the login", says("#state", "all 3 nodes up"));
  await press("new key ");
  await assert("a login loses the draft",
    `${find("#list .new textarea")}.value === "typed before the login"`);
  await press("Cancel");
  // Reloaded in the same tab, the page still has the login.
  await tell("Page.reload");
  await until("it does not say who looks", says("#user", "ann: write fruit/"));
  await until("the key is not there", says("#list", "fruit/apple"));
  await toggle("fruit/apple");
  await until("it does not show the value", `${find("#list textarea")}?.value === 'green'`);
  await type("#list textarea", "red");
  await picture("keys", { ...wide, height: 2000, scheme: "light", of: "#keys" });
  await click("#list .value button");
  await until("the value is not saved", says("#list .value", "Saved."));
  console.log("change");
  await until("the other client changes nothing",
    `askAny("/keys/fruit/apple").then(async (it) => await it.text() === "yellow")`);
  await type("#list textarea", "blue");
  await press("Save");
  await until("what somebody else has changed is overwritten", says("#list", "Not saved"));
  const first = "#list > :first-child";
  await click("#add");
  await type(`${first} input`, "fruit/fig");
  await type(`${first} textarea`, "ripe");
  await click(`${first} button`);
  await until("a new key is not like the others", `${find(`${first}[open] textarea`)}?.value
    === 'ripe' && ${says(first, "fruit/fig")}`);
  await read(`((kind) => { kind.value = "hex"; kind.dispatchEvent(new Event("change")); })(
    ${find(`${first} select`)})`);
  await until("it does not show bytes", `${find(`${first} textarea`)}.value === '72 69 70 65'`);
  await click(`${first} button:nth-child(2)`);
  await press("Confirm delete");
  await until("the key is not deleted", `!${says("#list", "fruit/fig")}`);
  dialogs.length = 0;
  await click("#user button");
  if (dialogs.join() !== "confirm") throw new Error("a logout discards a draft without a question");
  await read("document.querySelector('#login input').select()");
  await logIn("eve", "eve's");
  await until("it does not say who looks", says("#user", "eve: read fruit/"));
  await until("the key is not there", says("#list", "fruit/apple"));
  await toggle("fruit/apple");
  await until("it does not show the value", `!!${find("#list textarea")}`);
  await assert("the next user gets a draft",
    `${find("#list textarea")}.value === "yellow" && ${find("#drafts")}.hidden`);
  await assert("a reader has editing controls", `${find("#list textarea")}.readOnly &&
    !${find("#list .value :is(button, input)")} && ${find("#add")}.hidden`);
  await pictures("reader");
  await until("a reader sees the load", `${find("#load")}.hidden`);
  await click("#measure");
  await until("a reader sees no memory", says("#du", "that you may read"));
  await assert("a reader sees the memory of others", `!${says("#du", "big:")}`);
  await click("#user button");
  await assert("a logout leaves the report", `!${find("#du-report")}.textContent`);
  await read("document.querySelector('#login input').select()");
  await logIn("bob", "bob's");
  await until("it does not name the database", says("#user", "in database 1"));
  await toggle("cart:");
  await toggle("user:");
  await until("a user of database 1 does not land on the permitted prefixes",
    `!!${row("cart:7")} && !!${row("user:1:")} && !${row("plain")}`);
  await toggle("cart:7");
  await toggle("user:1:");
  await toggle("user:1:name");
  await until("the editing controls do not follow the prefixes",
    `${row("cart:7")}.querySelector("textarea")?.readOnly &&
    ${row("user:1:name")}?.querySelector("textarea")?.readOnly === false`);
  await pictures("database-user");
}

/** A login that the browser remembers from its own dialog does not undo a logout. */
async function logOut() {
  await navigate(url);
  await logIn("root", "root's");
  await until("it does not say who looks", says("#user", "root"));
  await click("footer a:nth-child(3)");
  await until("the link to the metrics lacks the login", says("#report", "raftkv_health"));
  await offerLogin(`${url}metrics`, "root", "root's");
  await assert("the dialog's login is refused", says("body", "raftkv_health"));
  await read("history.back()");
  await until("it does not say who looks", says("#user", "root"));
  await assert("the browser remembers no login", `fetch("user").then((it) => it.ok)`);
  await click("#user button");
  await reload();
  await until("a reload undoes the logout", says("#state", "log in"));
}

/** Single writes are points in the latency chart. */
async function rareWrites() {
  console.log("quiet");
  await until("the load goes on", says("#k-rate", "writes 0"));
  await reload();
  await until("it shows no rate", says("#k-rate", "writes 0"));
  for (const value of [1, 2]) {
    await redis(0, `SET rare ${value}`);
    await pause(3000);
  }
  await until("the latency chart is blank", `[...document.querySelectorAll("#time path")]
    .some((it) => it.getTotalLength() > 0)`);
  await pictures("rare-writes");
}

/** The page does not present what it has last heard as current. */
async function outages() {
  const hasCount = `/\\d/.test(${find("#key-count")}.innerText)`;
  await until("it shows no count of keys", hasCount);
  await openNodes();
  console.log("freeze");
  await until("it does not warn of overdue answers", `${says("#state", "no answer from nodes")} &&
    !${hasCount} && ${says("#k-rate", "writes –")}`);
  await until("a frozen node's figures look live", says("#nodes", "old figures"));
  await pictures("frozen");
  console.log("thaw");
  await until("it does not see the nodes again",
    `${says("#state", "all 3 nodes up")} && ${hasCount}`);
  await expectOldNodes(0);
  console.log("minority");
  await until("it does not report the lost quorum", `${says("#state", "1 of 3 up")} &&
    !${says("#state", "leads")}`);
  await expectOldNodes(2);
  await pictures("no-quorum");
  const uptime = "nodes.get(entry.status.id).status.uptime_ms", before = await read(uptime);
  console.log("restart");
  await until("the node is not back", `${uptime} < ${before} && ${says("#state", "1 of 3 up")}`);
  await assert("the node has no snapshot", "nodes.get(entry.status.id).status.applied > 0");
  await assert("it shows a snapshot's count as current",
    `!${hasCount} && !${find("#find select")}.textContent.includes("key")`);
}

/** A Redis hash shows its type, length and fields, and markup in it stays text. */
async function collection() {
  await redis(0, 'HSET basket <i>fig</i> "\\xff"');
  await type("#find input", "basket");
  await key("Enter", 13);
  await until("the hash is not listed", says("#list", "basket"));
  await click("#list summary");
  await until("it does not show the type", says("#list .says", "hash, length 1"));
  await until("it does not show the field as text", says("#list .elements", "<i>fig</i>"));
  await until("it does not show bytes", says("#list .elements", "hex ff"));
  await pictures("hash");
  await press("Delete");
  await press("Confirm delete");
  await until("the hash is not deleted", `!${row("basket")}`);
  await read(`${find("#find input")}.value = ""`);
}

/** Keys fold at both delimiters, each prefix has its own pages, and markup stays text. */
async function folding() {
  const many = Array.from({ length: 30 }, (_, it) => `user:${it}:name`);
  const names = [...many, "cart:7", "plain", "<i>a</i>", '"\\xff/x"', "w".repeat(900)];
  await redis(1, `MSET ${names.join(" v ")} v`);
  await select(1);
  await toggle("user:");
  await press("More");
  for (const name of ["user:9:", "user:9:name", "<i>a</", "<i>a</i>", "\\xff/", "\\xff/x"]) {
    await toggle(name);
  }
  await until("the folded keys do not open",
    `[...document.querySelectorAll("#list textarea")].map((it) => it.value).join() === "v,v,v"`);
  await until("the pages of a prefix overlap",
    `${row("user:")}.querySelectorAll(".prefix").length === 30`);
  await until("the table of databases has no style", `!${find("#databases")}.hidden &&
    ${find("#databases table")}.offsetWidth >= ${find("#databases")}.clientWidth`);
  await pictures("folded");
  await click("#find [name=fold]");
  await until("the list stays folded", `!!${row("user:0:name")} && !${find("#list .prefix")}`);
}

/** The keys are one click away. Single prefixes share a row, until a key lies between them. */
async function chains() {
  await read("scrollTo(0, 0)");
  await picture("top", { width: 1100, height: 500, scheme: "light" });
  await click("nav a");
  await until("the link does not show the keys",
    `${find("#find")}.getBoundingClientRect().bottom < innerHeight`);
  const names = `[...document.querySelectorAll("#list .name")].map((it) => it.textContent).join()`;
  const lists = (text) => until(`the rows are not ${text}`, `${names} === ${JSON.stringify(text)}`);
  await redis(4, "MSET /a/b:c/x v /a/b:c/y v");
  await select(4);
  await lists("/a/b:c/,/a/b:c/x,/a/b:c/y");
  await pictures("chain");
  await redis(4, "SET /a/z v");
  await toggle("/a/b:c/");
  await lists("/a/b:c/");
  await toggle("/a/b:c/");
  await lists("/a/,/a/b:,/a/z");
  await redis(5, `SET ${"/".repeat(9000)} v`);
  await select(5);
  await lists(`${"/".repeat(32)},${"/".repeat(33)}`);
}

/** A TTL is set and removed for each type, but not after another client's change. */
async function ttls() {
  const expect = async (text, low, high) => {
    await until(`the TTL editor does not say "${text}"`, says(".ttl", text));
    const left = Number((await redis(2, "TTL k")).slice(1));
    if (left < low || left > high) throw new Error(`the TTL is ${left} after "${text}"`);
  };
  const set = async (ttl) => {
    await until("there is no TTL editor", `!!${find(".ttl")}`);
    await type(".ttl input", ttl);
    await key("Enter", 13);
  };
  for (const write of ["RPUSH k", "SADD k", "HSET k f", "ZADD k 1", "XADD k * f", "SET k"]) {
    await redis(2, "DEL k");
    await redis(2, `${write} a`);
    await select(2);
    await toggle("k");
    await set("1 h 30 min");
    await expect("TTL set.", 5000, 5400);
    await press("Remove TTL");
    await expect("TTL removed.", -1, -1);
  }
  await set("soon");
  await expect("positive duration", -1, -1);
  for (const change of ["EXPIRE k 900", "EXPIRE k 800", "SET k b EX 700"]) {
    await redis(2, change);
    await set("1h");
    await expect("has changed", 400, 900);
    await press("Apply anyway");
    await expect("TTL set.", 3200, 3600);
  }
  await press("Save");
  await until("a change of the TTL hides a newer value", says("#list", "Not saved"));
  await keepsNewLease(set);
}

async function keepsNewLease(setTtl) {
  const etcd = async (path, body) =>
    (await fetch(new URL(`/v3/${path}`, url), { method: "POST", body: JSON.stringify(body) })).json();
  await redis(0, "SET a-lock a");
  await select(0);
  await toggle("a-lock");
  await until("there is no TTL editor", `!!${find(".ttl")}`);
  const { ID } = await etcd("lease/grant", { TTL: 600 });
  await etcd("kv/put", { key: btoa("a-lock"), lease: ID });
  await setTtl("1h");
  await until("a TTL may replace a new lease", says(".ttl", "now expires with lease"));
  await pictures("ttl-conflict");
  await press("Discard changes");
  await etcd("lease/revoke", { ID });
}

/** Opens the page at a port that forwards to these nodes in turn. The members refuse its origin. */
async function throughOnePort(...targets) {
  let turn = 0;
  const proxy = createServer((client) => {
    const { hostname, port } = new URL(targets[turn++ % targets.length]);
    const node = connect(port, hostname);
    for (const [from, to] of [[client, node], [node, client]]) {
      from.unref().on("error", () => to.destroy()).pipe(to);
    }
  });
  await new Promise((resolve) => proxy.unref().listen(0, "127.0.0.1", resolve));
  await tell("Page.navigate", { url: `http://127.0.0.1:${proxy.address().port}/` });
  await until("one port does not show all nodes", says("#state", "all 3 nodes up"));
}

/** Another database has keys of its own, and any name opens its key. */
async function databases() {
  const names = ["..", ".", "a/../b", "<b>?#%2e\u202e"], first = "#list > :first-child";
  const query = (name, db) => `${url}keys?db=${db}&key=${encodeURIComponent(name)}`;
  await select(3);
  await until("database 3 is not empty", says("#list", "no keys found"));
  for (const name of names) {
    await click("#add");
    await type(`${first} input`, name);
    await type(`${first} textarea`, `of ${name}`);
    await click(`${first} button`);
    await until(`${name} is not created`, `!!${find(`${first}[open] textarea`)}`);
    const [here, there] = await Promise.all([3, 0].map((db) => fetch(query(name, db))));
    if (await here.text() !== `of ${name}` || there.status !== 404) {
      throw new Error(`${name} is not in database 3 alone`);
    }
  }
  await fetch(`${query("timed", 3)}&ttl=2h`, { method: "PUT", body: "v" });
  await select(3);
  await until("it does not list types and TTLs", says("#list", "string, 1 B, version 1, TTL 1 h"));
  await until("it does not escape a name", says("#list", "<b>?#%2e\\u{202e}"));
  for (const [place, name] of names.toSorted().entries()) {
    const row = `#list > :nth-child(${place + 1})`;
    await click(`${row} summary`);
    await until(`${name} does not open`,
      `${find(`${row} textarea`)}?.value === ${JSON.stringify(`of ${name}`)}`);
  }
  await pictures("databases");
  await select(0);
}

/** The load view names a slow script, and its key stays text. */
async function load() {
  const showBy = (table) => read(`${find("#load-by")}.value = "${table}"`);
  await showBy("commands");
  await redis(8, 'EVAL "local t = os.clock() while os.clock() - t < 0.5 do end" 1 <b>report');
  await until("the script is not shown", says("#load", "eval from 127.0.0.1:"));
  await pictures("load");
  for (let count = 0; count < 100; count++) await redis(8, "GET <i>hot");
  await showBy("keys");
  await until("the hot key is not text", says("#load", "<i>hot"));
  await showBy("users");
}

/** The memory view leads down to a large key, whatever bytes its name has. */
async function memory() {
  await redis(9, 'SETRANGE "<b>big:\\xff/<i>x\\x1b" 4000000 v');
  const first = "#du tbody tr";
  await click("#measure");
  for (const prefix of ["<b>big:", "<b>big:\\xff/"]) {
    await until(`${prefix} is not first`, `${find(`${first} button`)}?.textContent ===
      ${JSON.stringify(prefix)} && ${says(first, "3.8 MiB")}`);
    await click(`${first} button`);
  }
  await until("the last prefix has no key", says(first, "keys without a further"));
  await assert("the name is not text", says("#du-report", "<b>big:\\xff/<i>x\\x1b"));
  await pictures("memory");
  await click("#du .trail button");
  await until("there is no way back", `!${find("#du .trail")} && !!${find(first)}`);
}

/** The next round replaces the figures that this changes. */
const slowFollower = () => until("a slow follower's bars leave the write path", `(() => {
  const known = learn(), slow = [...nodes.values()].find((it) => it !== known.leads);
  for (const stage of slow.status.stages) stage.p50_ns = 1e11;
  way(known);
  const end = (element) => element.getBoundingClientRect().right;
  return document.querySelectorAll("#way .step").length === 4 &&
    [...document.querySelectorAll("#way i")].every((bar) => end(bar) <= end(bar.parentNode));
})()`);

async function main() {
  const state = "document.getElementById('state').innerText";
  await throughOnePort(follower);
  await until("one port does not show the leader's requests",
    `/writes [1-9]/.test(${find("#k-rate")}.innerText)`);
  await tell("Page.navigate", { url });
  await until("it does not show all nodes", `${state}.includes('all 3 nodes up')`);
  await until("it shows no steps of a write",
    "document.querySelectorAll('#way .step').length === 4");
  await slowFollower();
  console.log("watching");
  const seconds = Number(process.env.RAFTKV_BROWSER_SECONDS);
  await pause(1000 * seconds);
  const wide = { width: 1100, height: 1060 };
  await picture("light", { ...wide, scheme: "light" });
  await picture("dark", { ...wide, scheme: "dark" });
  await picture("phone", { width: 390, height: 1700, scheme: "light" });
  await picture("light", { ...wide, scheme: "light" });
  // The first node follows the link to the keys; Enter shows more of it.
  await key("Tab", 9);
  await key("Tab", 9);
  await key("Enter", 13);
  await until("Enter opens no node", "document.querySelector('details').open");
  await pictures("open");
  // The node that has served the page leads, and is killed now.
  console.log("kill");
  await until("it does not say that its node is lost",
    "document.getElementById('lost').innerText.includes('using the other nodes')");
  await until("it shows no new leader", `/^node \\d leads · 2 of 3 up/.test(${state})`);
  await pictures("lost");
  console.log("restart");
  await until("it does not see the node again", `${state}.includes('all 3 nodes up')`);
  const events = await read("document.getElementById('events').innerText");
  for (const word of ["leads term", "has a new snapshot", "is unreachable",
    "is reachable again"]) {
    if (!events.includes(word)) throw new Error(`no event "${word}" in: ${events}`);
  }
  await throughOnePort(url, follower);
  await until("it lists no keys", `!!${find("#list details")}`);
  await collection();
  await chains();
  await folding();
  await ttls();
  await databases();
  await memory();
  await load();
  await rareWrites();
  await checkCurrent();
  await checkFailures();
  await checkViews();
  await redis(0, "SET a-key v");
  await checkEdits(url);
  await throughOnePort(url, follower);
  await until("it lists no keys", `!!${find("#list details")}`);
  await users(wide);
  await logOut();
  await logIn("root", "root's");
  await until("it does not show all nodes", says("#state", "all 3 nodes up"));
  await outages();
  await checkWithoutQuorum();
  await read("document.querySelector('#login input').select()");
  await logIn("root", "root's");
  await checkRemovals(follower);
}

run(main);
