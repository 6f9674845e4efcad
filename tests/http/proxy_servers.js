// Starts nginx, Apache and Caddy in front of a node, with the configuration from the manual.
"use strict";
const { spawn } = require("node:child_process");
const { once } = require("node:events");
const { mkdtempSync, openSync, readFileSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:net");
const { setTimeout: pause } = require("node:timers/promises");

const MANUAL = readFileSync(`${__dirname}/../../docs/clients/http.md`, "utf8");
const TYPES = "text/plain application/json application/x-ndjson application/octet-stream";
const MODULES = ["mpm_event", "authz_core", "filter", "deflate", "proxy", "proxy_http"];

/** Each proxy's language in the manual, its whole configuration, and its command. */
const KINDS = {
  nginx: {
    language: "nginx",
    configuration: ({ folder, port, compresses }, block) => `
      daemon off; master_process off; pid ${folder}/pid; events {}
      http {
        access_log off;
        ${["client_body", "proxy", "fastcgi", "uwsgi", "scgi"]
          .map((name) => `${name}_temp_path ${folder}/${name};`).join(" ")}
        ${compresses ? `gzip on; gzip_types ${TYPES};` : ""}
        server { listen 127.0.0.1:${port}; ${block} }
      }`,
    command: (file) => ["nginx", "-e", "stderr", "-c", file],
  },
  Apache: {
    language: "apache",
    configuration: ({ folder, port, compresses }, block) => `
      ${MODULES.map((name) =>
        `LoadModule ${name}_module /usr/lib/apache2/modules/mod_${name}.so`).join("\n")}
      ServerRoot ${folder}
      ServerName localhost
      Listen 127.0.0.1:${port}
      # When all threads of a process are busy, Apache closes connections that are being reused.
      ThreadLimit 200
      ThreadsPerChild 200
      PidFile pid
      ErrorLog log
      User nobody
      Group nogroup
      ${compresses ? `AddOutputFilterByType DEFLATE text/html ${TYPES}` : ""}
      ${block}`,
    command: (file) => ["apache2", "-X", "-f", file],
  },
  Caddy: {
    language: "caddyfile",
    configuration: ({ port, compresses }, block) => `{
        admin off
        auto_https off
      }
      http://:${port} {
        bind 127.0.0.1
        ${compresses ? "encode gzip" : ""}
        ${block}
      }`,
    command: (file) => ["caddy", "run", "--adapter", "caddyfile", "--config", file],
  },
};

async function freePort() {
  const server = createServer().listen(0, "127.0.0.1");
  await once(server, "listening");
  const { port } = server.address();
  await once(server.close(), "close");
  return port;
}

/** Resolves once the proxy answers. Its `url` has no final slash. It ends with this program. */
async function startProxy(kind, node, { path, compresses }) {
  const { language, configuration, command } = KINDS[kind];
  const name = `${kind} at ${path}${compresses ? " with compression" : ""}`;
  const folder = mkdtempSync(`${process.env.HOME}/${kind}-`), port = await freePort();
  const block = MANUAL.split(`\`\`\`${language}\n`)[1].split("```")[0]
    .replace("10.0.0.1:7001", new URL(node).host).replace("/kv/", path);
  writeFileSync(`${folder}/conf`, configuration({ folder, port, compresses }, block));

  const [program, ...options] = command(`${folder}/conf`), log = openSync(`${folder}/log`, "a");
  const env = { PATH: process.env.PATH, HOME: folder };
  const child = spawn(program, options, { env, stdio: ["ignore", log, log] });
  child.unref();
  process.on("exit", () => child.kill("SIGKILL"));

  const url = `http://127.0.0.1:${port}${path.slice(0, -1)}`;
  for (let tries = 0; tries < 300 && child.exitCode === null; tries++) {
    const answer = await fetch(`${url}/livez`).catch(() => null);
    if (answer?.ok) return { name, url, compresses };
    await pause(100);
  }
  throw new Error(`${name} does not start: ${readFileSync(`${folder}/log`)}`);
}

module.exports = { KINDS, startProxy };
