// A cluster client. Usage: node ioredis_cluster.mjs PORT...
import assert from "node:assert/strict";
import Redis from "ioredis";

const nodes = process.argv.slice(2).map((port) => ({ host: "127.0.0.1", port: Number(port) }));
const cluster = new Redis.Cluster(nodes);
const keys = Array.from({ length: 200 }, (_, n) => `key:${n}`);
await Promise.all(keys.map((key, n) => cluster.set(key, n)));
assert.deepEqual(await Promise.all(keys.map((key) => cluster.get(key))), keys.map((_, n) => String(n)));
assert.equal(cluster.nodes("master").length, 3);

// Keys of one slot: a pipeline, a transaction and a script.
const results = await cluster.multi().set("{a}1", 1).incr("{a}1").get("{a}1").exec();
assert.deepEqual(results.map(([, value]) => value), ["OK", 2, "2"]);
assert.equal(await cluster.eval("return redis.call('incr', KEYS[1])", 1, "{a}1"), 3);
await assert.rejects(cluster.mget("a", "b"), /CROSSSLOT/);

// Messages reach subscribers on other nodes.
const listener = new Redis(nodes[2].port);
const heard = new Promise((resolve) => listener.on("message", (_, text) => resolve(text)));
await listener.subscribe("news");
await new Redis(nodes[0].port).publish("news", "hello");
assert.equal(await heard, "hello");
process.exit(0);
