// Checks every HTTP route through a proxy. `direct` is a client of the node itself, which tells
// what the proxy should have answered, and what a write has really done.
"use strict";
const { deepEqual, equal, match, ok } = require("node:assert/strict");
const { setTimeout: pause } = require("node:timers/promises");

const PATIENCE = 30000;
const SILENCE = 65000;
/** Long enough for every proxy to compress it. */
const TEXT = "some text ".repeat(200);

/** Pieces of names that a proxy may decode, merge, resolve or refuse. Each character is a byte. */
const PIECES = ["/", "//", ".", "..", "/../", "/./", "%2F", "%", "%00", "?", "#", "&", "=", "+",
  " ", ";", "\\", ":", "\0", "\r\n", "\t", "\xff", "\xc3\xa9", '"', "<", "a", "b",
  "?ttl=1", "/kv/"];
const NAMES = ["/app/db", "app/db", "https://shop.test/a", "https:/shop.test/a"];

let state = Number(process.env.RAFTKV_SEED ?? 1) % 2147483647;
const below = (limit) => (state = (state * 48271 + 1) % 2147483647) % limit;

function awkwardNames() {
  const names = new Set([...NAMES, ...PIECES]);
  while (names.size < 60) {
    names.add(Array.from({ length: 2 + below(4) }, () => PIECES[below(PIECES.length)]).join(""));
  }
  return [...names].sort();
}

const encode = (name) => name.replace(/[^\w~.-]/g,
  (char) => `%${char.charCodeAt(0).toString(16).padStart(2, "0")}`);

class Client {
  /** `login` has a `user` and a `password`, if the cluster has users. */
  constructor(url, login) {
    Object.assign(this, { url, login });
  }

  /** Sends a request, and checks its status. */
  async ask(line, status = 200, { headers, ...options } = {}) {
    const [method, path] = line.split(" "), { user, password } = this.login ?? {};
    const authorization = user && { authorization: `Basic ${btoa(`${user}:${password}`)}` };
    const answer = await fetch(this.url + path, {
      method, signal: AbortSignal.timeout(PATIENCE), ...options,
      headers: { ...authorization, ...headers },
    });
    if (answer.status === status) return answer;
    throw new Error(`${line}: ${answer.status} instead of ${status}: ${await answer.text()}`);
  }

  text = async (path) => (await this.ask(`GET ${path}`)).text();
  json = async (path) => JSON.parse(await this.text(path));

  /** Calls etcd's gateway. */
  async post(call, message, options) {
    if (this.login && call !== "auth/authenticate") {
      const { user: name, password } = this.login;
      this.token ??= (await this.etcd("auth/authenticate", { name, password })).token;
    }
    const headers = { authorization: this.token ?? "" }, body = JSON.stringify(message);
    return this.ask(`POST /v3/${call}`, 200, { headers, body, ...options });
  }

  etcd = async (call, message = {}) => (await this.post(call, message)).json();
}

/** The JSON lines of a stream. */
async function* linesOf(answer) {
  let rest = "";
  for await (const text of answer.body.pipeThrough(new TextDecoderStream())) {
    const lines = (rest + text).split("\n");
    rest = lines.pop();
    yield* lines.map((line) => JSON.parse(line));
  }
}

async function next(lines, isWanted = () => true) {
  for (;;) {
    const { value, done } = await lines.next();
    ok(!done, "the stream has ended");
    if (isWanted(value)) return value;
  }
}

async function diagnostics(proxy) {
  equal(await proxy.text("/livez"), "ok\n");
  equal(await proxy.text("/readyz"), "ready\n");
  match(await proxy.text("/readyz?verbose"), /confirmed by a quorum/);
  match(await proxy.text("/metrics"), /^raftkv_health/m);
  match(await proxy.text("/"), /<title>raftkv/);
  for (const { id } of (await proxy.json("/status")).members) {
    equal((await proxy.json(`/status/${id}`)).id, id);
  }
  equal((await proxy.json("/user")).user, proxy.login?.user ?? null);
  ok(Array.isArray((await proxy.json("/load")).commands));
  equal((await proxy.json("/health")).health, "true");
  ok((await proxy.json("/version")).etcdserver);
  await proxy.ask("OPTIONS /keys/k", 204);
  // A route that the node gains fails here until this file covers it.
  const paths = (await (await proxy.ask("GET /nothing", 404)).text()).match(/^\/\S*/gm);
  equal(paths.join(" "),
    "/ /livez /readyz /status /load /metrics /user /keys /keys/KEY /du /watch");
  if (!proxy.login) return;
  const refused = await new Client(proxy.url).ask("GET /keys", 401);
  match(refused.headers.get("www-authenticate"), /^Basic/);
}

/** The keys of a list, by way of its pages and its folded prefixes. */
async function listed(client, path) {
  const { keys, prefixes = [], next } = await client.json(path);
  for (const further of [...prefixes.map((prefix) => prefix.path), next].filter(Boolean)) {
    keys.push(...await listed(client, further));
  }
  return keys;
}

/** Each listed path reads, changes and deletes its own key. Each value is its key's name. */
async function listedPaths(proxy, direct) {
  const names = awkwardNames(), db = 1 + below(2), own = (name) => `?key=${encode(name)}&db=${db}`;
  await Promise.all(names.map((name) =>
    proxy.ask(`PUT /keys${own(name)}`, 204, { body: encode(name) })));
  const keys = await listed(proxy, `/keys?db=${db}&limit=7`);
  deepEqual(await Promise.all(keys.map(({ path }) => proxy.text(path))), names.map(encode));
  const paths = (items) => items.map(({ path }) => path).sort();
  deepEqual(paths(await listed(proxy, `/keys?db=${db}&limit=7&delimiters=/:`)), paths(keys));

  await Promise.all(names.map(async (name, place) => {
    const { path } = keys[place], du = `/du?db=${db}&prefix=${encode(name)}`;
    equal((await proxy.json(du)).keys, names.filter((other) => other.startsWith(name)).length, du);
    await proxy.ask(`PATCH ${path}&ttl=1h`, 204);
    deepEqual((await proxy.json(`${path}&preview`)).items, [encode(name)]);
    ok((await direct.ask(`HEAD /keys${own(name)}`)).headers.has("kv-ttl-ms"), path);
  }));
  for (const [place, name] of names.entries()) {
    await proxy.ask(`DELETE ${keys[place].path}`, 204);
    await direct.ask(`HEAD /keys${own(name)}`, 404);
  }
}

async function values(proxy, direct) {
  const largest = Buffer.alloc(1 << 20).map(() => below(256));
  for (const body of ["", "a\r\nb\n", TEXT, largest].map((value) => Buffer.from(value))) {
    const chunked = { body: new Blob([body]).stream(), duplex: "half" };
    for (const options of [{ body }, chunked]) {
      await proxy.ask("PUT /keys/plain/a%20b%3F?ttl=1h", 204, options);
      const answer = await proxy.ask("GET /keys/plain/a%20b%3F");
      ok(body.equals(await answer.bytes()), `a value of ${body.length} bytes has changed`);
      ok(answer.headers.has("kv-ttl-ms") && answer.headers.has("kv-version"));
      await direct.ask("DELETE /keys?key=plain/a+b%3F", 204);
    }
  }
  deepEqual((await proxy.json("/keys/hash?preview&db=3")).items, [["f", "v"]]);
  deepEqual((await proxy.json("/keys/stream?preview=newest&db=3")).items, [["1-0", "f", "v"]]);
}

/** An ETag works as the proxy has passed it on, and only until the key changes. */
async function conditions(proxy, _, { compresses }) {
  for (const write of ["PUT /keys/tagged", "PATCH /keys/tagged?ttl=1h", "DELETE /keys/tagged"]) {
    const rewrite = async () => {
      await proxy.ask("PUT /keys/tagged", 204, { body: TEXT });
      const { headers } = await proxy.ask("GET /keys/tagged");
      equal(headers.has("content-encoding"), compresses);
      return headers.get("etag");
    };
    const old = await rewrite(), etag = await rewrite();
    await proxy.ask("GET /keys/tagged", 200, { headers: { "if-none-match": old } });
    await proxy.ask("GET /keys/tagged", 304, { headers: { "if-none-match": etag } });
    await proxy.ask(write, 412, { headers: { "if-match": old } });
    await proxy.ask(write, 204, { headers: { "if-match": etag } });
  }
}

/** Each change arrives before the next one is made, so a proxy that buffers fails. */
async function watches(proxy, direct) {
  const name = `/w//${awkwardNames().at(-1 - below(50))}`, key = encode(name);
  for (const [path, written] of [[`?key=${key}`, key], [`?prefix=${key}`, key], ["/w/a", "w/a"]]) {
    const lines = linesOf(await proxy.ask(`GET /watch${path}`));
    ok((await next(lines)).next);
    for (const body of [TEXT, "short"]) {
      await direct.ask(`PUT /keys?key=${written}`, 204, { body });
      equal((await next(lines, (line) => line.change)).value, body);
    }
    await lines.return();
    await direct.ask(`DELETE /keys?key=${written}`, 204);
  }
}

/** Opens an etcd watch. The returned function checks that it delivers changes, and closes it. */
async function etcdWatch(proxy, direct, name, options) {
  const key = btoa(name);
  const lines = linesOf(await proxy.post("watch", { create_request: { key } }, options));
  ok((await next(lines)).result.created);
  return async () => {
    for (const value of [TEXT, "short"].map(btoa)) {
      const { revision } = (await direct.etcd("kv/put", { key, value })).header;
      const isOfPut = ({ kv }) => kv.mod_revision === revision && kv.value === value;
      await next(lines, ({ result }) => result.events?.some(isOfPut));
    }
    await lines.return();
  };
}

async function gateway(proxy, direct) {
  const key = btoa("/etcd/../\xff"), value = btoa("v".repeat(1 << 20));
  const { ID: lease } = await proxy.etcd("lease/grant", { TTL: 600 });
  await proxy.etcd("kv/put", { key, value, lease });
  ok((await proxy.etcd("kv/range", { key })).kvs[0].value === value);
  ok((await proxy.etcd("kv/txn", { success: [{ request_delete_range: { key } }] })).succeeded);
  equal((await proxy.etcd("lease/keepalive", { ID: lease })).result.ID, lease);
  equal((await proxy.etcd("cluster/member/list")).members.length, 3);
  ok((await proxy.etcd("maintenance/status")).leader);
  await (await etcdWatch(proxy, direct, "/etcd//watched"))();

  const lock = await proxy.etcd("lock/lock", { name: btoa("lock"), lease });
  await proxy.etcd("lock/unlock", { key: lock.key });
  // The first line of this stream is long enough for compression.
  const name = btoa("election");
  const { leader } = await proxy.etcd("election/campaign", { name, lease, value: btoa(TEXT) });
  const leaders = linesOf(await proxy.post("election/observe", { name }));
  equal((await next(leaders)).result.kv.value, btoa(TEXT));
  await proxy.etcd("election/proclaim", { leader, value: btoa("short") });
  equal((await next(leaders)).result.kv.value, btoa("short"));
  await leaders.return();
  await proxy.etcd("lease/revoke", { ID: lease });

  match(await (await proxy.ask("GET /v3/watch", 405)).text(), /no WebSocket/);
}

/** Resolves to the failures. */
async function checkRoutes(server, node, login) {
  const proxy = new Client(server.url, login), direct = new Client(node, login), failures = [];
  for (const check of [diagnostics, listedPaths, values, conditions, watches, gateway]) {
    await check(proxy, direct, server).catch((error) =>
      failures.push(`${server.name}, ${check.name}: ${error.message} ${error.cause ?? ""}`));
  }
  return failures;
}

/** An etcd watch outlasts the default timeout of nginx and Apache. Resolves to the failures. */
async function checkSilentWatch({ name, url }, node) {
  try {
    const options = { signal: AbortSignal.timeout(SILENCE + 2 * PATIENCE) };
    const check = await etcdWatch(new Client(url), new Client(node), name, options);
    await pause(SILENCE);
    await check();
    return [];
  } catch (error) {
    return [`${name}, a silent watch: ${error.message}`];
  }
}

module.exports = { Client, TEXT, checkRoutes, checkSilentWatch };
