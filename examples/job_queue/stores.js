// Runs raftkv, or Redis with Sentinel, on the three machines.
const { spawn } = require("node:child_process");
const fs = require("node:fs");
const path = require("node:path");
const { Redis } = require("ioredis");
const { HOSTS } = require("./network");

const PORT = 6379;
const SENTINEL_PORT = 26379;
const NAME = "mymaster";

/**
 * @typedef {object} Store
 * @property {number} sentinelPort
 * @property {(info: string) => boolean} leads judges a server by its reply to INFO
 * @property {(info: string, leader: number) => boolean} follows
 * @property {(machine: number, directory: string) => string[][]} configure
 *   prepares a machine's directory, and returns the commands to run in it
 */

/** @type {Store} */
const raftkv = {
  // Every node answers Sentinel's commands itself.
  sentinelPort: PORT,
  leads: (info) => info.includes("raft_role:leader"),
  follows: (info, leader) =>
    info.includes("raft_role:follower") && info.includes(`raft_leader:${leader + 1}\r`),
  configure(machine) {
    const members = HOSTS.map((host, index) => `${index + 1}=${host}:${PORT}`).join(",");
    const options = `--id ${machine + 1} --cluster ${members} --data data --insecure`;
    return [[process.env.KVNODE ?? "kvnode", ...options.split(" ")]];
  },
};

/** @type {Store} */
const redis = {
  sentinelPort: SENTINEL_PORT,
  leads: (info) => info.includes("role:master"),
  follows: (info, leader) =>
    info.includes(`master_host:${HOSTS[leader]}\r`) && info.includes("master_link_status:up"),
  configure(machine, directory) {
    const server = [
      `port ${PORT}`,
      "appendonly yes",
      "appendfsync always",
      // A primary that is cut off stops accepting writes, as early as Redis allows.
      "min-replicas-to-write 1",
      "min-replicas-max-lag 1",
      "repl-diskless-sync-delay 0",
      machine === 0 ? "" : `replicaof ${HOSTS[0]} ${PORT}`,
    ];
    const sentinel = [
      `port ${SENTINEL_PORT}`,
      `sentinel monitor ${NAME} ${HOSTS[0]} ${PORT} 2`,
      `sentinel down-after-milliseconds ${NAME} 1000`,
      `sentinel failover-timeout ${NAME} 5000`,
    ];
    for (const [name, lines] of Object.entries({ server, sentinel })) {
      const text = ["protected-mode no", ...lines, ""].join("\n");
      fs.writeFileSync(path.join(directory, `${name}.conf`), text);
    }
    return [
      ["redis-server", "./server.conf"],
      ["redis-server", "./sentinel.conf", "--sentinel"],
    ];
  },
};

/**
 * Sends one command on a connection of its own.
 * @param {string} host
 * @param {number} port
 * @param {[string, ...string[]]} words
 * @returns {Promise<unknown[]>} the reply, which is empty after an error
 */
async function ask(host, port, ...words) {
  const client = new Redis({ host, port, retryStrategy: null, commandTimeout: 2000 });
  client.on("error", () => {});
  const reply = await client.call(...words).catch(() => []);
  client.disconnect();
  return Array.isArray(reply) ? reply : [reply];
}

class Cluster {
  /**
   * @param {Store} store
   * @param {string[][]} machines
   * @param {string} data a directory for data and logs
   */
  constructor(store, machines, data) {
    this.store = store;
    this.starters = machines.map(([enter, ...options], machine) => {
      const cwd = path.join(data, `machine-${machine + 1}`);
      fs.mkdirSync(cwd);
      const log = fs.openSync(path.join(cwd, "output.log"), "a");
      const commands = store.configure(machine, cwd);
      return () =>
        commands.map((command) =>
          spawn(enter, [...options, ...command], { cwd, stdio: ["ignore", log, log] }),
        );
    });
    this.processes = this.starters.map((start) => start());
  }

  /** @returns {import("bullmq").ConnectionOptions} client settings, the same for both stores */
  connection() {
    return {
      name: NAME,
      sentinels: HOSTS.map((host) => ({ host, port: this.store.sentinelPort })),
      // Leave the old leader as soon as a new one is announced.
      failoverDetector: true,
      sentinelCommandTimeout: 1000,
      maxRetriesPerRequest: null,
      retryStrategy: () => 100,
    };
  }

  /**
   * Kills the processes of a machine.
   * @param {number} machine
   * @returns {() => void} starts them again
   */
  kill(machine) {
    for (const child of this.processes[machine]) child.kill("SIGKILL");
    return () => {
      this.processes[machine] = this.starters[machine]();
    };
  }

  /** @returns {Promise<number | undefined>} the leader, if the cluster is ready for a failover */
  async healthyLeader() {
    /** @param {string} question */
    const askSentinels = (question) =>
      Promise.all(
        HOSTS.map((host) => ask(host, this.store.sentinelPort, "SENTINEL", question, NAME)),
      );
    const [infos, announced, ...peerLists] = await Promise.all([
      Promise.all(HOSTS.map((host) => ask(host, PORT, "INFO"))),
      ...["get-master-addr-by-name", "replicas", "sentinels"].map(askSentinels),
    ]);
    const leader = infos.findIndex((info) => this.store.leads(String(info)));
    const followers = infos.filter((info) => this.store.follows(String(info), leader));
    const healthy =
      followers.length === 2 &&
      announced.every(([host]) => host === HOSTS[leader]) &&
      peerLists.flat().every((peers) => peers.length >= 2) &&
      !/s_down|disconnected/.test(JSON.stringify(peerLists));
    return healthy ? leader : undefined;
  }
}

module.exports = { Cluster, raftkv, redis };
