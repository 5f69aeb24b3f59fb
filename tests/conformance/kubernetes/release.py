"""One release of the chart in a namespace of its own, and the clients that write to it throughout."""

import base64
import itertools
import json
import os
import signal
import socket
import ssl
import threading
import time
from pathlib import Path

import yaml

from cluster import api, eventually
from machine import run

CHART = Path(__file__).resolve().parents[3] / "packaging/helm/ochre"
# Keys in different shards, with their slots. The first of them also moves when a cluster grows.
SLOTS = {"f": 3168, "k2": 449, "c": 7365, "a": 15495}


class Refused(OSError):
    """An error reply."""


class Client:
    def __init__(self, host, port, login, tls):
        self.socket = socket.create_connection((host, port), 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket)
        self.file = self.socket.makefile("rb")
        self.call("AUTH", *login)

    def call(self, *words):
        words = [str(word).encode() for word in words]
        self.socket.sendall(b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(it), it) for it in words))
        return self.reply()

    def reply(self):
        line = self.file.readline().decode()
        if not line.endswith("\n"):
            raise ConnectionError("closed")

        kind, text = line[0], line[1:-2]
        if kind == "-":
            raise Refused(text)
        if kind == "*":
            return [self.reply() for _ in range(int(text))]
        if kind == "$" and text != "-1":
            return self.file.read(int(text) + 2)[:-2].decode()
        return text

    def fields(self, section):
        return dict(line.split(":", 1) for line in self.call("INFO", section).splitlines() if ":" in line)


class Writer(threading.Thread):
    """Appends 20 numbers a second to a list. Connects anew after an error or a second of silence."""

    def __init__(self, release, key):
        super().__init__(daemon=True)
        self.release, self.key = release, key
        # The time of each acknowledged number, and the numbers whose loss has been judged.
        self.acknowledged, self.judged = {}, set()

    def run(self):
        client, numbers = None, itertools.count()
        while not self.release.is_over.wait(0.05):
            try:
                client = client or self.release.connect(self.key)
                client.call("RPUSH", self.key, number := next(numbers))
                self.acknowledged[number] = time.monotonic()
            except (OSError, LookupError):
                client = None

    def times_after(self, start):
        return [when for when in list(self.acknowledged.values()) if when > start]

    def longest_gap(self, start):
        times = [start, *self.times_after(start), time.monotonic()]
        return max(later - earlier for earlier, later in zip(times, times[1:]))

    def newly_lost(self):
        """Reads the list back. Returns the times of the missing writes that no earlier call has returned."""
        expected = dict(self.acknowledged)
        present = set(map(int, self.release.connect(self.key).call("LRANGE", self.key, 0, -1)))
        assert not present & self.judged, "lost writes have come back"

        lost = expected.keys() - present - self.judged
        self.judged |= lost
        return [expected[number] for number in lost]


def merged(old, new):
    return old | {key: merged(old.get(key, {}), it) if isinstance(it, dict) else it for key, it in new.items()}


class Release:
    """The release `db`, which Helm manages."""

    def __init__(self, work, name, values):
        self.name, self.directory = name, work / "releases" / name
        self.directory.mkdir(parents=True)
        self.core = f"/api/v1/namespaces/{name}"

        resources = {"requests": {"cpu": "10m", "memory": "256Mi"}, "limits": {"cpu": "2", "memory": "256Mi"}}
        shop = {"rules": "~shop:* +@read +@write +@connection -function -@dangerous", "passwordSecret": "shop"}
        usual = {"image": {"tag": "1"}, "passwordSecret": "clients", "nodeSecret": "nodes", "resources": resources, "users": {"shop": shop}}
        self.history = [merged(usual, values)]
        self.mode, self.is_cache = self.values["mode"], "cache" in values.get("group", {})
        self.is_synchronous = self.mode == "group" or "minSyncReplicas" in values

        # The clients try these in turn, and count the logins that were refused.
        self.passwords, self.refusals = ["first"], 0
        self.tls = None
        self.writers = [Writer(self, key) for key in (SLOTS if self.mode == "cluster" else "f")]
        self.is_over = threading.Event()

    @property
    def values(self):
        return self.history[-1]

    # Kubernetes.

    def install(self):
        api("/api/v1/namespaces", "POST", {"metadata": {"name": self.name, "labels": {"pod-security.kubernetes.io/enforce": "restricted"}}})
        # A quota refuses each container that lacks one of these.
        quota = {"requests.cpu": "10", "requests.memory": "20Gi", "limits.cpu": "100", "limits.memory": "20Gi"}
        api(f"{self.core}/resourcequotas", "POST", {"metadata": {"name": "quota"}, "spec": {"hard": quota}})

        for name, password in {"clients": "first", "nodes": "between-us", "shop": "cart"}.items():
            self.set_secret(name, password=password)
        if "tls" in self.values:
            self.issue_certificate()

        self.apply(self.values)
        for writer in self.writers:
            writer.start()

    def set_secret(self, name, **texts):
        secret = {"metadata": {"name": name}, "data": {key: base64.b64encode(it.encode()).decode() for key, it in texts.items()}}
        try:
            api(f"{self.core}/secrets/{name}", "PUT", secret)
        except LookupError:
            api(f"{self.core}/secrets", "POST", secret)

    def issue_certificate(self):
        """Puts a new certificate of the same authority into the Secret, and returns it."""
        ca, key, own = self.directory / "ca.crt", self.directory / "tls.key", self.directory / "tls.crt"
        new = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-days", 90]
        if not ca.exists():
            run(*new, "-subj", "/CN=authority", "-keyout", ca.with_suffix(".key"), "-out", ca)
            self.tls = ssl.create_default_context(cafile=ca)
            self.tls.check_hostname = False

        names = ["-addext", f"subjectAltName=DNS:db.{self.name}.svc.cluster.local", "-addext", "basicConstraints=CA:FALSE"]
        run(*new, "-subj", "/CN=db", *names, "-CA", ca, "-CAkey", ca.with_suffix(".key"), "-keyout", key, "-out", own)
        self.set_secret("tls", **{file.name: file.read_text() for file in (ca, key, own)})
        return ssl.PEM_cert_to_DER_cert(own.read_text())

    def helm(self, verb, values, *more):
        return run("helm", verb, "db", CHART, "--namespace", self.name, "--values", "-", *more, input=json.dumps(values))

    def apply(self, values):
        self.helm("upgrade", values, "--install")

    def upgrade(self, **changes):
        self.apply(values := merged(self.values, changes))
        self.history.append(values)

    def roll_back(self):
        run("helm", "rollback", "db", "--namespace", self.name)
        self.history.append(self.history[-2])

    def pods(self, components="server,sentinel"):
        return api(f"{self.core}/pods?labelSelector=app.kubernetes.io/component+in+({components})")["items"]

    def containers(self):
        """Values that change if a container ends."""
        return {(it["metadata"]["uid"], it["status"]["containerStatuses"][0]["restartCount"]) for it in self.pods()}

    def delete(self, pod, seconds=None):
        api(f"{self.core}/pods/{pod['metadata']['name']}", "DELETE", {"gracePeriodSeconds": seconds})

    def send_signal(self, pod, number=signal.SIGKILL):
        for process in Path("/proc").glob("[0-9]*"):
            try:
                is_in_pod = pod["metadata"]["uid"] in (process / "cgroup").read_text()
                if is_in_pod and (process / "exe").readlink().name == "ochre-server":
                    return os.kill(int(process.name), number)
            except OSError:
                pass
        raise AssertionError(f"{pod['metadata']['name']} has no process")

    def lose_volumes(self, pods):
        """The pods fall silent, and return with empty volumes."""
        for pod in pods:
            self.send_signal(pod, signal.SIGSTOP)
        for pod in pods:
            api(f"{self.core}/persistentvolumeclaims/data-{pod['metadata']['name']}", "DELETE")
            self.delete(pod, 1)

        old = {pod["metadata"]["uid"] for pod in pods}
        eventually("the pods are gone", lambda: not old & {pod["metadata"]["uid"] for pod in self.pods()})

    def uninstall(self):
        self.is_over.set()
        run("helm", "uninstall", "db", "--namespace", self.name)
        api(f"{self.core}/pods", "DELETE", {"gracePeriodSeconds": 1})

    # Clients.

    def log_in(self, host, port):
        for password in list(self.passwords):
            try:
                return Client(host, port, [password], self.tls)
            except Refused as error:
                if "WRONGPASS" not in str(error):
                    raise
                self.refusals += 1
        raise Refused("no password is valid")

    def connect(self, key):
        """Reaches the primary of a key, as an application does."""
        domain = f"{self.name}.svc.cluster.local"
        if self.mode == "sentinel":
            host, port = self.log_in(f"db-sentinel.{domain}", 26379).call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")
            return self.log_in(host, int(port))

        client = self.log_in(f"db.{domain}", 6379)
        if self.mode == "cluster":
            owners = [it[2] for it in client.call("CLUSTER", "SLOTS") if int(it[0]) <= SLOTS[key] <= int(it[1])]
            return self.log_in(owners[0][0], 6379)
        return client

    def address(self, pod):
        is_sentinel = pod["metadata"]["labels"]["app.kubernetes.io/component"] == "sentinel"
        return pod["status"]["podIP"], 26379 if is_sentinel else 6380 if self.mode == "group" else 6379

    def client(self, pod):
        return self.log_in(*self.address(pod))

    def primaries(self):
        return [pod for pod in self.pods("server") if self.client(pod).fields("replication")["role"] == "master"]

    # Health.

    def is_rolled_out(self):
        sets = api(f"/apis/apps/v1/namespaces/{self.name}/statefulsets")["items"]
        for it in sets:
            counts = {it["spec"]["replicas"], *(it["status"].get(name) for name in ("replicas", "updatedReplicas", "readyReplicas"))}
            if len(counts) > 1 or it["status"]["observedGeneration"] != it["metadata"]["generation"]:
                raise LookupError(f"{it['metadata']['name']} is not rolled out")

        pods = self.pods()
        jobs = api(f"/apis/batch/v1/namespaces/{self.name}/jobs")["items"]
        is_steady = len(pods) == sum(it["spec"]["replicas"] for it in sets) and not any("deletionTimestamp" in it["metadata"] for it in pods)
        return is_steady and all(it["status"].get("succeeded") for it in jobs)

    def has_all_copies(self):
        servers, primaries = self.pods("server"), self.primaries()
        shards = len({pod["metadata"]["labels"]["ochre/set"] for pod in servers})
        for pod in primaries:
            info = self.client(pod).call("INFO", "replication")
            members = sum(line.startswith("sync_node") and "state=up" in line for line in info.splitlines())
            if info.count("state=online") != len(servers) // shards - 1 or members != 3 * self.is_synchronous:
                raise LookupError(f"{pod['metadata']['name']} lacks a replica")

        if self.mode == "cluster":
            views = [self.client(pod).call("CLUSTER", "NODES") for pod in servers]
            if any(it.count(" connected") != len(servers) or it.count("\n") != len(servers) or "fail" in it for it in views):
                raise LookupError("the nodes do not agree")
        return len(primaries) == shards

    def sentinels_know_all(self):
        for pod in self.pods("sentinel"):
            client = self.client(pod)
            peers, replicas = ([dict(zip(it[::2], it[1::2])) for it in client.call("SENTINEL", kind, "mymaster")] for kind in ("SENTINELS", "REPLICAS"))
            healthy = [it for it in peers + replicas if it["flags"] in ("sentinel", "slave")]
            if len(peers) != 2 or len(healthy) != 2 + len(self.pods("server")) - 1:
                raise LookupError(f"{pod['metadata']['name']} knows {[(it['ip'], it['flags']) for it in peers + replicas]}")
        return True

    def await_writes(self):
        # A reply from before the event may still be on its way to a writer.
        start = time.monotonic() + 0.2
        eventually("writes resume", lambda: all(it.times_after(start) for it in self.writers), pause=0.1)

    def await_whole(self):
        eventually("all pods work", lambda: self.is_rolled_out() and self.has_all_copies() and self.sentinels_know_all(), 150, 1)
        self.await_writes()


class ArgoRelease(Release):
    """Applies the rendered chart in the order of Argo CD: PreSync hooks, each wave, and last the pruning."""

    def apply(self, values):
        objects = [it for it in yaml.safe_load_all(self.helm("template", values)) if it]
        note = lambda it, name: it["metadata"].get("annotations", {}).get(f"argocd.argoproj.io/{name}")
        kubectl = lambda verb, some, *more: run("kubectl", verb, "-n", self.name, "-f", "-", *more, input=yaml.safe_dump_all(some))
        kubectl("delete", [it for it in objects if note(it, "hook")], "--ignore-not-found")

        for hook in (it for it in objects if note(it, "hook") == "PreSync"):
            kubectl("create", [hook])
            status = lambda: api(f"/apis/batch/v1/namespaces/{self.name}/jobs/{hook['metadata']['name']}")["status"]
            eventually("the hook has ended", lambda: status().keys() & {"succeeded", "failed"}, 300)
            has_succeeded = "succeeded" in status()
            kubectl("delete", [hook])
            run("test", has_succeeded, "=", True)

        kubectl("apply", [it for it in objects if note(it, "sync-wave")])
        rest = [it for it in objects if note(it, "hook") != "PreSync"]
        kubectl("apply", rest, "--prune", "--prune-allowlist=apps/v1/StatefulSet", "--selector=app.kubernetes.io/instance=db")

    def roll_back(self):
        self.apply(self.history[-2])
        self.history.append(self.history[-2])
