#!/usr/bin/env python3
"""Real applications on three servers with group-peers, through six faults, in network namespaces: R5.12.

Usage, as root: applications.py SERVER TOPOLOGY [FAULT...]. `cargo xtask ci group-applications` runs it, and
sets the variables that workloads.py needs. TOPOLOGY is one of these:

- balancer: the applications know one name, which is HAProxy over the primary-port of all nodes;
- sentinel: they are configured for Sentinel, and know the sentinel-port of all nodes.

All applications run at once. Each must work again while a fault still lasts, and must have kept its promise
at the end. The output is a table of their longest pauses, which are no part of the verdict.

The fault `lost_data` is the control. It runs only if it is named, and each check must then fail.
"""

import signal
import socket
import struct
import sys
import threading
import time

sys.dont_write_bytecode = True

import workloads
from run import PASSWORD, Client, Host, eventually, isolate, shell

FAULTS = ["killed_leader", "killed_relay", "paused_leader", "partition", "rolling_restart", "new_addresses"]
NODES = ["a.ochre.test", "b.ochre.test", "c.ochre.test"]
BALANCER = "balancer.ochre.test"
# The address of the bridge, where the applications and the name server are.
BRIDGE = "10.77.0.1"
PORT = 6380
SENTINEL_PORT = 26379

SERVER_FILE = f"""
group-peers {" ".join(f"{name}:{PORT}" for name in NODES)}
bind *
port {PORT}
requirepass {PASSWORD}
"""

TOPOLOGIES = {
    "balancer": "primary-port 6379\nmetrics-port 9121\nmetrics-bind 0.0.0.0\n",
    "sentinel": f"sentinel-port {SENTINEL_PORT}\nsentinel-port-password {PASSWORD}\n",
}

# HAProxy keeps a client's connection alive, so only it can tell the client that a node is dead.
BALANCER_FILE = f"""
global
    maxconn 1000
resolvers names
    nameserver bridge {BRIDGE}:53
listen ochre
    bind :6379
    mode tcp
    timeout connect 1s
    option redispatch
    option httpchk GET /readyz
    default-server check port 9121 inter 1s on-marked-down shutdown-sessions resolvers names
""" + "".join(f"    server {name[0]} {name}:6379\n" for name in NODES)

# A node that moves quickly fails no check, so TCP must give its old connections up. The setting belongs to the
# balancer's namespace. HAProxy 2.6 has ignored its own option tcp-ut here.
BALANCER_COMMAND = ["sh", "-c", 'echo 5 > /proc/sys/net/ipv4/tcp_retries2 && exec haproxy -db -f "$0"']


def note(text):
    print(time.strftime("%T", time.gmtime()), text, flush=True)


class Names:
    """A name server. Some clients read /etc/hosts only once, so that file could not move a name."""

    def __init__(self, root):
        self.addresses = {}
        self.socket = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self.socket.bind((BRIDGE, 53))
        threading.Thread(target=self.serve, daemon=True).start()

        # Only the processes of this test see the mount.
        (root / "resolv.conf").write_text(f"nameserver {BRIDGE}\n")
        shell(f"mount --bind {root}/resolv.conf /etc/resolv.conf")

    def serve(self):
        while True:
            query, sender = self.socket.recvfrom(512)
            self.socket.sendto(self.answer(query), sender)

    def answer(self, query):
        """Knows only records of type A, which live for a second."""
        labels = []
        at = 12
        while length := query[at]:
            labels.append(query[at + 1 : at + 1 + length].decode())
            at += 1 + length

        address = self.addresses.get(".".join(labels).lower())
        record = b""
        if address and query[at + 1 : at + 3] == b"\0\1":
            record = struct.pack(">HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(address)
        flags = 0x8580 if address else 0x8583
        return query[:2] + struct.pack(">5H", flags, 1, bool(record), 0, 0) + query[12 : at + 5] + record


class Service:
    """A process that keeps its name and its directory when it moves to another host."""

    def __init__(self, root, names, name, command, configuration):
        self.names = names
        self.name = name
        self.command = [*command, "./configuration"]
        self.dir = root / name
        self.dir.mkdir()
        (self.dir / "configuration").write_text(configuration)
        self.move()

    def move(self):
        self.host = Host()
        self.names.addresses[self.name] = self.host.host

    def start(self):
        note(f"{self.name} starts at {self.host.host}")
        self.process = self.host.spawn(self.command, self.dir)

    def signal(self, number):
        note(f"{self.name} gets {number.name}")
        self.process.send_signal(number)

    def end(self, number):
        self.signal(number)
        self.process.wait()

    def vanish(self):
        """Ends as in a power cut, so no connection is closed."""
        shell(f"ip link set {self.host.name} down")
        self.end(signal.SIGKILL)

    def call(self, command):
        return Client(self.host.host, port=PORT).call(command)


class Run:
    """The group, its balancer and the applications. A fault gets the leader and then the other nodes."""

    def __init__(self, root, server, topology):
        names = Names(root)
        self.nodes = [Service(root, names, name, [server], SERVER_FILE + TOPOLOGIES[topology]) for name in NODES]
        for node in self.nodes:
            node.start()
        self.settle()

        self.balancer = None
        addresses = [f"{name}:{SENTINEL_PORT}" for name in NODES]
        if topology == "balancer":
            self.balancer = Service(root, names, BALANCER, BALANCER_COMMAND, BALANCER_FILE)
            self.balancer.start()
            addresses = [f"{BALANCER}:6379"]
            eventually("the balancer serves", lambda: Client(BALANCER).call("PING"))

        self.workloads = workloads.start(root, topology, addresses)
        self.await_applications()

    def settle(self):
        """Waits until the group is whole. Its leader then comes first."""

        def is_whole():
            infos = {node: node.call("INFO replication") for node in self.nodes}
            self.nodes.sort(key=lambda node: "role:slave" in infos[node])
            leader, *others = (infos[node] for node in self.nodes)
            return leader.count("state=up") == 3 and all("master_link_status:up" in it for it in others)

        eventually("the group is whole", is_whole)

    def await_applications(self):
        since = time.monotonic()
        for workload in self.workloads:
            workload.await_work(since)

    def killed_leader(self, leader, *_):
        leader.end(signal.SIGKILL)
        self.await_applications()
        leader.start()

    def killed_relay(self, _, *others):
        """Kills the node that has more clients. Without a balancer, it is one of their sentinels."""
        node = max(others, key=lambda node: len(node.call("CLIENT LIST")))
        node.end(signal.SIGKILL)
        self.await_applications()
        node.start()

    def paused_leader(self, leader, *others):
        leader.signal(signal.SIGSTOP)
        self.await_leader(others)
        self.await_applications()
        leader.signal(signal.SIGCONT)

    def partition(self, leader, *others):
        """The applications and the balancer still reach the old leader."""
        leader.host.cut_from(node.host for node in others)
        self.await_leader(others)
        self.await_applications()
        for node in self.nodes:
            node.host.heal()

    def rolling_restart(self, *nodes):
        for node in nodes:
            node.end(signal.SIGTERM)
            node.start()
            self.settle()
            self.await_applications()

    def new_addresses(self, *nodes):
        """Each host dies in turn. The balancer's is the one that the clients must notice by themselves."""
        for service in filter(None, [*nodes, self.balancer]):
            service.vanish()
            service.move()
            service.start()
            self.settle()
            self.await_applications()

    def lost_data(self, leader, *_):
        leader.call("FLUSHALL")

    def await_leader(self, nodes):
        eventually("another node leads", lambda: any("sync_state:leader" in it.call("INFO replication") for it in nodes))

    def strike(self, faults):
        """Causes each fault under load. Returns the rows of the table of pauses."""
        rows = [["seconds without work", *(workload.name for workload in self.workloads)]]
        for number, fault in enumerate(faults, 1):
            note(fault)
            for workload in self.workloads:
                workload.before_fault(number / len(faults))

            began = time.monotonic()
            getattr(self, fault)(*self.nodes)
            self.settle()
            self.await_applications()
            rows.append([fault, *(f"{workload.longest_pause(began):.1f}" for workload in self.workloads)])
        return rows


def run_all(root, server, topology, *faults):
    # The buyers reach the shop through loopback.
    shell("ip link set lo up")
    run = Run(root, server, topology)
    for row in run.strike(faults or FAULTS):
        print(f"{row[0]:20}", *(f"{cell:>8}" for cell in row[1:]))

    for workload in run.workloads:
        workload.stop()

    surprises = []
    for workload in run.workloads:
        has_held, evidence = workload.check()
        print(f"{workload.name}: {'ok' if has_held else 'FAILED'}: {evidence}", flush=True)
        if has_held == ("lost_data" in faults):
            surprises.append(workload.name)
    assert not surprises, surprises


if __name__ == "__main__":
    isolate(run_all)
