#!/usr/bin/env python3
"""Measures how fast a replica applies a prepared stream, on one thread and on all cores.

Usage: catch_up.py SERVER

This script is the replica's primary. Each figure is the median of three runs.
"""

import os
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import time

# Each @ is a number below a million, and each # a number below 200.
WORKLOADS = {
    "SET": ["SET key:@ " + "v" * 32],
    "MULTI": ["MULTI", "SET key:@ " + "v" * 32, "INCR counter:@", "EXEC"],
    "ZINCRBY": ["ZINCRBY board:# 1 #"],
    "one key": ["INCR counter"],
}
EMPTY_SNAPSHOT = b"$18\r\nREDIS0009\xff" + bytes(8)


def encode(line):
    words = [word.replace("#", str(random.randrange(200))) for word in line.split()]
    words = [word.replace("@", str(random.randrange(10**6))) for word in words]
    return (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)).encode()


def await_info(client, text):
    while True:
        client.sendall(encode("INFO replication"))
        if text.encode() in client.recv(1 << 16):
            return
        time.sleep(0.004)


def seconds(program, threads, stream):
    with socket.create_server(("127.0.0.1", 0)) as listener, tempfile.TemporaryDirectory() as directory:
        options = ["--port", "0", "--unixsocket", "socket", "--save", "", "--io-threads", str(threads)]
        options += ["--replicaof", *map(str, listener.getsockname())]
        server = subprocess.Popen([os.path.abspath(program), *options], cwd=directory, stdout=subprocess.DEVNULL)
        try:
            link, _ = listener.accept()
            while b"PSYNC" not in (requests := link.recv(1 << 16)):
                assert requests, "the replica has closed the link"
                link.sendall(b"+OK\r\n" * sum(line.startswith(b"*") for line in requests.splitlines()))
            link.sendall(b"+FULLRESYNC " + b"a" * 40 + b" 0\r\n" + EMPTY_SNAPSHOT)

            client = socket.socket(socket.AF_UNIX)
            client.connect(f"{directory}/socket")
            await_info(client, "master_link_status:up")

            start = time.monotonic()
            link.sendall(stream)
            await_info(client, f"master_repl_offset:{len(stream)}")
            return time.monotonic() - start
        finally:
            server.kill()
            server.wait()


def main():
    if len(sys.argv) != 2:
        sys.exit(__doc__)

    cores = len(os.sched_getaffinity(0))
    for name, lines in WORKLOADS.items():
        stream = 8 * b"".join(encode(line) for line in lines * (300_000 // len(lines)))
        one, many = (statistics.median(seconds(sys.argv[1], n, stream) for _ in range(3)) for n in (1, cores))
        print(f"{name}: {one:.2f} s on one thread, {many:.2f} s on {cores}, {one / many:.1f} times as fast")


main()
