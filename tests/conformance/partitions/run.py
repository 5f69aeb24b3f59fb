#!/usr/bin/env python3
"""Failovers of real servers in network namespaces, with and without min-sync-replicas: R5.11.

Usage, as root: run.py SERVER [SENTINEL [RUN...]]. SENTINEL is another program for the sentinels, such
as valkey-server. A RUN is a topology and a value of the directive, such as cluster:1.

Clients append unique numbers to lists and read them, also by transactions and scripts. They reach
every server at all times. Porcupine (check.go) must accept the history with the mode on, and must
reject it with the mode off. With the mode on, a rolling restart must also refuse no command.
"""

import itertools
import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

PORT = 6379
PASSWORD = "secret"
# All lists are in this slot, which the first shard owns at the beginning.
SLOT = 3300
KEYS = ["{b}1", "{b}2", "{b}3"]


class Refused(Exception):
    """An error reply. The command has not run."""


class Client:
    def __init__(self, host, timeout=3, port=PORT, password=PASSWORD):
        self.socket = socket.create_connection((host, port), timeout)
        self.file = self.socket.makefile("rb")
        self.call(f"AUTH {password}")

    def reply(self):
        line = self.file.readline().decode()
        if not line.endswith("\n"):
            raise ConnectionError("closed")
        kind, text = line[0], line[1:-2]
        if kind == "-":
            return Refused(text)
        if kind == "*":
            return [self.reply() for _ in range(int(text))]
        if kind == "$" and text != "-1":
            data = self.file.read(int(text) + 2)
            if not data.endswith(b"\r\n"):
                raise ConnectionError("closed")
            return data[:-2].decode()
        return text

    def call(self, *commands):
        """Sends commands, and returns the last reply."""
        self.socket.sendall("".join(command + "\r\n" for command in commands).encode())
        last = [self.reply() for _ in commands][-1]
        if isinstance(last, Refused):
            raise last
        return last


def shell(command):
    subprocess.run(command, shell=True, check=True)


def eventually(what, attempt, seconds=120, pause=0.1):
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        try:
            if result := attempt():
                return result
        except (OSError, Refused):
            pass
        time.sleep(pause)
    raise TimeoutError(what)


class Host:
    """A network namespace with an address."""

    numbers = itertools.count(2)

    def __init__(self):
        number = next(Host.numbers)
        self.name = f"node{number}"
        self.host = f"10.77.0.{number}"
        shell(f"ip netns add {self.name}")
        shell(f"ip link add {self.name} up master br0 type veth peer eth0 netns {self.name}")
        for step in [f"address add {self.host}/24 dev eth0", "link set eth0 up", "link set lo up"]:
            shell(f"ip -n {self.name} {step}")

    def spawn(self, words, directory):
        """Starts a process here. Its output goes to the file `log` in its directory."""
        words = ["nsenter", f"--net=/run/netns/{self.name}", *words]
        with open(directory / "log", "a") as log:
            return subprocess.Popen(words, cwd=directory, stdout=log, stderr=log)

    def cut_from(self, others):
        """Drops all packets between this host and the others, by an address that nobody has."""
        for other in set(others) - {self}:
            for one, two in [(self, other), (other, self)]:
                shell(f"ip -n {one.name} neighbour replace {two.host} lladdr 02:00:00:00:00:01 dev eth0")

    def heal(self):
        shell(f"ip -n {self.name} neighbour flush all nud permanent")


class Node(Host):
    """A process with a host and a directory."""

    def __init__(self, root, command, lines):
        super().__init__()
        self.command = command
        self.dir = root / self.name
        self.dir.mkdir()
        (self.dir / "ochre.conf").write_text(f"port {PORT}\nbind {self.host}\nrequirepass {PASSWORD}\n{lines}\n")
        self.start()

    def start(self):
        self.process = self.spawn([self.command[0], "./ochre.conf", *self.command[1:]], self.dir)
        eventually("it starts", lambda: self.call("PING"))

    def kill(self):
        self.process.kill()
        self.process.wait()

    def wipe(self):
        shutil.rmtree(self.dir / "appendonlydir")
        (self.dir / "dump.rdb").unlink(missing_ok=True)

    def call(self, *commands):
        return Client(self.host).call(*commands)

    def info(self):
        return self.call("INFO replication")


class Run:
    """One topology, with its clients and their history."""

    def __init__(self, root, replicas):
        self.root = root
        self.replicas = replicas
        self.nodes = []
        # The nodes of each shard. The first shard has the lists.
        self.shards = []
        self.calls = []
        self.values = itertools.count(1)
        self.is_over = False
        self.has_peer_sentinels = False

    def add_server(self, program, lines):
        common = f"masterauth {PASSWORD}\nappendonly yes\nrepl-diskless-sync-delay 0\nrepl-backlog-size 16kb\n"
        self.nodes.append(Node(self.root, [program], f"{common}min-sync-replicas {self.replicas}\n{lines}"))
        return self.nodes[-1]

    def form_sentinels(self, program, sentinel):
        self.has_peer_sentinels = sentinel != program
        first = self.add_server(program, "")
        self.shards = [[first] + [self.add_server(program, f"replicaof {first.host} {PORT}") for _ in range(2)]]
        self.settle()
        lines = [f"monitor m {first.host} {PORT} 2", f"auth-pass m {PASSWORD}"]
        lines += ["down-after-milliseconds m 2000", "failover-timeout m 4000"]
        for _ in range(3):
            self.nodes.append(Node(self.root, [sentinel, "--sentinel"], "\n".join(f"sentinel {it}" for it in lines)))
        for node in self.nodes[3:]:
            eventually("the sentinels meet", lambda: len(node.call("SENTINEL SENTINELS m")) == 2)

    def form_cluster(self, program):
        lines = "cluster-enabled yes\ncluster-node-timeout 2000\ncluster-allow-replica-migration no"
        lines += "\nshutdown-on-sigterm failover"
        if not self.replicas:
            # Without a group, a replica would not replace a primary that it has never reached.
            lines += "\ncluster-replica-validity-factor 0"
        for slots in ["0 5460", "5461 10922", "10923 16383"]:
            shard = [self.add_server(program, lines) for _ in range(3)]
            self.shards.append(shard)
            shard[0].call(f"CLUSTER ADDSLOTSRANGE {slots}")
            for node in shard:
                node.call(f"CLUSTER MEET {self.nodes[0].host} {PORT}")
            for node in shard[1:]:
                eventually("it follows", lambda: node.call("CLUSTER REPLICATE " + shard[0].call("CLUSTER MYID")))

    def settle(self):
        """Heals the network, and waits until each shard is whole. Its primary then comes first."""
        for node in self.nodes:
            node.heal()

        def is_whole(shard):
            shard.sort(key=lambda node: "role:slave" in node.info())
            # A replaced primary still lists its replicas, until it hears of its successor.
            if "role:slave" not in shard[1].info():
                return False
            info = shard[0].info()
            return info.count("state=online") == 2 and info.count("state=up") == 3 * self.replicas

        eventually("all shards are whole", lambda: all(is_whole(shard) for shard in self.shards))

        # A replica that has yet to hear of the other shards would answer CLUSTERDOWN after its promotion.
        if len(self.shards) > 1:
            servers = [node for shard in self.shards for node in shard]
            eventually("all slots are known", lambda: all("cluster_state:ok" in it.call("CLUSTER INFO") for it in servers))

    def operate(self, client, key, value):
        """Makes one call, and records it unless it is refused."""
        call = {"Key": key, "Value": value, "Start": time.monotonic_ns(), "Known": False}
        try:
            if value:
                push = f"RPUSH {key} {value}"
                script = f"EVAL \"return redis.call('RPUSH', KEYS[1], ARGV[1])\" 1 {key} {value}"
                reply = client.call(*random.choice([[push], [script], ["MULTI", push, "EXEC"]]))
                call["List"] = {"Length": int(reply[0] if isinstance(reply, list) else reply)}
            else:
                # Only a primary takes SORT, although it changes nothing.
                call["elements"] = [int(text) for text in client.call(f"SORT {key} BY {{b}}nosort")]
            self.calls.append(call | {"Known": True, "End": time.monotonic_ns()})
            return call
        except OSError:
            if value:
                self.calls.append(call)
            raise

    def work(self, node, writes):
        """Uses one server for the whole run, whatever its role."""
        client = None
        while not self.is_over:
            try:
                client = client or Client(node.host)
                self.operate(client, random.choice(KEYS), next(self.values) if writes else 0)
                time.sleep(0.02 if writes else 0.1)
            except (OSError, Refused):
                client = None
                time.sleep(0.2)

    def await_writes(self, nodes):
        """Waits until one of the nodes confirms writes, and returns it."""
        turns = itertools.cycle(nodes)

        def confirms():
            node = next(turns)
            return all(self.operate(Client(node.host), key, next(self.values)) for key in KEYS) and node

        return eventually("a write is confirmed", confirms)

    def partition_of_the_primary(self, primary, *replicas):
        primary.cut_from(self.nodes)
        self.await_writes(replicas)

    def only_a_lagging_replica_is_in_reach(self, primary, current, lagging):
        lagging.cut_from([primary])
        self.await_writes([primary])
        current.cut_from(set(self.nodes) - {primary, lagging})
        primary.kill()
        self.await_writes([lagging])
        primary.start()

    def empty_restart(self, primary, *_):
        primary.kill()
        primary.wipe()
        primary.start()

    def empty_restart_out_of_reach(self, primary, *replicas):
        primary.cut_from(replicas)
        self.empty_restart(primary)
        self.await_writes(replicas)

    def two_failovers_in_a_row(self, primary, *replicas):
        shell(f"kill -STOP {primary.process.pid}")
        second = self.await_writes(replicas)
        second.cut_from(self.nodes)
        shell(f"kill -CONT {primary.process.pid}")
        self.await_writes(set(self.shards[0]) - {second})

    def forced_failover(self, _, *replicas):
        if len(self.shards) == 1:
            eventually("it begins", lambda: self.nodes[3].call("SENTINEL FAILOVER m"))
        else:
            replicas[0].call("CLUSTER FAILOVER TAKEOVER")
        self.await_writes(replicas)

    def rolling_restart(self, *nodes):
        refusals = []
        is_done = threading.Event()
        writer = threading.Thread(target=self.follow_primary, args=(is_done, refusals), daemon=True)
        writer.start()
        for node in nodes:
            if len(self.shards) == 1:
                self.hand_over(node)
            node.process.terminate()
            node.process.wait()
            node.start()
            self.settle()
        is_done.set()
        writer.join()
        assert not refusals, refusals

    def hand_over(self, node):
        words = [Path(node.command[0]).with_name("ochre-cli"), "-h", node.host, "-a", PASSWORD, "--no-auth-warning"]
        words += ["--hand-over", f"{self.nodes[3].host}:{PORT}"]
        subprocess.run(words, stdout=subprocess.DEVNULL, check=True)

    def primary_host(self):
        """Asks a sentinel, or a node of another shard, for the primary of the lists."""
        if len(self.shards) == 1:
            return self.nodes[3].call("SENTINEL GET-MASTER-ADDR-BY-NAME m")[0]
        return self.nodes[3].call("CLUSTER SLOTS")[0][2][0]

    def follow_primary(self, is_done, refusals):
        """Writes as a client library does, and collects the errors that an application would see."""
        while not is_done.wait(0.02):
            try:
                client = Client(self.primary_host())
                if client.call("ROLE")[0] != "master":
                    continue
                while not is_done.wait(0.005):
                    self.operate(client, KEYS[0], next(self.values))
            except OSError:
                continue
            except Refused as error:
                if not str(error).startswith("MOVED"):
                    refusals.append(error)

    def slot_move_during_a_failover(self, source, *replicas):
        target = self.shards[1][0]
        source.call(f"CLUSTER MIGRATESLOTS SLOTSRANGE {SLOT} {SLOT} NODE " + target.call("CLUSTER MYID"))
        client = Client(source.host)
        while not {"failover-granted", "success", "failed"} & set(client.call("CLUSTER GETSLOTMIGRATIONS")[0]):
            pass
        source.kill()
        target.cut_from(self.nodes[3:6])
        eventually("a replica takes over", lambda: any("role:master" in node.info() for node in replicas))
        source.start()

    def strike(self):
        """Causes each fault under load. Prints the number of confirmed writes that each has lost."""
        servers = [node for shard in self.shards[:2] for node in shard]
        for node, writes in itertools.product(servers, [True, True, False]):
            threading.Thread(target=self.work, args=(node, writes), daemon=True).start()
        faults = [self.rolling_restart] if self.replicas else []
        # The sentinels of a peer do not read `sync_state`.
        faults += [self.empty_restart_out_of_reach] if self.replicas and not self.has_peer_sentinels else []
        faults += [self.partition_of_the_primary, self.only_a_lagging_replica_is_in_reach, self.empty_restart]
        faults += [self.two_failovers_in_a_row, self.forced_failover]
        faults += [self.slot_move_during_a_failover] if len(self.shards) > 1 else []
        self.await_writes(servers)
        lost = set()
        for fault in faults:
            self.settle()
            fault(*self.shards[0])
            self.settle()
            confirmed = {call["Value"] for call in list(self.calls) if call["Known"]} - {0}
            missing = confirmed - eventually("the lists are read", lambda: self.read_all(servers))
            print(f"  {fault.__name__}: {len(missing - lost)} lost, {len(confirmed)} confirmed so far", flush=True)
            lost |= missing
        self.is_over = True
        for thread in set(threading.enumerate()) - {threading.current_thread()}:
            thread.join()
        eventually("the lists are read", lambda: self.read_all(servers))

    def read_all(self, servers):
        client = Client(self.await_writes(servers).host)
        return {value for key in KEYS for value in self.operate(client, key, 0)["elements"]}


def porcupine(root, history):
    """Returns Ok, Illegal or Unknown."""
    # Each unknown outcome doubles the search. The reads tell the only place that such an append
    # can have. One that no read has seen can only come after the last reads, and is left out.
    places = {}
    for call in history:
        places.update(zip(call.get("elements", []), itertools.count(1)))
    calls = [call for call in history if call["Known"] or call["Value"] in places]
    for call in calls:
        if not call["Known"]:
            call["List"] = {"Length": places[call["Value"]]}
        if (elements := call.pop("elements", None)) is not None:
            digest = 0
            for value in elements:
                digest = (digest * 1000003 + value) % (2**31 - 1)
            call["List"] = {"Length": len(elements), "Hash": digest}
    return subprocess.check_output([root / "check"], input=json.dumps(calls), text=True).strip()


def run_all(root, program, sentinel=None, *names):
    for name in names or ["sentinel:1", "cluster:1", "sentinel:0", "cluster:0"]:
        print(name, flush=True)
        run = Run(root, int(name[-1]))
        try:
            if name.startswith("cluster"):
                run.form_cluster(program)
            else:
                run.form_sentinels(program, sentinel or program)
            run.strike()
        finally:
            run.is_over = True
            for node in run.nodes:
                node.kill()
        verdict = porcupine(root, run.calls)
        print(f"  Porcupine, on {len(run.calls)} calls: {verdict}", flush=True)
        assert verdict == ("Ok" if run.replicas else "Illegal")


def isolate(function):
    """Calls a function with a directory and the arguments, in a network and with mounts of its own."""
    if root := os.environ.get("OCHRE_PARTITIONS_ROOT"):
        shell("mount -t tmpfs none /run")
        # Without a hardware address of its own, the bridge would change it when a host is added.
        shell("ip link add br0 up address 02:00:00:00:00:02 type bridge && ip address add 10.77.0.1/24 dev br0")
        return function(Path(root), *sys.argv[1:])
    root = tempfile.mkdtemp(prefix="ochre-partitions-")
    subprocess.run(["go", "build", "-buildvcs=false", "-o", f"{root}/check"], cwd=Path(__file__).parent, check=True)
    # The bridge, the namespaces and the servers all end with this process.
    inner = ["unshare", "--net", "--mount-proc", "--pid", "--kill-child", sys.executable, *sys.argv]
    if subprocess.run(inner, env=os.environ | {"OCHRE_PARTITIONS_ROOT": root}).returncode != 0:
        sys.exit(f"The logs are in {root}.")
    shutil.rmtree(root)


if __name__ == "__main__":
    isolate(run_all)
