"""Records the metrics of real nodes in one scenario: record.py LEDGER DIRECTORY STATE

LEDGER is the server binary. STATE is healthy, rolling, degraded or full. Each scrape is written to the file
DIRECTORY/STATE/SECOND.NODE. Takes up to 12 minutes, since alerts wait for minutes; all states can be recorded at once.
Needs root to mount its disks, and the stubs and packages listed in examples/python/README.md.
"""

import os
import socket
import subprocess
import sys
import tempfile
import threading
import time
import urllib.request
import uuid
from pathlib import Path

import grpc
from ledger.v1 import admin_service_pb2 as admin
from ledger.v1 import admin_service_pb2_grpc as admin_grpc
from ledger.v1 import types_pb2 as types
from ledger.v1 import write_service_pb2 as write
from ledger.v1 import write_service_pb2_grpc as write_grpc

NODES = 3
SCRAPE_INTERVAL_S = 15
WRITES_PER_SECOND = 25
WARM_UP_S = 60
DISK = "size=320m"
DEADLINE_S = 20


def free_port():
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return probe.getsockname()[1]


class Node:
    """One server with a disk of its own."""

    def __init__(self, program, number, directory):
        self.program, self.number = program, number
        self.directory = directory / str(number)
        self.directory.mkdir()
        self.grpc, self.http = (f"127.0.0.1:{free_port()}" for _ in range(2))
        self.process = None
        subprocess.run(["mount", "-t", "tmpfs", "-o", DISK, "ledger-record", self.directory], check=True)

    def start(self, peers):
        settings = {
            "LEDGER_NODE_ID": str(self.number),
            "LEDGER_DATA_DIR": str(self.directory / "data"),
            "LEDGER_LISTEN_ADDR": self.grpc,
            "LEDGER_HTTP_ADDR": self.http,
            "LEDGER_PEERS": ",".join(peers),
            "LEDGER_SHARDS": "2",
        }
        with open(self.directory.parent / f"{self.number}.log", "a") as log:
            self.process = subprocess.Popen([self.program, "serve"], env=os.environ | settings, stderr=log, stdout=log)

    def stop(self, kill=False):
        if self.process:
            self.process.kill() if kill else self.process.terminate()
            self.process.wait()
            self.process = None

    def get(self, path):
        """The response to a request, or nothing if the request fails."""
        try:
            with urllib.request.urlopen(f"http://{self.http}{path}", timeout=5) as answer:
                return answer.read()
        except OSError:
            return None

    def wait_ready(self):
        deadline = time.monotonic() + 120
        while self.get("/readyz") is None:
            assert time.monotonic() < deadline, f"node {self.number} is not ready"
            time.sleep(0.2)

    def fill_disk(self):
        room = os.statvfs(self.directory)
        subprocess.run(["fallocate", "-l", str(room.f_bavail * room.f_frsize * 97 // 100), self.ballast()], check=True)

    def empty_disk(self):
        self.ballast().unlink()

    def ballast(self):
        return self.directory / "ballast"


class Recorder:
    """A cluster, a client that writes, and the scrapes of the current state."""

    def __init__(self, program, scratch, directory):
        self.directory = directory
        self.nodes = [Node(program, number, scratch) for number in range(NODES)]
        self.peers = [node.grpc for node in self.nodes]
        self.is_over = threading.Event()
        self.written = 0

    def start(self, *numbers):
        for number in numbers:
            self.nodes[number].start(self.peers)
        for number in numbers:
            self.nodes[number].wait_ready()

    def write(self):
        """Writes to one vault through all nodes until the recording ends. Failures are part of the recording."""
        channels = [grpc.insecure_channel(address) for address in self.peers]
        admins = admin_grpc.AdminServiceStub(channels[0])
        name = f"record-{uuid.uuid4()}"
        namespace = admins.CreateNamespace(admin.CreateNamespaceRequest(name=name), timeout=DEADLINE_S).namespace_id
        request = admin.CreateVaultRequest(namespace_id=namespace)
        vault = admins.CreateVault(request, timeout=DEADLINE_S).vault_id
        stubs = [write_grpc.WriteServiceStub(channel) for channel in channels]
        while not self.is_over.wait(1 / WRITES_PER_SECOND):
            entity = types.SetEntity(key=f"key/{self.written % 1000}", value=b"x" * 100)
            request = write.WriteRequest(
                namespace_id=namespace,
                vault_id=vault,
                client_id=types.ClientId(id="record"),
                idempotency_key=uuid.uuid4().bytes,
                operations=[types.Operation(set_entity=entity)],
            )
            try:
                stubs[self.written % len(stubs)].Write(request, timeout=2)
            except grpc.RpcError:
                pass
            self.written += 1

    def record(self, state, seconds, steps):
        """Scrapes for the given duration, and runs each step at its scheduled second."""
        directory = self.directory / state
        directory.mkdir(parents=True)
        began = time.monotonic()
        for second in range(0, seconds + 1, SCRAPE_INTERVAL_S):
            for due in [due for due in steps if due <= second]:
                threading.Thread(target=steps.pop(due)).start()
            time.sleep(max(0, began + second - time.monotonic()))
            for node in self.nodes:
                if text := node.get("/metrics"):
                    (directory / f"{second:04}.{node.number}").write_bytes(text)
            print(f"{state} {second} s, {self.written} writes", flush=True)

    def update(self):
        """A rolling restart as in Kubernetes: one node at a time, the next once it is ready."""
        for node in self.nodes:
            node.stop()
            time.sleep(5)
            self.start(node.number)

    def healthy(self):
        return 330, {}

    def rolling(self):
        return 330, {15: self.update}

    def degraded(self):
        """One node goes down, then a second one, which loses the quorum; then both return."""
        lose, lose_majority = (lambda number=number: self.nodes[number].stop(kill=True) for number in (2, 1))
        return 630, {15: lose, 420: lose_majority, 510: lambda: self.start(1, 2)}

    def full(self):
        """All disks fill up, and are later freed."""
        fill, empty = ([getattr(node, step) for node in self.nodes] for step in ("fill_disk", "empty_disk"))
        return 450, {15: lambda: [step() for step in fill], 390: lambda: [step() for step in empty]}

    def run(self, state):
        seconds, steps = getattr(self, state)()
        self.start(*range(NODES))
        writer = threading.Thread(target=self.write)
        writer.start()
        try:
            time.sleep(WARM_UP_S)
            self.record(state, seconds, steps)
        finally:
            self.is_over.set()
            writer.join()

    def close(self):
        for node in self.nodes:
            node.stop(kill=True)
            subprocess.run(["umount", node.directory], check=True)


def main(program, directory, state):
    with tempfile.TemporaryDirectory() as scratch:
        recorder = Recorder(program, Path(scratch), Path(directory))
        try:
            recorder.run(state)
        finally:
            recorder.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
