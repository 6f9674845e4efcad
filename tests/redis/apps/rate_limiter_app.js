// rate-limiter-flexible admits exactly its limit when three nodes are hit at once.
const assert = require("node:assert/strict");
const Redis = require("ioredis");
const { RateLimiterRedis, RateLimiterRes } = require("rate-limiter-flexible");
const { nodes, range, run, waitUntil } = require("./common");

run(async () => {
  const limiters = nodes.map(
    (node) => new RateLimiterRedis({ storeClient: new Redis(node), points: 50, duration: 600 }),
  );
  const outcomes = await Promise.allSettled(
    range(150).map((index) => limiters[index % 3].consume("user")),
  );
  const admitted = outcomes.filter(({ status }) => status === "fulfilled");
  assert.deepEqual(
    admitted.map(({ value }) => value.remainingPoints).sort((a, b) => a - b),
    range(50),
  );
  for (const { reason } of outcomes.filter(({ status }) => status === "rejected")) {
    assert.ok(reason instanceof RateLimiterRes, reason);
    assert.ok(reason.msBeforeNext > 0 && reason.msBeforeNext <= 600_000);
  }

  await limiters[0].reward("user", 101);
  assert.equal((await limiters[1].get("user")).remainingPoints, 1);
  await limiters[2].block("user", 1);
  await waitUntil(async () => (await limiters[0].get("user")) === null);
  assert.equal((await limiters[1].consume("user")).remainingPoints, 49);
});
