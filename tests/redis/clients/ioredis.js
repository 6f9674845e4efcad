// ioredis at one node: node ioredis.js URL WRITES
const assert = require("node:assert");
const Redis = require("ioredis");

require("./common.js").run(async (url, database) => {
  const client = new Redis(url);
  await client.flushdb();
  assert.equal(await client.set("colour", "green", "EX", 100), "OK");
  assert.deepEqual(await client.mget("colour", "missing"), ["green", null]);

  const pipeline = client.pipeline();
  for (let number = 0; number < 1000; number++) pipeline.set(`key${number}`, number);
  assert.ok((await pipeline.exec()).every(([error, answer]) => !error && answer === "OK"));

  const listener = new Redis(url);
  await listener.subscribe(`__keyevent@${database}__:set`);
  const heard = new Promise((resolve) => listener.once("message", (_, key) => resolve(key)));
  await client.set("colour", "green");
  assert.equal(await heard, "colour");

  await client.watch("colour");
  await new Redis(url).set("colour", "blue");
  assert.equal(await client.multi().set("colour", "red").exec(), null);
  const done = await client.multi().incr("sum").get("colour").exec();
  assert.deepEqual(done, [[null, 1], [null, "blue"]]);
  return client;
});
