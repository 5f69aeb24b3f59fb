"""dramatiq: results, delays, pipelines and dead letters. Usage: dramatiq_jobs.py before|after PORT

The messages are sent before the switch. Workers process them after it.
"""

import sys

import dramatiq
from dramatiq.brokers.redis import RedisBroker
from dramatiq.results import Results
from dramatiq.results.backends import RedisBackend

TIMEOUT_MS = 120_000

phase, port = sys.argv[1], int(sys.argv[2])
broker = RedisBroker(host="127.0.0.1", port=port)
broker.add_middleware(Results(backend=RedisBackend(client=broker.client)))
dramatiq.set_broker(broker)


@dramatiq.actor(store_results=True)
def add(number):
    return broker.client.incrby("sum", number)


@dramatiq.actor(max_retries=1, min_backoff=10, max_backoff=10)
def fail():
    broker.client.incr("attempts")
    raise ValueError("on purpose")


def before():
    for number in range(1, 101):
        add.send(number)
    add.send_with_options(args=(10_000,), delay=200)
    fail.send()
    broker.client.set("unpack", broker._max_unpack_size())


def after():
    # Each process doubles a list in a script until `unpack` refuses it.
    limit = broker._max_unpack_size()
    assert limit == int(broker.client.get("unpack")), limit

    worker = dramatiq.Worker(broker, worker_threads=4, worker_timeout=100)
    worker.start()
    try:
        broker.join("default", timeout=TIMEOUT_MS)
        worker.join()
        assert broker.client.mget("sum", "attempts") == [b"15050", b"2"]
        assert broker.client.zcard("dramatiq:default.XQ") == 1

        pipeline = (add.message(50) | add.message()).run()
        assert pipeline.get_result(block=True, timeout=TIMEOUT_MS) == 30_200
    finally:
        worker.stop()


{"before": before, "after": after}[phase]()
