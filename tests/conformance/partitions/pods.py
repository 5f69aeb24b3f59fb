#!/usr/bin/env python3
"""Runs the pods of the Helm chart with minSyncReplicas 1 through the usual events of Kubernetes.

Needs root, helm and PyYAML. Each pod is a process in a network namespace, with the chart's arguments,
environment, files, preStop hook and readiness probe. It has a host name, and a new address at each start.
Names resolve without a cache. Each server has its own host, and shares it with at most one sentinel.

One client for each shard writes throughout. An event fails if an acknowledged write is lost, or if the
deployment does not become whole by itself. The output is a table of the longest times without writes.

With --older, the pods begin with the programs of an older commit. The events are then an upgrade, pod by pod, and its rollback.
"""

import argparse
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

PACKAGING = Path(__file__).resolve().parents[3] / "packaging"
sys.path.append(str(PACKAGING / "check"))
sys.dont_write_bytecode = True

from run import Client, Refused, eventually
from runtime import PASSWORD, UNSHARE, Container, create_network, pods_of, render, stop_all

MODES = ["sentinel", "cluster"]
EVENTS = ["rolling_update", "drained_host", "lost_host", "two_kills", "all_pods", "lost_volume"]
UPGRADE = ["upgrade", "rollback"]
# A key of each shard, and its slot. The events strike the first shard.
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

    sync_replicas = 1

    def __init__(self, names, args, env, files, spec):
        super().__init__(names, args, env, files)
        self.spec = spec
        self.name = names[0].split(".")[0]

    def start(self):
        super().start()
        note(f"{self.name} starts at {self.address}")
        return self

    def client(self):
        address = self.address
        if not address:
            raise ConnectionError(f"{self.name} has no address")
        return Client(address, 1, self.spec["ports"][0]["containerPort"], PASSWORD)

    def call(self, command):
        return self.client().call(command)

    def is_ready(self):
        return self.probe(self.spec["readinessProbe"]["httpGet"]["path"])

    def await_ready(self):
        wait_until(f"{self.name} is ready", self.is_ready, self.spec["readinessProbe"]["periodSeconds"])

    def delete(self):
        note(f"{self.name} is deleted")
        if "lifecycle" in self.spec:
            # Kubernetes also stops a pod whose hook has failed.
            hook = self.execute(self.spec["lifecycle"]["preStop"]["exec"]["command"])
            note(f"{self.name} has run preStop: {(hook.stdout + hook.stderr).strip()}")
        self.stop()

    def kill(self):
        note(f"{self.name} is killed")
        self.process.kill()
        self.process.wait()
        self.disconnect()

    def vanish(self):
        """Ends the pod without a FIN. Its name still resolves to the dead address."""
        note(f"{self.name} vanishes")
        subprocess.run(["ip", "link", "set", self.network, "nomaster"], check=True)
        self.process.kill()
        self.process.wait()

    def wipe(self):
        shutil.rmtree(self.root / "data")
        create_volume(self.root)


class ValkeyPod(Pod):
    """Runs Valkey in place of Ochre. The hook and the job still use ochre-cli."""

    sync_replicas = 0

    def __init__(self, names, args, env, files, spec):
        # Valkey knows neither the metrics options, which come last, nor min-sync-replicas.
        args = list(itertools.takewhile(lambda word: word != "--metrics-port", args))
        files = {path: text.replace("min-sync-replicas 0", "") for path, text in files.items()}
        super().__init__(names, args, env, files, spec)

    def start(self):
        # Valkey does not copy its initial configuration by itself.
        for path in (self.root / word[1:] for word in self.args if word.startswith("/data/")):
            if not path.exists():
                shutil.copy(self.root / self.env["OCHRE_INITIAL_CONFIG"][1:], path)
                os.chown(path, 999, 999)
        return super().start()

    def is_ready(self):
        if self.process.poll() is not None:
            # Valkey's sentinel exits if a name in its file does not resolve yet.
            self.disconnect()
            self.start()

        info = self.call("INFO")
        if "cluster_enabled:1" in info:
            info += self.call("CLUSTER INFO")
        return not any(it in info for it in ["\nloading:1", "master_link_status:down", "cluster_state:fail"])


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
    """One release of the chart. An event that takes the quorum away returns the time at which it is back."""

    def __init__(self, kind, mode):
        objects = render(PACKAGING / "helm/ochre", f"mode={mode},minSyncReplicas={kind.sync_replicas},cluster.replicasEach=2")
        pods = [kind(*parts) for parts in pods_of(objects)]
        self.servers = [it for it in pods if "db" in it.names]
        self.sentinels = [it for it in pods if "db-sentinel" in it.names]
        self.jobs = [it for it in pods if "db-create" in it.names]
        self.pods = self.servers + self.sentinels

        self.writers = [Writer(self, key) for key in (["b"] if self.sentinels else SLOTS)]
        self.is_over = threading.Event()

    def install(self):
        for pod in self.pods:
            pod.start()
            wait_until(f"{pod.name} answers", lambda: pod.call("INFO server"), 0.1)
        for job in self.jobs:
            assert job.start().process.wait(TIMEOUT) == 0, job.root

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

    def host_of(self, server):
        """Returns the pods on a server's host."""
        return [server, self.sentinels[self.servers.index(server)]] if self.sentinels else [server]

    def has_all_members(self, key):
        primary, *rivals = {self.primary(key, it) for it in self.sentinels or self.servers}
        info = primary.call("INFO replication")
        return not rivals and info.count("state=online") == 2 and info.count("state=up") == 3 * primary.sync_replicas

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

    def replace(self, pods, end):
        """Ends the pods at once, and starts their successors when all have ended. Returns the time of that start."""
        in_parallel(end, pods)
        time.sleep(RESTART_DELAY)

        for pod in pods:
            pod.start()
        return time.monotonic()

    def roll(self, pods):
        for pod in reversed(pods):
            self.replace([pod], Pod.delete)
            pod.await_ready()

    def rolling_update(self):
        """Both StatefulSets roll at the same time, as after a change of the image."""
        in_parallel(self.roll, [self.servers, self.sentinels])

    def upgrade(self):
        """The sentinels go first. Those of bcdb261f list a replica twice if it returns at a new address."""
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

    def drained_host(self):
        """The pods on the primary's host are evicted at the same time."""
        self.replace(self.host_of(self.primary()), Pod.delete)

    def lost_host(self):
        """The primary's host falls silent. Its pods return only after writes have resumed without them."""
        pods = self.host_of(self.primary())
        in_parallel(Pod.vanish, pods)
        self.await_writes()

        self.replace(pods, Pod.disconnect)

    def two_kills(self):
        """The primary and one of its replicas crash."""
        primary = self.primary()
        host = primary.call("ROLE")[2][0][0]
        replica = next(it for it in self.servers if host in (it.names[0], it.address))
        return self.replace([primary, replica], Pod.kill)

    def all_pods(self):
        """All pods are deleted at the same time."""
        return self.replace(self.pods, Pod.delete)

    def lost_volume(self):
        """The primary crashes, and returns with an empty volume."""
        primary = self.primary()
        primary.kill()
        self.replace([primary], Pod.wipe)

    def strike(self, event):
        """Causes an event. Returns the two times for the table, and the failures."""
        note(f"--- {event}")
        start, quorum_back, failures = time.monotonic(), None, []
        try:
            quorum_back = getattr(self, event)()
            self.await_whole()
        except TimeoutError as error:
            failures.append(str(error))

        gaps = [max(it.longest_gap(since) for it in self.writers) for since in (start, quorum_back or start)]

        try:
            if lost := sum(eventually("the data cannot be read", lambda: [it.lost() for it in self.writers], 5)):
                failures.append(f"{lost} acknowledged writes are lost")
        except TimeoutError as error:
            failures.append(str(error))
        return gaps, failures


def create_volume(root):
    (root / "data").mkdir()
    os.chown(root / "data", 999, 999)


def link_programs(directory, programs, valkey):
    links = {"entrypoint": programs / "ochre-server", "cli": programs / "ochre-cli"}
    for name in ("server", "sentinel"):
        links[name] = valkey / f"valkey-{name}" if valkey else programs / "ochre-server"

    directory.mkdir()
    for name, target in links.items():
        (directory / f"ochre-{name}").symlink_to(target)


def create_image(work, programs, valkey, older):
    """Lays out an image like the real one. The programs are not static, so it mounts the machine's libraries."""
    image = work / "image"
    (image / "etc").mkdir(parents=True)
    # The name of a Service resolves to all its pods.
    (image / "etc/host.conf").write_text("multi on\n")
    create_volume(image)

    link_programs(image / "programs", programs, valkey)
    if older:
        link_programs(image / "older", older, None)

    mounts = ["/usr", "/bin", "/lib", "/lib64", programs, older, valkey and valkey.parent]
    Container.mounts += [str(it) for it in mounts if it and os.path.exists(it)]
    Container.work, Container.image = work, image
    Container.settings = {
        "Entrypoint": ["ochre-entrypoint"],
        "Env": ["PATH=/older" if older else "PATH=/programs", "OCHRE_PROTECTED_MODE=no"],
        "User": "999:999",
        "WorkingDir": "/data",
    }


def run_mode(kind, mode, events):
    """Prints a row for each event, and returns whether all have passed."""
    deployment, has_passed = None, True
    for event in events:
        if not deployment:
            deployment = Deployment(kind, mode)
            deployment.install()

        gaps, failures = deployment.strike(event)
        cells = [mode, event.replace("_", " "), *(f"{it:.1f} s" for it in gaps), "; ".join(failures) or "whole, no loss"]
        print(f"| {' | '.join(cells)} |", flush=True)

        # The event after a failure gets a new deployment.
        if failures:
            deployment.uninstall()
            deployment, has_passed = None, False

    if deployment:
        deployment.uninstall()
    return has_passed


def parse_arguments():
    """Returns the options, and the events of each mode."""
    directory = lambda text: Path(text).resolve()
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("programs", metavar="BIN_DIRECTORY", type=directory, help="has ochre-server and ochre-cli")
    parser.add_argument("runs", metavar="MODE[:EVENT]", nargs="*", default=MODES, help=f"of {MODES} and {EVENTS}")
    parser.add_argument("--valkey", metavar="DIRECTORY", type=directory, help="run the Valkey there, and only report failures")
    parser.add_argument("--older", metavar="DIRECTORY", type=directory, help="upgrade from the programs there, and roll back")
    parser.add_argument("--sync-replicas", type=int, choices=[0, 1], default=1, help="the chart's minSyncReplicas")
    parser.add_argument("--keep-logs", action="store_true", help="keep the logs also without a failure")
    options = parser.parse_intermixed_args()

    plan = {}
    for name in options.runs:
        mode, _, event = name.partition(":")
        if mode not in MODES or event not in ["", *EVENTS]:
            parser.error(f"unknown mode or event: {name}")
        plan.setdefault(mode, []).extend([event] if event else UPGRADE if options.older else EVENTS)
    return options, plan


def run_all(work, options, plan):
    create_network()
    create_image(work, options.programs, options.valkey, options.older)
    Pod.sync_replicas = options.sync_replicas

    print("| mode | event | longest time without writes | of that, with a quorum | outcome |\n|---|---|---|---|---|", flush=True)
    results = [run_mode(ValkeyPod if options.valkey else Pod, mode, events) for mode, events in plan.items()]
    return 0 if all(results) or options.valkey else 1


def main():
    options, plan = parse_arguments()
    if work := os.environ.get("OCHRE_PODS_ROOT"):
        return run_all(Path(work), options, plan)

    work = tempfile.mkdtemp(prefix="ochre-pods-")
    code = subprocess.run([*UNSHARE, sys.executable, *sys.argv], env=os.environ | {"OCHRE_PODS_ROOT": work}).returncode
    if code or options.keep_logs:
        print(f"The logs are in {work}.", file=sys.stderr)
    else:
        shutil.rmtree(work)
    return code


if __name__ == "__main__":
    sys.exit(main())
