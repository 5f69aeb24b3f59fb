// A limit, a lock and two queues from JavaScript, shared with a Rust kit that has the prefix "shop:".
//
// Run it in the crate's directory with `npm install redis`, then `node examples/shop.mjs PORT`.
// The contract is in docs/kit/functions.md.
import { randomUUID } from "node:crypto";
import { readFileSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { createClient } from "redis";

const server = await createClient({ url: `redis://127.0.0.1:${process.argv[2]}` }).connect();
await server.sendCommand(["FUNCTION", "LOAD", "REPLACE", readFileSync("ochre.lua", "utf8")]);

const call = (name, kind, object, ...args) =>
  server.sendCommand(["FCALL", `ochre_v1_${name}`, "1", `shop:ochre:${kind}:{${object}}`, ...args.map(String)]);

// In Rust: kit.limiter("api", Quota::per_hour(3)).take("ann")
const [allowed, , retryMs] = await call("limit", "rate", "api:ann", randomUUID(), 1, 3, 3_600_000);
if (!allowed) throw new Error(`too many requests; again in ${retryMs} ms`);

// In Rust: kit.lock("stock:42").acquire(). Work that may outlast the lease must call lock_renew.
const holder = randomUUID();
let grant;
while (!(grant = await call("lock", "lock", "stock:42", holder, 30_000))[0]) await sleep(50);
try {
  const token = grant[1];
  // In Rust: kit.queue("orders").send_with_id("order 1", &token)
  await call("job_send", "queue", "orders", "order 1", JSON.stringify(token));
} finally {
  await call("unlock", "lock", "stock:42", holder);
}

// In Rust: kit.queue("mail").inbox().take(), until the queue is empty.
for (;;) {
  const delivery = randomUUID();
  const [found, id, body, attempt] = await call("job_take", "queue", "mail", delivery, 30_000, 5);
  if (!found) break;
  console.log(`job ${id}, attempt ${attempt}: a mail to ${JSON.parse(body)}`);
  await call("job_end", "queue", "mail", delivery, id);
}
await server.close();
