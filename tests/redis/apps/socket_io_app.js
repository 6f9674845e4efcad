// Two socket.io servers whose Redis adapters use different nodes.
const assert = require("node:assert/strict");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { createAdapter } = require("@socket.io/redis-adapter");
const { createClient } = require("redis");
const { Server } = require("socket.io");
const { io } = require("socket.io-client");
const { nodes, range, run, waitUntil } = require("./common");

// Starts a server, and connects one client to it.
async function site({ host, port, db, username, password, tls }) {
  const options = { socket: { host, port, tls: true, ...tls }, database: db, username, password };
  const [publisher, subscriber] = await Promise.all(
    range(2).map(() => createClient(options).connect()),
  );
  const http = createServer().listen(0, "127.0.0.1");
  await once(http, "listening");
  const adapter = createAdapter(publisher, subscriber, { requestsTimeout: 60_000 });
  const server = new Server(http, { adapter });
  const client = io(`http://127.0.0.1:${http.address().port}`, { transports: ["websocket"] });
  const received = [];
  client.on("news", (item) => received.push(item));
  client.on("question", (answer) => answer(client.id));
  await once(client, "connect");
  // Replies come in order, so the adapter's subscriptions are confirmed after this.
  await subscriber.ping();
  return { server, client, received };
}

run(async () => {
  const sites = await Promise.all([site(nodes[0]), site(nodes[1])]);
  const [here, there] = sites;
  const ids = sites.map(({ client }) => client.id).sort();

  for (const { server } of sites) {
    await waitUntil(async () => (await server.of("/").adapter.serverCount()) === 2);
    assert.deepEqual((await server.fetchSockets()).map(({ id }) => id).sort(), ids);
  }

  for (const number of range(50)) here.server.emit("news", number);
  await waitUntil(() => sites.every(({ received }) => received.length >= 50));
  for (const { received } of sites) assert.deepEqual(received.splice(0), range(50));

  here.server.in(there.client.id).socketsJoin("room");
  await waitUntil(async () => (await here.server.in("room").fetchSockets()).length === 1);
  here.server.to("room").emit("news", Buffer.from([0, 255]));
  assert.deepEqual((await here.server.timeout(60_000).emitWithAck("question")).sort(), ids);
  assert.deepEqual([here.received, there.received], [[], [Buffer.from([0, 255])]]);
});
