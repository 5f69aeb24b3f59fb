"""What happens to a release in its first month: R9.6.

An event is a function of one release, and all releases that it applies to go through it at once. It raises an error
if a check fails. Afterwards the release must become whole by itself, and have the acknowledged writes.
"""

import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Callable

from cluster import CONTROL, api, eventually
from machine import Failed, run
from release import CHART, ArgoRelease, Client, Refused, Release, merged

BUCKET = {"AWS_ENDPOINT": f"http://{CONTROL}:9000", "AWS_ALLOW_HTTP": "true", "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "key"}
WITH_BUCKET = {"env": [{"name": name, "value": value} for name, value in BUCKET.items()]}
TLS = {"tls": {"secret": "tls"}}
EXTRAS = {"networkPolicy": {"enabled": True}, "serviceAccount": {"create": True}, "commonLabels": {"team": "shop"}}
EXTRAS |= {"volumes": [{"name": "scratch", "emptyDir": {}}], "volumeMounts": [{"name": "scratch", "mountPath": "/scratch"}]}


def with_backups(name):
    return WITH_BUCKET | {"backup": {"url": f"s3://backups/{name}", "schedule": 20}}


RELEASES = {
    "group": (Release, {"mode": "group"} | with_backups("group") | EXTRAS),
    "cache": (Release, {"mode": "group", "group": {"cache": True}} | TLS),
    "single": (Release, {"mode": "single"} | with_backups("single")),
    "sentinel": (Release, {"mode": "sentinel"} | with_backups("sentinel")),
    "sentinel-sync": (Release, {"mode": "sentinel", "minSyncReplicas": 1} | TLS),
    "cluster": (Release, {"mode": "cluster", "networkPolicy": {"enabled": False}}),
    "cluster-sync": (ArgoRelease, {"mode": "cluster", "minSyncReplicas": 1, "cluster": {"replicasEach": 2}, "separateHosts": False} | TLS),
}


@dataclass
class Event:
    name: str
    # Takes the Kubernetes, and the releases that the event applies to. Returns what to do for each of them.
    prepare: Callable
    applies: Callable
    # A crash may lose the last writes of asynchronous replication.
    is_crash: bool


EVENTS = []


def event(applies=lambda release: True, is_crash=False, is_shared=False):
    """Lists an event. One that `is_shared` strikes all releases by one action, so it has the form of `Event.prepare`."""

    def register(function):
        EVENTS.append(Event(function.__name__, function if is_shared else lambda *_: function, applies, is_crash))
        return function

    return register


def is_replicated(release):
    return release.mode != "single"


def setting(release, name):
    """The values of a directive on all servers."""
    return {release.client(pod).call("CONFIG", "GET", name)[1] for pod in release.pods("server")}


@event()
def install(release):
    release.install()
    release.await_whole()

    hosts = [(it["metadata"]["labels"]["ochre/set"], it["spec"]["nodeName"]) for it in release.pods()]
    assert len(set(hosts)) == len(hosts) or not release.values.get("separateHosts", True), "copies share a host"
    assert setting(release, "maxmemory") == {str(256 * 2**20 * 75 // 100)}

    for pod in release.pods("sentinel"):
        assert accepts(release, pod, "shop", "cart").call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")

    if not release.tls:
        pod = release.pods("server")[0]["metadata"]["name"]
        assert run("kubectl", "exec", "-n", release.name, pod, "--", "ochre-cli", "PING") == "PONG\n"


@event()
def refused_changes(release):
    before = release.containers()
    changes = [{"mode": "single" if is_replicated(release) else "group", "minSyncReplicas": 0}, {"tls": {"enabled": True}}]
    changes += [{"minSyncReplicas": 2}, {"group": {"servers": 2}}]
    if is_replicated(release):
        changes += [{"nodeSecret": "shop"}, {"tls": {"secret": "" if release.tls else "tls"}}]
    if isinstance(release, ArgoRelease):
        # Its hook runs before the fixed values are compared, and fails slowly with another login.
        changes = changes[:4]

    for change in changes:
        try:
            release.upgrade(**change)
        except Failed:
            continue
        raise AssertionError(f"{change} was accepted")
    assert release.containers() == before


@event(lambda release: release.name == "cluster")
def refused_installations(release: Release) -> None:
    """A release does not start empty beside volumes of its name, with an open bus, or with `maxdisk` alone."""

    def refusal(name: str, values: str) -> str:
        words = ["helm", "install", name, CHART, "-n", release.name, "--dry-run=server", "--set", f"passwordSecret=a,nodeSecret=b,{values}"]
        try:
            run(*words)
        except Failed as error:
            return str(error)
        return ""

    cluster = "mode=cluster,networkPolicy.enabled=true"
    assert "any pod could join" in refusal("new", "mode=cluster")
    assert refusal("new", cluster) == ""
    assert "maxdisk needs a maxmemory" in refusal("new", "maxdisk=1gb,maxmemory=0")
    assert refusal("new", "maxdisk=1gb") == ""

    for name, suffix, labels, values, text in [
        ("earlier", "0", {}, cluster, "earlier chart"),
        ("group", "0", {"ochre/mode": "group"}, cluster, "would start empty"),
        ("shards", "0-0", {"ochre/mode": "cluster"}, "mode=group", "would start empty"),
    ]:
        metadata = {"name": f"data-{name}-{suffix}", "labels": labels | {"app.kubernetes.io/instance": name}}
        spec = {"accessModes": ["ReadWriteOnce"], "storageClassName": "", "resources": {"requests": {"storage": "1Mi"}}}
        api(f"{release.core}/persistentvolumeclaims", "POST", {"metadata": metadata, "spec": spec})
        assert text in refusal(name, values), name
    assert refusal("shards", cluster) == ""


def accepts(release, pod, *login):
    try:
        return Client(*release.address(pod), login, release.tls)
    except Refused:
        return None


@event()
def rotated_passwords(release):
    def await_all(what, is_so):
        eventually(what, lambda: all(map(is_so, release.pods())))

    before, release.refusals = release.containers(), 0
    release.set_secret("clients", password="first\nsecond\n")
    release.set_secret("shop", password="cart\ntill\n")
    release.set_secret("nodes", password="between-us\nnew\n")
    await_all("both passwords are valid", lambda it: accepts(release, it, "second"))
    await_all("the user has both", lambda it: accepts(release, it, "shop", "till") and accepts(release, it, "shop", "cart"))
    release.passwords = ["second"]

    if is_replicated(release):
        await_all("the nodes accept both", lambda it: accepts(release, it, "ochre-node", "new"))
        hashes = lambda pod: release.client(pod).call("ACL", "GETUSER", "ochre-node")[3]
        swapped = hashes(release.pods()[0])[::-1]
        release.set_secret("nodes", password="new\nbetween-us\n")
        await_all("the nodes send the new one", lambda it: hashes(it) == swapped)

    release.set_secret("clients", password="second")
    release.set_secret("nodes", password="new")
    await_all("the old ones are refused", lambda it: not accepts(release, it, "first") and not accepts(release, it, "ochre-node", "between-us"))
    assert (release.containers(), release.refusals) == (before, 0)


@event(lambda release: release.tls)
def rotated_certificate(release):
    before, new = release.containers(), release.issue_certificate()
    eventually("all pods show it", lambda: all(release.client(it).socket.getpeercert(True) == new for it in release.pods()))
    assert release.containers() == before


@event()
def upgrade(release):
    """Changes the image, the Secret with the password, and settings that no other revision names."""
    release.set_secret("other", password="third")
    release.passwords.append("third")
    release.upgrade(image={"tag": "2"}, passwordSecret="other", maxmemory="100mb", config="maxmemory-samples 9")

    release.await_whole()
    assert setting(release, "maxmemory") | setting(release, "maxmemory-samples") == {str(100 * 2**20), "9"}


@event(is_shared=True)
def rollback_with_dns_cache_of_30_s(kubernetes, releases):
    kubernetes.set_dns_cache(30)

    def roll_back(release):
        release.roll_back()
        release.await_whole()
        assert setting(release, "maxmemory") | setting(release, "maxmemory-samples") == {str(192 * 2**20), "5"}

    return roll_back


def busiest_host(releases):
    """The host with the most primaries. A cluster has some on most hosts anyway, so it counts only alone."""
    releases = [it for it in releases if it.mode != "cluster"] or releases
    hosts = Counter(pod["spec"]["nodeName"] for release in releases for pod in release.primaries())
    return hosts.most_common(1)[0][0]


@event(is_shared=True)
def drained_host(kubernetes, releases):
    host = busiest_host(releases)
    run("kubectl", "drain", host, "--delete-emptydir-data", "--force", "--timeout=240s")
    run("kubectl", "uncordon", host)


@event(is_crash=True)
def killed_primary(release):
    before = release.containers()
    release.send_signal(release.primaries()[0])
    eventually("the container has restarted", lambda: release.containers() != before)


@event(lambda release: release.mode == "sentinel")
def lost_volume_of_a_sentinel(release):
    release.lose_volumes(release.pods("sentinel")[:1])


@event(is_crash=True, is_shared=True)
def lost_host(kubernetes, releases):
    host = busiest_host(releases)
    kubernetes.lose_host(host)
    path = f"/api/v1/nodes/{host}"

    try:
        # A cluster may have lost the majority of its primaries, so it can need the pods back.
        with ThreadPoolExecutor() as pool:
            list(pool.map(Release.await_writes, [it for it in releases if it.mode in ("group", "sentinel")]))

        eventually("the host is missed", lambda: api(path)["spec"].get("taints"))
        run("kubectl", "taint", "node", host, "node.kubernetes.io/out-of-service=nodeshutdown:NoExecute")
        eventually("its pods are deleted", lambda: not api(f"/api/v1/pods?fieldSelector=spec.nodeName={host}")["items"])
        run("kubectl", "taint", "node", host, "node.kubernetes.io/out-of-service-")
    finally:
        kubernetes.start_host(host)
        kubernetes.await_host(host)


@event(is_replicated, is_crash=True)
def lost_volume(release):
    release.lose_volumes(release.primaries()[:1])


@event()
def all_pods_deleted(release):
    for pod in release.pods():
        release.delete(pod)


@event(lambda release: not isinstance(release, ArgoRelease))
def larger_volumes(release):
    before = release.containers()
    for pod in release.pods("server"):
        larger = {"spec": {"resources": {"requests": {"storage": "16Gi"}}}}
        api(f"{release.core}/persistentvolumeclaims/data-{pod['metadata']['name']}", "PATCH", larger)

    run("kubectl", "delete", "statefulset", "-n", release.name, "--selector=app.kubernetes.io/instance=db", "--cascade=orphan")
    release.upgrade(storage={"size": "16Gi"})
    release.await_whole()
    assert release.containers() == before


@event(is_replicated)
def more_pods(release):
    if release.mode == "cluster":
        return release.upgrade(cluster={"primaries": 4})

    # There are only three hosts.
    release.upgrade(separateHosts=False)
    release.await_whole()

    # New servers are configured with the first pod as their primary.
    if release.mode == "sentinel" and (primary := release.primaries()[0])["metadata"]["name"] == "db-0":
        release.delete(primary)
        release.await_whole()
    release.upgrade(**{release.mode: {"servers": 5 if release.mode == "group" else 4}})


@event(is_replicated)
def fewer_pods(release):
    if release.mode == "group":
        # The pods that are about to go become members, because the leader replaces those that are silent.
        is_member = lambda pod: release.client(pod).fields("replication")["sync_state"] != "learner"
        for _ in range(6):
            members = [pod for pod in release.pods() if is_member(pod)]
            if sum(pod["metadata"]["name"] in ("db-3", "db-4") for pod in members) == 2:
                break
            release.lose_volumes(members[:1])
            release.await_whole()
    release.roll_back()


@event(lambda release: release.name == "cluster")
def more_and_fewer_replicas(release):
    release.upgrade(cluster={"replicasEach": 2})
    release.await_whole()

    # One of the pods that are about to go is a primary.
    pod = next(it for it in release.pods() if it["metadata"]["name"] == "db-0-2")
    release.client(pod).call("CLUSTER", "FAILOVER")
    eventually("it has taken over", lambda: release.client(pod).fields("replication")["role"] == "master")
    release.upgrade(cluster={"replicasEach": 1})


@event(lambda release: "backup" in release.values)
def restore(release):
    release.connect("f").call("SET", "precious", "yes")
    since = time.time() + 1
    eventually("a backup has it", lambda: int(release.connect("f").fields("persistence")["backup_last_time"]) > since)

    values = {"mode": release.mode, "restore": {"url": release.values["backup"]["url"], "id": "today"}}
    copy = Release(release.directory.parents[1], f"{release.name}-copy", merged(WITH_BUCKET, values))
    copy.install()
    copy.await_whole()
    assert copy.connect("f").call("GET", "precious") == "yes"

    # The value stays in place.
    copy.lose_volumes(copy.pods())
    copy.await_whole()
    assert copy.connect("f").call("EXISTS", "precious") == "0", "the backup was restored twice"
    copy.uninstall()
