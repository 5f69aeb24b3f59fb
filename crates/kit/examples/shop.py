"""A limit, a lock and two queues from Python, shared with a Rust kit that has the prefix "shop:".

Run it with `pip install redis`, then `python shop.py PORT`. The contract is in docs/kit/functions.md.
"""
import json
import pathlib
import secrets
import sys
import time

import redis

server = redis.Redis(port=int(sys.argv[1]), decode_responses=True)
server.function_load((pathlib.Path(__file__).parent.parent / "ochre.lua").read_text(), replace=True)


def call(function, kind, name, *args):
    return server.fcall(f"ochre_v1_{function}", 1, f"shop:ochre:{kind}:{{{name}}}", *args)


def new_id():
    return secrets.token_hex(8)


# In Rust: kit.limiter("api", Quota::per_hour(3)).take("ann")
allowed, remaining, retry_ms, _ = call("limit", "rate", "api:ann", new_id(), 1, 3, 3_600_000)
if not allowed:
    sys.exit(f"too many requests; again in {retry_ms} ms")

# In Rust: kit.lock("stock:42").acquire(). Work that may outlast the lease must call lock_renew.
holder = new_id()
while not (reply := call("lock", "lock", "stock:42", holder, 30_000))[0]:
    time.sleep(0.05)
try:
    token = reply[1]
    # In Rust: kit.queue("orders").send_with_id("order 1", &token)
    call("job_send", "queue", "orders", "order 1", json.dumps(token))
finally:
    call("unlock", "lock", "stock:42", holder)

# In Rust: kit.queue("mail").inbox().take(), until the queue is empty.
while (reply := call("job_take", "queue", "mail", delivery := new_id(), 30_000, 5))[0]:
    _, job_id, body, attempt, _ = reply
    print(f"job {job_id}, attempt {attempt}: a mail to {json.loads(body)}")
    call("job_end", "queue", "mail", delivery, job_id)
