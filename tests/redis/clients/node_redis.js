// node-redis at one node: node node_redis.js URL WRITES
const assert = require("node:assert");
const { createClient } = require("redis");

require("./common.js").run(async (url, database) => {
  const client = await createClient({ url, RESP: 3 }).connect();
  await client.flushDb();
  assert.equal(await client.set("colour", "green", { EX: 100 }), "OK");
  assert.deepEqual(await client.mGet(["colour", "missing"]), ["green", null]);

  // Commands of the same moment leave as one pipeline.
  const numbers = Array.from({ length: 1000 }, (_, number) => number);
  const set = numbers.map((number) => client.set(`key${number}`, String(number)));
  assert.ok((await Promise.all(set)).every((answer) => answer === "OK"));

  const listener = await client.duplicate().connect();
  let tell;
  const heard = new Promise((resolve) => (tell = resolve));
  await listener.subscribe(`__keyspace@${database}__:colour`, tell);
  await client.set("colour", "green");
  assert.equal(await heard, "set");

  assert.deepEqual(await client.multi().incr("sum").get("colour").exec(), [1, "green"]);

  // A client with a cache sees its own writes at once.
  const caching = await createClient({ url, RESP: 3, clientSideCache: {} }).connect();
  for (let number = 0; number < 200; number++) {
    assert.equal(Number(await caching.get("own")), number);
    await (number % 2 ? caching.incr("own") : caching.multi().incr("own").exec());
  }
  caching.destroy();
  return client;
});
