"""redis-py with the settings of docs/java.md. partitions/workloads.py describes the requests."""

import os
import sys
import threading

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry


def connect():
    addresses = [(host, int(port)) for host, port in (it.split(":") for it in os.environ["ADDRESSES"].split(","))]
    options = {"password": os.environ["PASSWORD"], "socket_timeout": 6, "retry": Retry(NoBackoff(), 0)}
    if os.environ["TOPOLOGY"] == "sentinel":
        return redis.Sentinel(addresses, sentinel_kwargs=options, **options).master_for("mymaster")
    return redis.Redis(*addresses[0], **options)


def answer(number, _, verb, key, value):
    try:
        result = client.rpush(key, value) if verb == "append" else b" ".join(client.lrange(key, 0, -1)).decode()
        line = f"{number} ok {result}"
    except redis.RedisError as error:
        line = f"{number} error {error!r} {error}"

    with output:
        print(line, flush=True)


client = connect()
output = threading.Lock()
for request in sys.stdin:
    threading.Thread(target=answer, args=request.split()).start()
