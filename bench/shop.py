#!/usr/bin/env python3
"""The primary's processor time for one order of the Spring shop.

Usage: shop.py SERVER... Each server gets three sentinels of its own kind, an AOF and no replica.
Eight buyers order at once. The time includes the session, the limiter, the cache, the lock and the queue.
"""

import http.client
import socket
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

SHOP = Path(__file__).resolve().parent.parent / "examples/spring-shop"
BUYERS = 8
# The limiter allows 20 orders a second, so each name orders no more.
ORDERS_PER_NAME = 20
NAMES = 200


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def ask(port, command):
    with socket.create_connection(("127.0.0.1", port)) as connection:
        connection.sendall(f"{command}\r\n".encode())
        return connection.recv(65536).decode()


def wait_for(port, command, text):
    for _ in range(600):
        try:
            if text in ask(port, command):
                return
        except OSError:
            pass
        time.sleep(0.1)
    sys.exit(f"port {port} does not say {text}")


def processor_seconds(port):
    fields = dict(line.split(":") for line in ask(port, "INFO cpu").split() if ":" in line)
    return float(fields["used_cpu_sys"]) + float(fields["used_cpu_user"])


def buy(port, name):
    site = http.client.HTTPConnection("127.0.0.1", port)

    def send(method, path, headers):
        site.request(method, path, headers=headers)
        response = site.getresponse()
        assert response.status == 200, response.read()
        response.read()
        return response

    cookie = send("POST", f"/login?name={name}", {}).getheader("Set-Cookie").split(";")[0]
    for number in range(ORDERS_PER_NAME):
        send("PUT", f"/products/cup/orders/{number}", {"Cookie": cookie})


def measure(server, folder, start):
    def start_server(lines, *options):
        port = free_port()
        file = folder / f"{port}.conf"
        file.write_text(f"bind 127.0.0.1\nport {port}\ndir {folder}\n{lines}\n")
        start([server, file, *options])
        return port

    primary = start_server("appendonly yes")
    sentinels = [start_server(f"sentinel monitor shop 127.0.0.1 {primary} 2", "--sentinel") for _ in range(3)]
    for port in sentinels:
        wait_for(port, "INFO sentinel", "sentinels=3")
    web = free_port()
    nodes = ",".join(f"127.0.0.1:{port}" for port in sentinels)
    options = [f"--server.port={web}", "--server.address=127.0.0.1", f"--spring.data.redis.sentinel.nodes={nodes}"]
    start(["java", "-jar", SHOP / "target/spring-shop-0.jar", *options])
    wait_for(web, "GET /products/cup HTTP/1.0\r\n", "200")
    before = processor_seconds(primary)
    with ThreadPoolExecutor(BUYERS) as buyers:
        list(buyers.map(lambda name: buy(web, name), range(NAMES)))
    return (processor_seconds(primary) - before) / (NAMES * ORDERS_PER_NAME)


subprocess.run(["mvn", "--batch-mode", "--quiet", "-DskipTests", "package"], cwd=SHOP, check=True)
for server in sys.argv[1:]:
    processes = []
    with tempfile.TemporaryDirectory() as folder:
        try:
            start = lambda command: processes.append(subprocess.Popen(command, stdout=subprocess.DEVNULL))
            print(f"{Path(server).name}: {measure(server, Path(folder), start) * 1e6:.0f} us for an order")
        finally:
            for process in processes:
                process.kill()
                process.wait()
