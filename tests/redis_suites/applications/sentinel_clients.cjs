// ioredis and node-redis in Sentinel mode. test_sentinel.py describes the arguments and the output.

const { readFileSync } = require("node:fs");
const { createInterface } = require("node:readline");
const { setTimeout: sleep } = require("node:timers/promises");

const [program, ...addresses] = process.argv.slice(2);
const sentinels = addresses.map((address) => address.split(":")).map(([host, port]) => ({ host, port: Number(port) }));
const password = process.env.TOKEN;
const ca = readFileSync(process.env.CA);
const timeout = process.env.TIMEOUT_S && 1000 * process.env.TIMEOUT_S;
const channel = `app:${program}`;
const onMessage = (message) => console.log(`received ${message}`);
const ignore = () => {};

async function connectIoredis() {
  const Redis = require("ioredis");
  const client = new Redis({
    sentinels, name: "shop", db: 1, password, sentinelPassword: password,
    tls: { ca }, sentinelTLS: { ca }, enableTLSForSentinelMode: true,
    ...(timeout && { socketTimeout: timeout, connectTimeout: timeout, sentinelCommandTimeout: timeout }),
  }).on("error", ignore);
  const subscriber = client.duplicate().on("error", ignore).on("message", (_, message) => onMessage(message));
  await subscriber.subscribe(channel);
  if (timeout) setInterval(() => subscriber.ping().catch(ignore), timeout / 4);
  return client;
}

async function connectNodeRedis() {
  const timeouts = timeout && { socketTimeout: timeout, connectTimeout: timeout };
  const options = { password, socket: { tls: true, ca, ...timeouts }, ...(timeout && { pingInterval: timeout / 4 }) };
  const client = require("redis").createSentinel({
    name: "shop", sentinelRootNodes: sentinels, sentinelClientOptions: options, nodeClientOptions: { ...options, database: 1 },
  }).on("error", ignore);
  await client.connect();
  await client.subscribe(channel, onMessage);
  return client;
}

async function tryLocks(ioredis) {
  const port = async () => (await ioredis.info("server")).match(/tcp_port:(\d+)/)[1];
  for await (const lock of createInterface({ input: process.stdin })) {
    try {
      const before = await port();
      const outcome = (await ioredis.set(lock, 1, "NX")) ? "acquired" : "refused";
      console.log(`${outcome} ${before} ${await port()}`);
    } catch (error) {
      console.log(`failed ${error}`);
    }
  }
}

async function main() {
  let client;
  // On a busy host, even the first connection can exceed the short timeout.
  while (!client) {
    client = await (program === "ioredis" ? connectIoredis() : connectNodeRedis()).catch((error) => {
      if (!timeout) throw error;
    });
  }
  if (process.env.LOCKS) return tryLocks(client);
  for (let number = 0; ; number++) {
    try {
      await client.set(`${channel}:${number}`, `${number}`);
      console.log(`written ${number}`);
      await client.publish(channel, `${number}`);
    } catch (error) {
      console.log(`failed ${error}`);
    }
    await sleep(20);
  }
}

main();
