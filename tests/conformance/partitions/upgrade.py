#!/usr/bin/env python3
"""Upgrades Sentinel and a cluster from the programs of the last release, node by node, and rolls back.

Usage, as root: upgrade.py OLDER_PROGRAMS NEWER_PROGRAMS MIN_SYNC_REPLICAS. Each node is a process in a network
namespace, with a host name and a new address at each start.

One client for each shard writes throughout. A step fails if an acknowledged write is lost, or if the deployment
does not become whole by itself.
"""

import itertools
import os
import random
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

sys.path.append(str(Path(__file__).resolve().parents[3] / "packaging/check"))
sys.dont_write_bytecode = True

from run import Client, Refused, eventually
from runtime import PASSWORD, UNSHARE, Container, create_network, stop_all

# A key of each shard, and its slot.
SLOTS = {"b": 3300, "c": 7365, "a": 15495}
# Seconds between the end of a pod and the start of its successor.
RESTART_DELAY = 1
# Seconds after which a deployment counts as stuck.
TIMEOUT = 75


def wait_until(what, attempt, pause=0.5):
    return eventually(f"waited in vain until {what}", attempt, TIMEOUT, pause)


def in_parallel(action, items):
    with ThreadPoolExecutor(len(items)) as pool:
        list(pool.map(action, items))


def note(text):
    """Appends to the timeline beside the pods' logs."""
    with open(Container.work / "events.log", "a") as log:
        print(time.strftime("%T", time.gmtime()), text, file=log)


class Pod(Container):
    """A container that starts and stops as under a kubelet."""

    def __init__(self, name, service, lines):
        lines = [f"requirepass {PASSWORD}", "metrics-port 9121", "metrics-bind *", *lines]
        program = "ochre-sentinel" if service == "sentinels" else "ochre-server"
        env = {"OCHRECLI_AUTH": PASSWORD, "OCHRE_INITIAL_CONFIG": "/initial.conf"}
        super().__init__([name, service], [program, "/data/node.conf"], env, {"/initial.conf": "\n".join(lines)})
        self.name, self.service = name, service

    def start(self):
        super().start()
        note(f"{self.name} starts at {self.address}")
        return self

    def client(self):
        address = self.address
        if not address:
            raise ConnectionError(f"{self.name} has no address")
        return Client(address, 1, 26379 if self.service == "sentinels" else 6379, PASSWORD)

    def call(self, command):
        return self.client().call(command)

    def await_ready(self):
        wait_until(f"{self.name} is ready", lambda: self.probe("/readyz"), 2)

    def delete(self):
        note(f"{self.name} is deleted")
        if self.service == "watched":
            hook = self.execute(["ochre-cli", "-t", "2", "--hand-over", "sentinels:26379"])
            note(f"{self.name} has handed over: {(hook.stdout + hook.stderr).strip()}")
        self.stop()


def sentinel(name):
    lines = ["resolve-hostnames yes", "announce-hostnames yes", f"announce-ip {name}", "monitor mymaster server-0 6379 2"]
    lines += [f"auth-pass mymaster {PASSWORD}", "down-after-milliseconds mymaster 5000", "failover-timeout mymaster 30000"]
    return Pod(name, "sentinels", [f"sentinel {line}" for line in lines])


def server(name, mode, sync_replicas):
    lines = [f"masterauth {PASSWORD}", f"min-sync-replicas {sync_replicas}", "appendonly yes"]
    lines += ["appendfsync always"] * sync_replicas
    if mode == "sentinel":
        return Pod(name, "watched", [*lines, f"replica-announce-ip {name}", "" if name == "server-0" else "replicaof server-0 6379"])

    lines += ["cluster-enabled yes", "cluster-preferred-endpoint-type hostname", f"cluster-announce-hostname {name}"]
    return Pod(name, "nodes", [*lines, "shutdown-on-sigterm failover"])


class Writer(threading.Thread):
    """Appends 20 numbers a second to a list. Asks for the primary again after an error or a second of silence."""

    def __init__(self, deployment, key):
        super().__init__(daemon=True)
        self.deployment, self.key = deployment, key
        # The time and the number of each acknowledged write.
        self.acknowledged = []

    def run(self):
        client, numbers = None, itertools.count()
        while not self.deployment.is_over.wait(0.05 if client else 0.1):
            try:
                client = client or self.deployment.primary(self.key).client()
                number = next(numbers)
                client.call(f"RPUSH {self.key} {number}")
                self.acknowledged.append((time.monotonic(), number))
            except (OSError, Refused):
                client = None

    def times_after(self, start):
        return [when for when, _ in self.acknowledged if when > start]

    def longest_gap(self, start):
        times = [start, *self.times_after(start), time.monotonic()]
        return max(later - earlier for earlier, later in zip(times, times[1:]))

    def lost(self):
        expected = {str(number) for _, number in self.acknowledged}
        return len(expected - set(self.deployment.primary(self.key).call(f"LRANGE {self.key} 0 -1")))


class Deployment:
    def __init__(self, mode, sync_replicas):
        self.sync_replicas = sync_replicas
        self.servers = [server(f"server-{it}", mode, sync_replicas) for it in range(3 if mode == "sentinel" else 9)]
        self.sentinels = [sentinel(f"sentinel-{it}") for it in range(3 if mode == "sentinel" else 0)]
        self.pods = self.servers + self.sentinels

        self.writers = [Writer(self, key) for key in (["b"] if self.sentinels else SLOTS)]
        self.is_over = threading.Event()

    def install(self):
        for pod in self.pods:
            pod.start()
            wait_until(f"{pod.name} answers", lambda: pod.call("INFO server"), 0.1)
        if not self.sentinels:
            nodes = [f"{it.name}:6379" for it in self.servers]
            self.servers[0].execute(["ochre-cli", "--cluster", "create", *nodes, "--cluster-replicas", "2", "--cluster-yes"]).check_returncode()

        for writer in self.writers:
            writer.start()
        self.await_whole()

    def uninstall(self):
        self.is_over.set()
        stop_all()

    def primary(self, key="b", informant=None):
        """Asks a running sentinel or cluster node for the primary of a key."""
        informants = self.sentinels or self.servers
        informant = informant or random.choice([it for it in informants if it.process.returncode is None] or informants)
        if self.sentinels:
            hosts = informant.call("SENTINEL GET-MASTER-ADDR-BY-NAME mymaster")[:1]
        else:
            hosts = [it[2][0] for it in informant.call("CLUSTER SLOTS") if int(it[0]) <= SLOTS[key] <= int(it[1])]

        for pod in self.servers:
            if pod.names[0] in hosts or pod.address in hosts:
                return pod
        raise ConnectionError(f"{informant.name} knows no primary")

    def has_all_members(self, key):
        primary, *rivals = {self.primary(key, it) for it in self.sentinels or self.servers}
        info = primary.call("INFO replication")
        return not rivals and info.count("state=online") == 2 and info.count("state=up") == 3 * self.sync_replicas

    def sees_all(self, sentinel):
        lists = ["MASTERS", "REPLICAS mymaster", "SENTINELS mymaster"]
        peers = [dict(zip(it[::2], it[1::2])) for name in lists for it in sentinel.call(f"SENTINEL {name}")]
        healthy = [it for it in peers if it["runid"] and not {"s_down", "disconnected"} & set(it["flags"].split(","))]
        return len({it["runid"] for it in healthy}) >= len(self.pods) - 1

    def is_whole(self):
        return all(map(self.sees_all, self.sentinels)) and all(self.has_all_members(it.key) for it in self.writers)

    def await_writes(self):
        # A reply from before the event may still be on its way to a writer.
        start = time.monotonic() + 0.2
        wait_until("writes resume", lambda: all(it.times_after(start) for it in self.writers))

    def await_whole(self):
        in_parallel(Pod.await_ready, self.pods)
        wait_until("all members are up, and known to all", self.is_whole)
        self.await_writes()

    def roll(self, pods):
        for pod in reversed(pods):
            pod.delete()
            time.sleep(RESTART_DELAY)
            pod.start().await_ready()

    def upgrade(self):
        """In the order of docs/upgrades.md."""
        self.roll_to("/programs", self.sentinels)
        self.roll_to("/programs", self.servers)

    def rollback(self):
        self.roll_to("/older", self.servers)
        self.roll_to("/older", self.sentinels)

    def roll_to(self, directory, pods):
        for pod in pods:
            pod.env["PATH"] = directory
        self.roll(pods)
        self.await_whole()

        for pod in pods:
            assert os.path.samefile(f"/proc/{pod.process.pid}/exe", f"{pod.root}{directory}/ochre-server"), pod.name

    def take(self, step):
        """Returns the longest time without writes."""
        note(f"--- {step.__name__}")
        start = time.monotonic()
        step()
        self.await_whole()

        lost = sum(eventually("the data cannot be read", lambda: [it.lost() for it in self.writers], 5))
        assert not lost, f"{lost} acknowledged writes are lost"
        return max(it.longest_gap(start) for it in self.writers)


def link_programs(directory, programs):
    directory.mkdir()
    for name in ("entrypoint", "server", "sentinel", "cli"):
        (directory / f"ochre-{name}").symlink_to(programs / ("ochre-cli" if name == "cli" else "ochre-server"))


def create_image(work, older, newer):
    """Lays out an image like the real one. The programs are not static, so it mounts the machine's libraries."""
    image = work / "image"
    (image / "etc").mkdir(parents=True)
    # The name of a service resolves to all its nodes.
    (image / "etc/host.conf").write_text("multi on\n")
    (image / "data").mkdir()
    os.chown(image / "data", 999, 999)

    link_programs(image / "older", older)
    link_programs(image / "programs", newer)

    Container.mounts += [str(it) for it in ["/usr", "/bin", "/lib", "/lib64", older, newer] if os.path.exists(it)]
    Container.work, Container.image = work, image
    Container.settings = {
        "Entrypoint": ["ochre-entrypoint"],
        "Env": ["PATH=/older", "OCHRE_PROTECTED_MODE=no"],
        "User": "999:999",
        "WorkingDir": "/data",
    }


def run_all(work, older, newer, sync_replicas):
    create_network()
    create_image(work, Path(older).resolve(), Path(newer).resolve())

    for mode in ("sentinel", "cluster"):
        deployment = Deployment(mode, int(sync_replicas))
        deployment.install()
        for step in (deployment.upgrade, deployment.rollback):
            print(f"{mode}, {step.__name__}: no write is lost, and none came for {deployment.take(step):.1f} s", flush=True)
        deployment.uninstall()


def main():
    if work := os.environ.get("OCHRE_PODS_ROOT"):
        return run_all(Path(work), *sys.argv[1:])

    work = tempfile.mkdtemp(prefix="ochre-pods-")
    code = subprocess.run([*UNSHARE, sys.executable, *sys.argv], env=os.environ | {"OCHRE_PODS_ROOT": work}).returncode
    if code:
        print(f"The logs are in {work}.", file=sys.stderr)
    else:
        shutil.rmtree(work)
    return code


if __name__ == "__main__":
    sys.exit(main())
