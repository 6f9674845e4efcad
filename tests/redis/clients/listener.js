// Prints what a subscriber and a caching client hear: node listener.js ioredis|node-redis PORT
const [library, port] = process.argv.slice(2);
const address = { host: "127.0.0.1", port: Number(port) };

async function ioredis() {
  const Redis = require("ioredis");
  const subscriber = new Redis(address).on("error", () => {});
  subscriber.on("message", (_channel, text) => console.log(`message ${text}`));
  await subscriber.subscribe("news");
}

async function nodeRedis() {
  const { createClient } = require("redis");
  const connect = (options) =>
    createClient({ socket: address, RESP: 3, ...options })
      .on("error", () => {})
      .connect();
  const subscriber = await connect({});
  await subscriber.subscribe("news", (text) => console.log(`message ${text}`));

  // Each read leaves the value in the cache, so only an invalidation reveals the next one.
  const cache = await connect({ clientSideCache: { ttl: 0 } });
  for (;;) {
    console.log(`value ${await cache.get("news").catch(() => null)}`);
    await new Promise((resolve) => setTimeout(resolve, 200));
  }
}

(library === "ioredis" ? ioredis : nodeRedis)();
