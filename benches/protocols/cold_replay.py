"""Measures a replay from the object store beside plain parallel GETs, and what the replay costs a producer.

One broker, MinIO and the loads share the machine. The topic has records of 1 KiB, and none of them
is on the broker. curl downloads the same objects in ranges: of a chunk's size, and in larger ones. The ratio is to
the faster of the two. The producer writes 1,000 records a second to a topic that is not tiered.

The second column has a proxy that delays each GET. Cells are the median and the range of the rounds.
"""

import argparse
import math
import os
import random
import socket
import socketserver
import statistics
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from xml.etree import ElementTree

sys.path.append(str(Path(__file__).resolve().parents[2] / "tests"))
sys.path.append(str(Path(__file__).resolve().parents[2] / "tests/interop/s3"))
from harness.commands import run, until
from tiered import BUCKET, MIB, PASSWORD, USER, TieredCluster, install_minio

DELAY_MS = 30
# As many as a broker runs for one consumer.
PARALLEL_GETS = 24
RANGES_MIB = (1, 8)
SIGNED = f"""aws-sigv4 = "aws:amz:us-east-1:s3"
user = "{USER}:{PASSWORD}"
header = "x-amz-content-sha256: UNSIGNED-PAYLOAD"
noproxy = "*"
fail
"""


class DelayingProxy(socketserver.ThreadingTCPServer):
    daemon_threads = True
    request_queue_size = 128

    def __init__(self, store_port):
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self.store_port = store_port
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, client, _address):
        with socket.create_connection(("127.0.0.1", self.store_port)) as store:
            for side in client, store:
                side.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            responses = threading.Thread(target=forward, args=(store, client), daemon=True)
            responses.start()
            with suppress(OSError):
                while received := client.recv(65536):
                    # Neither client sends a request before it has the last response.
                    if received.startswith(b"GET "):
                        time.sleep(DELAY_MS / 1000)
                    store.sendall(received)
            with suppress(OSError):
                store.shutdown(socket.SHUT_RDWR)
            responses.join()


def forward(source, target):
    buffer = memoryview(bytearray(MIB))
    with suppress(OSError):
        while length := source.recv_into(buffer):
            target.sendall(buffer[:length])
    with suppress(OSError):
        target.shutdown(socket.SHUT_RDWR)


def curl(requests):
    flags = ["--disable", "--no-progress-meter", "--parallel", "--parallel-immediate", "--parallel-max", PARALLEL_GETS]
    return run("curl", *flags, "--config", "-", input="next\n".join(SIGNED + request for request in requests))


def even_mib(partitions):
    """Returns the smallest size that gives all partitions the same number of runs."""
    return partitions // math.gcd(partitions, 16)


def fill(cluster, partitions, size_mib):
    """Writes the topic `cold`, and returns the size of each of its objects."""
    cluster.create("cold", partitions, local_retention_bytes=0)
    file = cluster.home / "records"
    # Each partition gets runs of 64 records, which share a batch.
    file_mib = even_mib(partitions)
    lines = (f"{number // 64 % partitions}={random.randbytes(512).hex()}\n" for number in range(1024 * file_mib))
    file.write_text("".join(lines))
    cluster.tidelog("produce", "cold", "--format", "%p=%v", *[file] * (size_mib // file_mib))
    cluster.upload_all("cold", 1024 * size_mib)
    until("the broker has no record", lambda: cluster.total("cold", "local_start_offset") == 1024 * size_mib)
    os.sync()
    listing = ElementTree.fromstring(curl([f"url = http://127.0.0.1:{cluster.store_port}/{BUCKET}\n"]))
    assert listing.findtext("{*}IsTruncated") == "false"
    sizes = {it.findtext("{*}Key", ""): int(it.findtext("{*}Size", "")) for it in listing.findall("{*}Contents")}
    return {key: size for key, size in sizes.items() if "/data/" in key}


def plain_speed(port, objects, range_bytes):
    requests = [
        f"url = http://127.0.0.1:{port}/{BUCKET}/{key}\nrange = {start}-{start + range_bytes - 1}\n"
        'output = /dev/null\nwrite-out = "%{size_download} "\n'
        for key, size in objects.items()
        for start in range(0, size, range_bytes)
    ]
    begun = time.monotonic()
    received = sum(map(int, curl(requests).split()))
    assert received == sum(objects.values())
    return received / (time.monotonic() - begun) / 1e6


def downloaded(cluster):
    return cluster.metrics(1)["tier_downloaded_bytes_total"]


def replay_speed(cluster, size_mib):
    """Times one pass from the start of its process, as for curl. It decodes each record. Also counts its downloads."""
    before = downloaded(cluster)
    requests_before = cluster.metrics(1)["tier_requests_total"]
    begun = time.monotonic()
    marks = cluster.tidelog("consume", "cold", "--offsets", "0:end", "--format", ".")
    seconds = time.monotonic() - begun
    assert len(marks) == 1024 * size_mib
    assert downloaded(cluster) - before >= size_mib * MIB, "a part of the replay came from the cache"
    return {
        "replay, MB/s": size_mib * MIB / seconds / 1e6,
        "downloaded / size (aim: at most 1.2)": (downloaded(cluster) - before) / (size_mib * MIB),
        "requests for each GiB": (cluster.metrics(1)["tier_requests_total"] - requests_before) * 1024 / size_mib,
    }


def producer_p50(cluster, seconds):
    load = f"--topic live --partitions 1 --keep --rate 1000 --warm-up 1 --duration {seconds}"
    [result] = cluster.objects("bench", "bench", "produce", *load.split())
    assert result["failed"] == 0
    return result["latency_ms"]["p50"]


def p50_during_replay(cluster, seconds):
    before = downloaded(cluster)
    replay = cluster.start("replay", *cluster.command("bench", "consume", "--topic", "cold", "--duration", "1h"))
    until("the replay downloads", lambda: downloaded(cluster) > before + MIB)
    p50 = producer_p50(cluster, seconds)
    assert replay.poll() is None, "the replay has ended early"
    replay.kill()
    replay.wait()
    return p50


def turn(cluster, port, objects, options):
    cluster.use_endpoint(port)
    # The restart also empties the cache.
    cluster.restart(1)
    plain = {f"GETs of {size} MiB, MB/s": plain_speed(port, objects, size * MIB) for size in RANGES_MIB}
    replay = replay_speed(cluster, options.mib)
    alone = producer_p50(cluster, options.seconds)
    meanwhile = p50_during_replay(cluster, options.seconds)
    return {
        **plain,
        **replay,
        "replay / GETs (aim: at least 0.6)": replay["replay, MB/s"] / max(plain.values()),
        "producer's p50 alone, ms": alone,
        "producer's p50 during a replay, ms": meanwhile,
        "during / alone (aim: at most 2)": meanwhile / alone,
    }


def spread(values):
    digits = 0 if min(values) >= 20 else 2
    return f"{statistics.median(values):.{digits}f} ({min(values):.{digits}f} to {max(values):.{digits}f})"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("tidelog", help="the program, a release build")
    parser.add_argument("--rounds", type=int, default=5, help="default: 5")
    parser.add_argument("--mib", type=int, default=2048, help="size of the topic, from 256 to 8192 (default: 2048)")
    parser.add_argument("--partitions", type=int, default=1, help="from 1 to 200 (default: 1)")
    parser.add_argument("--seconds", type=int, default=4, help="length of a producer's turn (default: 4)")
    options = parser.parse_args()
    if not 256 <= options.mib <= 8192 or min(options.rounds, options.seconds) < 1:
        parser.error("--mib must be from 256 to 8192, and --rounds and --seconds at least 1")
    if not 1 <= options.partitions <= 200:
        parser.error("--partitions must be from 1 to 200")
    options.mib -= options.mib % even_mib(options.partitions)
    rows: dict[str, dict[str, list[float]]] = {}
    with TieredCluster(options.tidelog, 1, install_minio()) as cluster:
        objects = fill(cluster, options.partitions, options.mib)
        proxy = DelayingProxy(cluster.store_port)
        ports = {"MinIO": cluster.store_port, f"{DELAY_MS} ms for each request": proxy.server_address[1]}
        # An uncounted pass warms up the store.
        plain_speed(cluster.store_port, objects, MIB)
        for _ in range(options.rounds):
            for column, port in ports.items():
                figures = turn(cluster, port, objects, options)
                print(f"{column}:", figures, file=sys.stderr)
                for row, figure in figures.items():
                    rows.setdefault(row, {}).setdefault(column, []).append(figure)
    print(f"| | {' | '.join(ports)} |\n|---|---|---|")
    for row, columns in rows.items():
        print(f"| {row} | {' | '.join(map(spread, columns.values()))} |")


if __name__ == "__main__":
    main()
