"""Brokers with an object store: MinIO on loopback, or a directory."""

from http.client import HTTPConnection
from pathlib import Path

from harness.cluster import Cluster
from harness.commands import run, until
from harness.ports import free_port

MIB = 1024 * 1024
GIB = 1024 * MIB
BUCKET = "tier"
USER = "tidelog"
PASSWORD = "tidelog-test-secret"


def install_minio():
    return run(Path(__file__).resolve().parent / "install", timeout=900).strip()


def request(port, method, path, body=None):
    """Returns the headers and the body of a response, which must be a success."""
    connection = HTTPConnection("127.0.0.1", port, timeout=120)
    try:
        connection.request(method, path, body)
        response = connection.getresponse()
        content = response.read()
    finally:
        connection.close()
    if response.status != 200:
        raise OSError(f"{method} {path}: {response.status} {content[:500]!r}")
    return response.headers, content


def answers(port, path):
    try:
        request(port, "GET", path)
    except OSError:
        return False
    return True


class TieredCluster(Cluster):
    """`minio` is the program, or None for a directory. With `disk_bytes`, each broker gets a tmpfs of that size."""

    def __init__(self, program, brokers, minio, disk_bytes=None, **configs):
        super().__init__(program, brokers, cleanup_interval_ms=500, tier_save_interval_ms=1000, **configs)
        self.minio = minio
        self.disk_bytes = disk_bytes
        self.mounts = []
        self.store_port = free_port()

    def set_up(self):
        self.start_store()
        if self.disk_bytes:
            for broker in self.ports:
                self.mount(self.home / str(broker))
        super().set_up()

    def start_store(self):
        folder = self.home / "store"
        (folder / BUCKET).mkdir(parents=True)
        if not self.minio:
            self.configure(tier_url=folder / BUCKET)
            return
        login = [f"MINIO_ROOT_USER={USER}", f"MINIO_ROOT_PASSWORD={PASSWORD}"]
        offline = ["MINIO_UPDATE=off", "MINIO_BROWSER=off", "MINIO_CALLHOME_ENABLE=off"]
        server = [self.minio, "server", "--quiet", "--address", f"127.0.0.1:{self.store_port}", folder]
        self.start("minio", "env", "-i", f"HOME={self.home}", *login, *offline, *server)
        until("MinIO serves", lambda: answers(self.store_port, "/minio/health/cluster"))
        credentials = self.home / "credentials"
        credentials.write_text(f"AWS_ACCESS_KEY_ID={USER}\nAWS_SECRET_ACCESS_KEY={PASSWORD}\n")
        self.configure(tier_url=f"s3://{BUCKET}/logs", tier_credentials=f"file:{credentials}")
        self.use_endpoint(self.store_port)

    def use_endpoint(self, port):
        """Sets where brokers find the store from their next start on."""
        self.configure(tier_endpoint=f"http://127.0.0.1:{port}")

    def mount(self, folder):
        folder.mkdir()
        run("mount", "-t", "tmpfs", "-o", f"size={self.disk_bytes},mode=700", "tmpfs", folder)
        self.mounts.append(folder)

    def tear_down(self):
        while self.mounts:
            run("umount", self.mounts.pop())
        super().tear_down()

    def create(self, topic, partitions, **configs):
        """Creates a tiered topic."""
        flags = [f"--config={key}={value}" for key, value in {"tiered": "true", **configs}.items()]
        self.tidelog("topic", "create", topic, "--partitions", partitions, *flags)

    def total(self, topic, field):
        """Sums a field of `topic describe` about tiered storage over the partitions."""
        return sum(it[field] for it in self.objects("tier", "topic", "describe", topic))

    def upload_all(self, topic, count):
        """Seals the active segments, and waits until the store has `count` records."""
        self.tidelog("topic", "alter", topic, "--config", "segment_ms=1000")
        until("all records are uploaded", lambda: self.total(topic, "uploaded_end_offset") == count, 600)
        self.tidelog("topic", "alter", topic, "--config", "segment_ms=3600000")
