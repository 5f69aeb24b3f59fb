"""What the applications of applications.py do, and the promise that each must keep.

The programs are in clients/group and clients/go/requests. Each has the settings of docs/java.md, and only carries requests out. All
records are kept here, so they have one clock, and do not depend on the servers under test.

A program gets TOPOLOGY, ADDRESSES and PASSWORD as variables. It reads lines of the form `ID CLIENT VERB KEY VALUE`,
runs them concurrently, and answers each with `ID ok RESULT` or `ID error TEXT`. The variables COMMAND_JAVA,
COMMAND_GO, COMMAND_PYTHON and COMMAND_NODE start the programs, and have one word in each line.
"""

import collections
import http.client
import itertools
import json
import os
import queue
import subprocess
import threading
import time
import urllib.error
import urllib.request
from pathlib import Path

from run import PASSWORD, Refused, eventually, porcupine

SIDEKIQ = Path(__file__).resolve().parents[1] / "clients/group/sidekiq_requests.rb"
SHOP = Path(__file__).resolve().parents[3] / "examples/spring-shop/src/main"
# Seconds after which an application counts as stuck. TCP itself would give a dead host up after 15 minutes.
TIMEOUT = 180

numbers = itertools.count(1)


class Program:
    """A process that carries requests out. Its log is in the file of its name."""

    def __init__(self, root, name, words):
        self.log = open(root / f"{name}.log", "a", buffering=1)
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": self.log}
        self.process = subprocess.Popen(words, cwd=root, text=True, bufsize=1, **pipes)
        self.waiting = {}
        self.lock = threading.Lock()
        threading.Thread(target=self.read, daemon=True).start()

    def read(self):
        for line in self.process.stdout:
            number, outcome, text = line.rstrip("\n").split(" ", 2)
            self.waiting.pop(int(number)).put((outcome, text))

    def ask(self, client, verb, key="-", value=0):
        """Returns the result. After `Refused`, the command may or may not have run."""
        number = next(numbers)
        answer = self.waiting[number] = queue.SimpleQueue()
        with self.lock:
            print(number, client, verb, key, value, file=self.process.stdin)

        outcome, text = answer.get()
        if outcome != "ok":
            print(time.strftime("%T", time.gmtime()), client, verb, key, value, text, file=self.log)
            raise Refused(text)
        return text


class Workload:
    """Threads that repeat `step`. A subclass also has `check`, which returns a verdict and its evidence."""

    def __init__(self, name, threads, pause):
        self.name = name
        self.pause = pause
        self.is_over = threading.Event()
        self.errors = []
        # The times of each thread's successes. One thread is enough to hide that another hangs.
        self.successes = [[] for _ in range(threads)]
        self.threads = [threading.Thread(target=self.work, args=(it,), daemon=True) for it in range(threads)]
        for thread in self.threads:
            thread.start()

    def work(self, thread):
        while not self.is_over.wait(self.pause):
            began = time.monotonic()
            try:
                self.step(thread)
                self.successes[thread].append((began, time.monotonic()))
            except Refused as error:
                self.errors.append(str(error))

    def await_work(self, since):
        """Waits until each thread has begun and finished several steps, so that they use several connections."""

        def works():
            return all(len(times) >= 3 and times[-3][0] > since for times in self.successes)

        eventually(f"{self.name} works", works, TIMEOUT)

    def longest_pause(self, since):
        """The longest time for which one of the threads has finished no step."""
        threads = [[since, *(end for _, end in times if end > since)] for times in self.successes]
        return max(later - earlier for ends in threads for earlier, later in zip(ends, ends[1:]))

    def before_fault(self, progress):
        """Prepares for a fault. `progress` is the share of the faults that will then have happened."""

    def stop(self):
        self.is_over.set()
        eventually(f"{self.name} ends", lambda: not any(it.is_alive() for it in self.threads), TIMEOUT)


class History(Workload):
    """Two threads append unique numbers to a list, and one reads it. Porcupine must accept their history."""

    def __init__(self, root, name, program):
        self.root = root
        self.program = program
        self.calls = []
        super().__init__(name, threads=3, pause=0.1)

    def step(self, thread):
        value = next(numbers) if thread else 0
        call = {"Key": self.name, "Value": value, "Start": time.monotonic_ns(), "Known": False}
        try:
            reply = self.program.ask(self.name, "append" if value else "read", self.name, value)
        except Refused:
            if value:
                self.calls.append(call)
            raise

        call |= {"Known": True, "End": time.monotonic_ns()}
        result = {"List": {"Length": int(reply)}} if value else {"elements": [int(it) for it in reply.split()]}
        self.calls.append(call | result)
        return True

    def check(self):
        eventually("the list is read", lambda: self.step(0))
        (self.root / f"{self.name}.json").write_text(json.dumps(self.calls))
        verdict = porcupine(self.root, self.calls)

        readonly = sum("READONLY" in error or "read only" in error for error in self.errors)
        has_held = verdict == "Ok" and (readonly == 0 or os.environ["TOPOLOGY"] == "sentinel")
        return has_held, f"{verdict} on {len(self.calls)} calls; {len(self.errors)} errors, {readonly} of them READONLY"


class Locks(Workload):
    """Three threads compete for one of Redisson's locks. No two may hold it at once.

    That lock is free too often to notice each loss. So a further lock is taken before each fault, and never released.
    """

    LEASE = 15

    def __init__(self, program):
        self.program = program
        self.holds = []
        self.kept = []
        super().__init__("redisson", threads=3, pause=0.1)

    def take(self, lock, owner, lease):
        return self.program.ask(self.name, "lock", lock, f"{owner},{lease}") == "true"

    def step(self, _):
        # A late command of an earlier attempt must not release the lock, so each attempt has its own owner.
        while not self.is_over.is_set():
            owner = next(numbers)
            asked = time.monotonic()
            if self.take("busy", owner, self.LEASE):
                taken = time.monotonic()
                time.sleep(0.05)
                self.holds.append((taken, min(time.monotonic(), asked + self.LEASE)))
                self.program.ask(self.name, "unlock", "busy", owner)
                return

    def before_fault(self, _):
        lock = f"kept{len(self.kept)}"
        owner = next(numbers)
        eventually("a lock is taken", lambda: self.take(lock, owner, 86400))
        self.kept.append(lock)

    def check(self):
        holds = sorted(hold for hold in self.holds if hold[0] < hold[1])
        overlaps = sum(later[0] < earlier[1] for earlier, later in zip(holds, holds[1:]))

        def is_free(lock):
            owner = next(numbers)
            return eventually("a lock is tried", lambda: [self.take(lock, owner, 1)])[0]

        lost = sum(map(is_free, self.kept))
        return overlaps + lost == 0, f"{overlaps} of {len(holds)} holds overlap; {lost} of {len(self.kept)} kept locks lost"


class Jobs(Workload):
    """One thread enqueues jobs, and a worker appends their numbers to a file. Each acknowledged job must run.

    A worker that keeps up leaves the servers nothing to lose. So every second job goes to a queue that gets
    its worker only at the end.
    """

    def __init__(self, root, name, program):
        self.program = program
        self.file = root / f"{name}.done"
        self.file.touch()
        self.acknowledged = {"live": [], "parked": []}
        super().__init__(name, threads=1, pause=0.1)

    def step(self, _):
        for name, jobs in self.acknowledged.items():
            job = next(numbers)
            self.program.ask(self.name, "enqueue", name, job)
            jobs.append(job)

    def done(self):
        return collections.Counter(map(int, self.file.read_text().split()))

    def await_work(self, since):
        super().await_work(since)
        newest = self.acknowledged["live"][-1]
        eventually(f"the worker of {self.name} works", lambda: max(self.done(), default=0) >= newest, TIMEOUT)

    def excused(self):
        """The number of jobs of the live queue that the application itself may lose."""
        return 0

    def check(self):
        self.program.ask(self.name, "work", "parked")
        for name in self.acknowledged:
            eventually(f"{name} is empty", lambda: self.program.ask(self.name, "count", name) == "0", TIMEOUT)
        self.program.ask(self.name, "finish")

        done = self.done()
        live, parked = (len(set(jobs) - set(done)) for jobs in self.acknowledged.values())
        total = sum(map(len, self.acknowledged.values()))
        evidence = f"of {total} jobs, {parked} lost in the queue and {live} on the way to a worker"
        return parked == 0 and live <= self.excused(), f"{evidence}; {done.total() - len(done)} ran twice"


class Sidekiq(Jobs):
    """Sidekiq takes a job with BRPOP, so the job is gone if that reply is lost, on any server."""

    def excused(self):
        return int(self.program.ask(self.name, "broken-fetches"))


class Shop(Workload):
    """Four buyers use the Spring shop. It must sell exactly its teapots, and ship each confirmed order.

    The teapots would be gone before the second fault. So each fault gets its share, and the buyers take cups in between.
    """

    TEAPOTS = 200
    BUYERS = 4

    def __init__(self, root, java, options):
        class_path = java[java.index("-cp") + 1]
        sources = SHOP.glob("java/shop/*.java")
        subprocess.run(["javac", "-proc:none", "-parameters", "-cp", class_path, "-d", root / "shop", *sources], check=True)
        words = [*java[: java.index("-cp")], "-cp", f"{root}/shop:{SHOP}/resources:{class_path}", "shop.Shop", *options]
        with open(root / "shop.log", "w") as log:
            subprocess.Popen(words, stdout=log, stderr=log)

        cookies = [urllib.request.HTTPCookieProcessor() for _ in range(self.BUYERS)]
        self.browsers = [urllib.request.build_opener(urllib.request.ProxyHandler({}), it) for it in cookies]
        self.confirmed = {"teapot": [], "cup": []}
        self.share = 0
        self.is_sold_out = False
        super().__init__("shop", threads=self.BUYERS, pause=0.25)

    def insist(self, buyer, method, path):
        """Repeats a request until its outcome is known. Returns the status and the body."""
        while True:
            try:
                with self.browsers[buyer].open(urllib.request.Request(f"http://127.0.0.1:8080{path}", method=method)) as reply:
                    return reply.status, reply.read()
            except urllib.error.HTTPError as error:
                if error.code < 500 and error.code != 429:
                    return error.code, b""
            except (OSError, http.client.HTTPException):
                pass
            time.sleep(0.2)

    def step(self, buyer):
        wants_teapot = len(self.confirmed["teapot"]) < self.share and not self.is_sold_out
        product = "teapot" if wants_teapot else "cup"
        order = next(numbers)
        while (status := self.insist(buyer, "PUT", f"/products/{product}/orders/{order}")[0]) == 401:
            self.insist(buyer, "POST", f"/login?name=buyer{buyer}")

        assert status in (200, 409), status
        if status == 200:
            self.confirmed[product].append(order)
        else:
            self.is_sold_out = True

    def before_fault(self, progress):
        # The last share is more than the shop has, so the sale ends during the last fault.
        self.share = progress * (self.TEAPOTS + self.BUYERS)

    def stop(self):
        self.share = float("inf")
        eventually("the teapots are sold out", lambda: self.is_sold_out, TIMEOUT)
        super().stop()

    def sales(self, product):
        return json.loads(self.insist(0, "GET", f"/products/{product}/sales")[1])

    def check(self):
        confirmed = {product: len(orders) for product, orders in self.confirmed.items()}
        ordered = {product: self.sales(product)["ordered"] for product in confirmed}
        has_held = confirmed["teapot"] == self.TEAPOTS and ordered == confirmed
        if has_held:
            eventually("all is shipped", lambda: all(self.sales(it)["shipped"] == ordered[it] for it in ordered), TIMEOUT)
        return has_held, f"confirmed {confirmed}, recorded {ordered}"


def shop_options(topology, addresses):
    if topology == "sentinel":
        settings = {"sentinel.master": "mymaster", "sentinel.nodes": ",".join(addresses), "sentinel.password": PASSWORD}
        profile = []
    else:
        settings = dict(zip(["host", "port"], addresses[0].split(":")))
        profile = ["--spring.profiles.active=one-address"]
    return profile + [f"--spring.data.redis.{name}={value}" for name, value in (settings | {"password": PASSWORD}).items()]


def start(root, topology, addresses):
    """Starts all applications of a topology, and returns their workloads."""
    os.environ.update(TOPOLOGY=topology, ADDRESSES=",".join(addresses), PASSWORD=PASSWORD)

    def command(language):
        return os.environ[f"COMMAND_{language.upper()}"].splitlines()

    # A JVM names a file after its process ID, which repeats in other namespaces. Its warning would garble the answers.
    os.environ["JAVA_TOOL_OPTIONS"] = "-XX:-UsePerfData"
    shop = Shop(root, command("java"), shop_options(topology, addresses))
    java, go, python = (Program(root, it, command(it)) for it in ["java", "go", "python"])
    programs = {"jedis": java, "lettuce": java, "go-redis": go, "redis-py": python}
    workloads = [History(root, name, program) for name, program in programs.items()] + [Locks(java), shop]

    if topology == "balancer":
        workloads.append(Sidekiq(root, "sidekiq", Program(root, "sidekiq", ["ruby", SIDEKIQ])))
        workloads.append(Jobs(root, "bullmq", Program(root, "bullmq", command("node"))))
    return workloads
