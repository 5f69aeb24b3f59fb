#!/usr/bin/python3
"""Runs a small production with all features at once, and checks that nothing is lost and nothing grows.

Three servers form a group that elects by itself. They have TLS, ACL users, the AOF, volatile-adaptive at
maxmemory, compressed strings and hashes, an index and backups. Their metrics are scraped. The clients use
redis-py on the primary-port of any node, and their rate rises and falls. In each cycle one server is killed,
but never the first: its resources are plotted. If it is the leader, it hands that role over first.

A virtual machine changes its speed over hours. So each sample has a control: the CPU time that a new server needs
for fixed work. The CPU time of the group is scaled by it, so that figure grows only if old servers become slower.

Needs Debian's python3-redis and python3-matplotlib.
"""

import argparse
import itertools
import math
import os
import random
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import redis
from matplotlib import pyplot

ROOT = Path(__file__).resolve().parents[3]
CLIENTS = 4
# Rounds of requests a second, for each client at the peak of a cycle.
PEAK_RATE = 30
SAMPLES_PER_CYCLE = 6
# Each figure may exceed its earlier value by this factor, and by the amount beside its name.
TOLERANCE = 1.1
FIGURES = {"resident MB": 4, "threads": 4, "descriptors": 8, "disk MB": 10, "CPU µs per request": 30}
# The pages that the control writes and reads.
CONTROL_PAGES = 1000
# The errors of a failover. After them, the outcome of a write is unknown.
OUTAGES = (redis.ConnectionError, redis.TimeoutError)
OUTAGE_REPLIES = ("NOSYNCREPLICAS", "MASTERDOWN")

SETTINGS = """port 0
bind 127.0.0.1
tls-port {port}
tls-primary-port {primary_port}
group-peers {peers}
tls-cert-file {work}/server.crt
tls-key-file {work}/server.key
tls-ca-cert-file {work}/ca.crt
tls-replication yes
metrics-port {metrics_port}
user default off
user admin on >admin ~* &* +@all
user shop on >shop ~* +@all -@admin -@dangerous
masteruser admin
masterauth admin
auto-aof-rewrite-min-size 16mb
maxmemory 32mb
maxmemory-policy volatile-adaptive
value-compression yes
backup-url file://{directory}/backups
backup-schedule 100
backup-keep-last 1
backup-keep-hourly 1
backup-keep-daily 0
backup-keep-weekly 0
"""


def free_ports():
    """Yields ports below those that the kernel gives to clients, so a killed node can have its own again."""
    for port in itertools.count(random.randrange(8000, 10000)):
        with socket.socket() as probe:
            if probe.connect_ex(("127.0.0.1", port)) != 0:
                yield port


def wait_until(what, holds):
    deadline = time.monotonic() + 90
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except (redis.RedisError, OSError):
            pass
        time.sleep(0.2)
    raise TimeoutError(f"waited in vain until {what}")


def make_certificates(work):
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 30"
    signed = "-CA ca.crt -CAkey ca.key -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE"
    for name, options in [("ca", ""), ("server", signed)]:
        line = f"{request} -keyout {name}.key -out {name}.crt -subj /CN={name} {options}"
        subprocess.run(line.split(), cwd=work, check=True, capture_output=True)


def login(work, user):
    files = {"ssl_certfile": work / "server.crt", "ssl_keyfile": work / "server.key", "ssl_ca_certs": work / "ca.crt"}
    return {"ssl": True, "username": user, "password": user, "socket_timeout": 10, **files}


class Node:
    """A server of the group. `members` has the `port` of each."""

    ports = free_ports()

    def __init__(self, work, program, port, members):
        self.port, self.primary_port, self.metrics_port = port, next(Node.ports), next(Node.ports)
        self.directory = work / str(self.port)
        self.directory.mkdir()
        peers = " ".join(f"127.0.0.1:{it}" for it in members)
        (self.directory / "ochre.conf").write_text(SETTINGS.format(work=work, peers=peers, **vars(self)))

        self.words = [program, "./ochre.conf"]
        self.admin = redis.Redis("127.0.0.1", self.port, **login(work, "admin"))
        self.process = None

    def start(self):
        with open(f"{self.directory}.log", "a") as log:
            self.process = subprocess.Popen(self.words, cwd=self.directory, stdout=log, stderr=log)
        wait_until("a node answers", self.admin.info)

    def kill(self):
        if self.process:
            self.process.kill()
            self.process.wait()

    def scrape(self):
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        assert b"redis_" in direct.open(f"http://127.0.0.1:{self.metrics_port}/metrics", timeout=30).read()

    def files(self):
        """Yields each file with its status. The server may remove one meanwhile."""
        for directory, _, names in os.walk(self.directory):
            for path in (Path(directory, name) for name in names):
                try:
                    yield path, path.stat()
                except FileNotFoundError:
                    pass

    def cpu_seconds(self):
        info = self.admin.info("cpu")
        return info["used_cpu_sys"] + info["used_cpu_user"]

    def resources(self):
        """The first four of FIGURES."""
        process = Path(f"/proc/{self.process.pid}")
        resident = int((process / "statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")
        disk = sum(status.st_size for _, status in self.files())
        return [resident / 1e6, len(os.listdir(process / "task")), len(os.listdir(process / "fd")), disk / 1e6]


class Shop:
    """One client. It caches pages, keeps sessions, changes and searches products, and sets one bit for each order.

    After an error it turns to the next of the `addresses`, as a load balancer would.
    """

    def __init__(self, number, addresses, text):
        self.number, self.text = number, text
        self.addresses = itertools.cycle(addresses)
        self.primary = next(itertools.islice(self.addresses, number, None))
        self.orders = []
        self.requests = self.outages = self.sessions_read = 0

    def page(self, number):
        start = number * 7919 % (len(self.text) - 4000)
        return self.text[start : start + 500 + number % 3500]

    def visit(self):
        """Reads a session and updates one field, as Spring Session does. A few are hot, and a few are large hashes."""
        number = int(5000 ** random.random())
        key = f"session:{self.number}:{number}"
        fields = {f"attribute:{it}".encode(): self.page(number + it)[:900] for it in range(3 if number % 20 else 30)}

        stored = self.primary.hgetall(key)
        stored.pop(b"seen", None)
        assert stored in ({}, fields), f"{key} is wrong"
        self.sessions_read += bool(stored)

        # If the session is evicted meanwhile, it has only this field, and the next visit fills it.
        writes = self.primary.pipeline().hset(key, mapping={"seen": time.time(), **({} if stored else fields)})
        self.requests += len(writes.expire(key, 600).execute()) + 1

    def serve(self, order):
        numbers = [int(1_000_000 ** random.random()) for _ in range(8)]
        writes = self.primary.pipeline(transaction=False)
        for number, cached in zip(numbers, self.primary.mget(f"page:{it}" for it in numbers)):
            assert cached in (None, self.page(number)), f"page {number} is wrong"
            if not cached:
                writes.set(f"page:{number}", self.page(number), ex=random.choice([20, 3600]))

        product, code = f"product:{self.number}:{order % 250}", f"c{self.number}x{order}"
        writes.hset(product, mapping={"text": self.page(order)[:200].decode(errors="ignore"), "code": code})
        writes.setbit(f"orders:{self.number}", order, 1)
        self.requests += len(writes.execute()) + 2
        self.orders.append(order)

        found = self.primary.execute_command("FT.SEARCH", "products", f"@code:{{{code}}}", "NOCONTENT")
        assert found == [1, product.encode()], f"the search for {code} gives {found}"

    def run(self, cycle, is_over):
        for order in itertools.count():
            share = 0.55 + 0.45 * math.sin(2 * math.pi * time.monotonic() / cycle)
            if is_over.wait(1 / (PEAK_RATE * share)):
                return

            try:
                self.visit()
                self.serve(order)
            except redis.RedisError as error:
                if not isinstance(error, OUTAGES) and not any(it in str(error) for it in OUTAGE_REPLIES):
                    raise
                self.outages += 1
                self.primary.connection_pool.disconnect()
                self.primary = next(self.addresses)

    def lost(self):
        bits = self.primary.get(f"orders:{self.number}").ljust(self.orders[-1] // 8 + 1, b"\0")
        return sum(not bits[order // 8] & 0x80 >> order % 8 for order in self.orders)


def control_seconds(work: Path, program: Path, port: int, page: Callable[[int], bytes]) -> float:
    """The CPU time that a new server needs to store, return and dump the same pages."""
    words = [program, "--port", str(port), "--bind", "127.0.0.1", "--save", ""]
    with subprocess.Popen(words, cwd=work, stdout=subprocess.DEVNULL) as process, redis.Redis("127.0.0.1", port) as client:
        try:
            wait_until("the control answers", client.ping)
            before = client.info("cpu")
            for number in range(CONTROL_PAGES):
                client.set(number, page(number))
                assert client.get(number) == page(number) and client.dump(number)
            after = client.info("cpu")
            return sum(after[field] - before[field] for field in ("used_cpu_sys", "used_cpu_user"))
        finally:
            process.kill()


class Production:
    def __init__(self, work, program):
        make_certificates(work)
        members = [next(Node.ports) for _ in range(3)]
        self.nodes = [Node(work, program, port, members) for port in members]
        self.survivor = self.nodes[0]

        def addresses():
            return [redis.Redis("127.0.0.1", it.primary_port, **login(work, "shop")) for it in self.nodes]

        text = b"".join(path.read_bytes() for path in sorted(ROOT.glob("crates/**/*.rs")))
        self.shops = [Shop(number, addresses(), text) for number in range(CLIENTS)]

        # One row of FIGURES for each sample.
        self.samples = []
        self.control = partial(control_seconds, work, program, next(Node.ports), self.shops[0].page)
        self.controls = []

    def leader(self):
        return next((it for it in self.nodes if it.admin.info("replication").get("sync_state") == "leader"), None)

    def is_whole(self):
        fields = leader.admin.info("replication") if (leader := self.leader()) else {}
        return sum(it.get("state") == "up" for name, it in fields.items() if name.startswith("sync_node") and isinstance(it, dict)) == 3

    def start(self):
        for node in self.nodes:
            node.start()
        wait_until("the group is whole", self.is_whole)
        self.leader().admin.execute_command(*"FT.CREATE products PREFIX 1 product: SCHEMA text TEXT code TAG".split())

    def strike(self, number):
        """Kills the leader in every second cycle, and any node but the first in the rest."""
        if number % 2 == 0 and self.leader() is self.survivor:
            self.survivor.admin.execute_command("FAILOVER")
            wait_until("the role has moved", lambda: self.leader() not in (None, self.survivor) and self.is_whole())

        victim = self.leader() if number % 2 == 0 else random.choice(self.nodes[1:])
        victim.kill()
        time.sleep(random.uniform(0, 10))

        victim.start()
        wait_until("the group is whole again", self.is_whole)

    def totals(self):
        return sum(it.cpu_seconds() for it in self.nodes), sum(it.requests for it in self.shops)

    def sample(self, seconds):
        """CPU time is summed over the servers, because their roles change."""
        before = self.totals()
        time.sleep(seconds)
        cpu, requests = (now - then for now, then in zip(self.totals(), before))
        assert requests > 0, "no request has succeeded"

        for node in self.nodes:
            node.scrape()
        self.controls.append(self.control())
        speed = self.controls[0] / self.controls[-1]
        self.samples.append([*self.survivor.resources(), 1e6 * speed * cpu / requests])

    def run(self, cycles, cycle):
        is_over = threading.Event()
        with ThreadPoolExecutor(CLIENTS) as pool:
            clients = [pool.submit(shop.run, cycle, is_over) for shop in self.shops]
            try:
                for number in itertools.takewhile(lambda _: not any(it.done() for it in clients), range(cycles)):
                    self.strike(number)
                    for _ in range(SAMPLES_PER_CYCLE):
                        self.sample(cycle / SAMPLES_PER_CYCLE)
                    print(", ".join(f"{value:.0f} {name}" for name, value in zip(FIGURES, self.samples[-1])), flush=True)
            finally:
                is_over.set()
                for client in clients:
                    client.result()

    def failures(self):
        if lost := sum(it.lost() for it in self.shops):
            yield f"{lost} acknowledged writes are lost"

        # The cache fills in the first third.
        third = len(self.samples) // 3
        for (name, slack), values in zip(FIGURES.items(), zip(*self.samples)):
            earlier, later = statistics.median(values[third:-third]), statistics.median(values[-third:])
            if later > TOLERANCE * earlier + slack:
                yield f"{name}: {earlier:.0f} has grown to {later:.0f}"

        for path, status in (it for node in self.nodes for it in node.files()):
            if ("temp" in path.name or "tmp" in path.name) and status.st_mtime < time.time() - 30:
                yield f"{path} is left over"

        infos = [it.admin.info() | it.admin.info("cache") for it in self.nodes]
        for field in ["evicted_keys", "expired_keys", "compressed_values", "aof_rewrites"]:
            if not any(it[field] for it in infos):
                yield f"the run proves too little: {field} is 0"
        if not all(it.sessions_read for it in self.shops):
            yield "the run proves too little: a client has found no session"
        if not any(path.parent.name == "backups" for node in self.nodes for path, _ in node.files()):
            yield "there is no backup"

    def plot(self, path, minutes):
        _, rows = pyplot.subplots(len(FIGURES), sharex=True, figsize=(8, 9), layout="tight")
        for row, name, values in zip(rows, FIGURES, zip(*self.samples)):
            row.plot([minutes * (at + 1) / len(values) for at in range(len(values))], values)
            row.set(ylabel=name, ylim=(0, 1.1 * max(values)))

        rows[-1].set(xlabel="minutes")
        pyplot.savefig(path)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("server", type=Path, help="the program ochre-server")
    parser.add_argument("plot", type=Path, help="the picture to write, such as endurance.svg")
    parser.add_argument("--minutes", type=float, default=120, help="the length of the run, without the outages")
    parser.add_argument("--cycle", type=float, default=180, help="seconds between two kills")
    options = parser.parse_args()

    work = Path(tempfile.mkdtemp(prefix="ochre-endurance-"))
    print(f"The logs are in {work} until the run has passed.", flush=True)
    production = Production(work, options.server.resolve())
    cycles = math.ceil(60 * options.minutes / options.cycle)
    try:
        production.start()
        production.run(cycles, options.cycle)
        production.plot(options.plot, options.minutes)
        failures = list(production.failures())
    finally:
        for node in production.nodes:
            node.kill()

    shops = production.shops
    print(f"{cycles} kills, {sum(it.requests for it in shops)} requests, {sum(it.outages for it in shops)} failed attempts")
    controls = production.controls
    third = max(len(controls) // 3, 1)
    print(f"The control took {statistics.median(controls[:third]):.3f} s at first, and {statistics.median(controls[-third:]):.3f} s at last.")
    if failures:
        sys.exit("\n".join(failures))
    shutil.rmtree(work)


main()
