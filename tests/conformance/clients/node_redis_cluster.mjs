// A cluster client. Usage: node node_redis_cluster.mjs PORT...
import assert from "node:assert/strict";
import { createCluster } from "redis";

const rootNodes = process.argv.slice(2).map((port) => ({ url: `redis://127.0.0.1:${port}` }));
const cluster = createCluster({ rootNodes });
cluster.on("error", (error) => {
  throw error;
});
await cluster.connect();
const keys = Array.from({ length: 200 }, (_, n) => `key:${n}`);
await Promise.all(keys.map((key, n) => cluster.set(key, String(n))));
assert.deepEqual(await Promise.all(keys.map((key) => cluster.get(key))), keys.map((_, n) => String(n)));
assert.equal(cluster.masters.length, 3);
assert.deepEqual(await cluster.multi().set("{a}1", "1").incr("{a}1").exec(), ["OK", 2]);
await cluster.sSubscribe("{a}news", (text) => {
  assert.equal(text, "hello");
  process.exit(0);
});
await cluster.sPublish("{a}news", "hello");
