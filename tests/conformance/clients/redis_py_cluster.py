"""A cluster client that writes while slots change their node. Usage: redis_py_cluster.py PORT..."""

import sys
import threading

from redis.cluster import ClusterNode, RedisCluster

nodes = [ClusterNode("127.0.0.1", int(port)) for port in sys.argv[1:]]
cluster = RedisCluster(startup_nodes=nodes, decode_responses=True)
assert len(cluster.get_primaries()) == 3

for n in range(300):
    assert cluster.set(f"key:{n}", n)
assert cluster.mget_nonatomic([f"key:{n}" for n in range(300)]) == [str(n) for n in range(300)]
with cluster.pipeline() as pipe:
    for n in range(300):
        pipe.incr(f"key:{n}")
    assert pipe.execute() == [n + 1 for n in range(300)]
assert cluster.eval("return redis.call('get', KEYS[1])", 1, "key:7") == "8"
assert sum(1 for _ in cluster.scan_iter("key:*")) == 300

# All slots of one node go to another one while this client writes.
source, target = cluster.get_primaries()[:2]
slots = [slot for slot, owners in cluster.nodes_manager.slots_cache.items() if owners[0] == source]
ids = {name: about["node_id"] for name, about in cluster.cluster_nodes().items()}
moved = threading.Event()


def move():
    command = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE", min(slots), max(slots) - 1, "NODE", ids[target.name]]
    admin = source.redis_connection
    assert admin.execute_command(*command) in (True, "OK", b"OK")
    while True:
        state = str(admin.execute_command("CLUSTER", "GETSLOTMIGRATIONS"))
        assert "failed" not in state, state
        if "success" in state:
            moved.set()
            return


thread = threading.Thread(target=move)
thread.start()
rounds = 0
while not moved.is_set() or rounds < 3:
    rounds += 1
    for n in range(300):
        assert cluster.incr(f"key:{n}") == n + 1 + rounds
thread.join()
cluster.close()
