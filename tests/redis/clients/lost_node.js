// ioredis, whose own node is lost again and again: node lost_node.js MODE PORT LOSSES SCRIPT
//
// MODE: plain, cluster or sentinel. PORT: of the first of three nodes. SCRIPT: scripts/cluster.sh
// with its options, which kills nodes and starts them again.
const assert = require("node:assert");
const { exec } = require("node:child_process");
const Redis = require("ioredis");

const [mode, port, losses, script] = process.argv.slice(2);
const nodes = [0, 1, 2].map((place) => ({ host: "127.0.0.1", port: Number(port) + place }));

// Each has a client, and says to which port it talks.
const modes = {
  plain: () => [new Redis(nodes[0]), () => nodes[0].port],
  cluster: () => {
    const client = new Redis.Cluster(nodes);
    return [client, () => client.nodes("master")[0].options.port];
  },
  sentinel: () => {
    const client = new Redis({ sentinels: nodes, name: "mymaster" });
    return [client, () => client.stream.remotePort];
  },
};

async function main() {
  const [client, talksTo] = modes[mode]();
  // It tells of each connection that breaks, and makes a new one by itself.
  client.on("error", () => {});
  await client.flushall();
  let writes = 0;
  for (let loss = 0; loss < Number(losses); loss++) {
    const node = talksTo() - Number(port) + 1;
    let code;
    exec(`${script} kill ${node} && ${script} restart ${node}`).on("exit", (end) => (code = end));
    while (code === undefined) {
      writes++;
      assert.equal(await client.set(`key${writes}`, writes), "OK");
    }
    assert.equal(code, 0);
  }
  const numbers = Array.from({ length: writes }, (_, place) => String(place + 1));
  // In parts: a fast machine writes more keys than one command may have.
  for (let start = 0; start < writes; start += 1000) {
    const part = numbers.slice(start, start + 1000);
    assert.deepEqual(await client.mget(part.map((number) => `key${number}`)), part);
  }
  console.log(`${mode}: ${writes} writes while ${losses} nodes were lost`);
  process.exit(0);
}

main();
