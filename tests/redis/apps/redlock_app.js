// redlock: mutual exclusion across nodes, and extension. Each client is given one node.
const assert = require("node:assert/strict");
const Redis = require("ioredis");
const Redlock = require("redlock");
const { nodes, run } = require("./common");

run(async () => {
  const clients = nodes.map((node) => new Redis(node));
  // GET and SET lose updates unless the lock excludes the other clients.
  async function count(client) {
    const redlock = new Redlock([client], { retryCount: 3000, retryDelay: 20, retryJitter: 10 });
    for (let round = 0; round < 10; round++) {
      const lock = await redlock.lock("redlock", 60_000);
      await client.set("redlock-count", Number(await client.get("redlock-count")) + 1);
      await lock.unlock();
    }
  }
  await Promise.all(clients.map(count));
  assert.equal(await clients[0].get("redlock-count"), "30");

  const [first, second] = clients.map((client) => new Redlock([client], { retryCount: 0 }));
  const lock = await first.lock(["redlock-a", "redlock-b"], 60_000);
  await assert.rejects(second.lock("redlock-b", 60_000), { name: "LockError" });
  await lock.extend(600_000);
  assert.ok((await clients[2].ttl("redlock-a")) > 60);
  await lock.unlock();
  assert.equal(await clients[2].exists("redlock-a", "redlock-b"), 0);
});
