"""Runs redisvl, LangGraph and a cursor of redis-py through a resharding and a failover.

The arguments are the ports of three primaries, and of the first one's replica.
"""
import sys
import time
from uuid import uuid4

import numpy as np
from langgraph.checkpoint.base import empty_checkpoint
from langgraph.checkpoint.redis import RedisSaver
from redis import Redis, RedisCluster
from redis.commands.search.aggregation import AggregateRequest
from redisvl.index import SearchIndex
from redisvl.query import FilterQuery, VectorQuery
from redisvl.query.filter import Num, Tag

DOCUMENTS = [{"n": n, "kind": f"k{n % 2}", "v": np.float32([n, 1]).tobytes()} for n in range(100)]
FIELDS = [
    {"name": "n", "type": "numeric"},
    {"name": "kind", "type": "tag"},
    {"name": "v", "type": "vector", "attrs": {"dims": 2, "algorithm": "hnsw", "distance_metric": "l2"}},
]


def check_redisvl():
    index.load(DOCUMENTS[40:50], id_field="n")

    query = FilterQuery((Tag("kind") == "k0") & (Num("n") < 60), ["n"], num_results=100)
    assert sorted(int(row["n"]) for row in index.query(query)) == list(range(0, 60, 2))

    query = VectorQuery([44.2, 1], "v", ["n"], Tag("kind") == "k0", num_results=3)
    assert [int(row["n"]) for row in index.query(query)] == [44, 46, 42]


def check_langgraph():
    config = {"configurable": {"thread_id": uuid4().hex, "checkpoint_ns": ""}}
    for step in range(2):
        saver.put(config, {**empty_checkpoint(), "channel_values": {"n": step}}, {"step": step}, {})

    found = [saver.get_tuple(config), *saver.list(config)]
    assert [item.checkpoint["channel_values"]["n"] for item in found] == [1, 1, 0]


def check_cursor():
    page = cluster.ft("vl").aggregate(AggregateRequest("*").load("@n").cursor(count=30))
    rows = list(page.rows)
    while page.cursor.cid:
        page = cluster.ft("vl").aggregate(page.cursor)
        rows += page.rows

    assert sorted(int(row[1]) for row in rows) == list(range(100))


def check_until(is_done):
    """Repeats all checks until `is_done` holds, and once after that."""
    deadline = time.monotonic() + 60
    was_done = False
    while not was_done:
        assert time.monotonic() < deadline
        was_done = is_done()

        check_redisvl()
        check_langgraph()
        check_cursor()


ports = [int(port) for port in sys.argv[1:]]
_, source, target, replica = (Redis("127.0.0.1", port, protocol=2) for port in ports)
# In RESP3, redisvl 0.30 cannot read FT.INFO through a cluster client.
cluster = RedisCluster("127.0.0.1", ports[0], protocol=2)

index = SearchIndex.from_dict({"index": {"name": "vl", "prefix": "vl"}, "fields": FIELDS}, redis_client=cluster)
index.create()
index.load(DOCUMENTS, id_field="n")
saver = RedisSaver(redis_client=cluster)
saver.setup()

target_id = target.execute_command("CLUSTER", "MYID")
source.execute_command("CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", 6000, 9000, "NODE", target_id)
check_until(lambda: b"6000-9000" in source.execute_command("CLUSTER", "NODES"))

replica.execute_command("CLUSTER", "FAILOVER")
check_until(lambda: replica.info("replication")["role"] == "master")
print("done")
