"""The part of Confluent's registry API that serializers call. It stores schemas as they are sent, and checks none."""

import json
import ssl
import threading
from base64 import b64encode
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import unquote, urlsplit

from harness.commands import run

LOGIN = "ann:s/cret"
TOKEN = "a-bearer-token"
# Every version of every subject. Its place is its ID, counted from 1.
VERSIONS: list[dict] = []


def versions_of(subject):
    return [it for it in VERSIONS if it["subject"] == subject]


def find(method, path, sent):
    """Returns the versions that a request means, the best one last."""
    match method, path:
        case "GET", ["schemas", "ids", number]:
            return [it for it in VERSIONS if str(it["id"]) == number]
        case "GET", ["subjects", subject, "versions", version]:
            return [it for it in versions_of(subject) if version in ("latest", str(it["version"]))]
        case "POST", ["subjects", subject, *rest]:
            same = [it for it in versions_of(subject) if it["schema"] == sent["schema"]]
            if same or not rest:
                return same
            version = len(versions_of(subject)) + 1
            VERSIONS.append({**sent, "subject": subject, "version": version, "id": len(VERSIONS) + 1})
            return VERSIONS
    return []


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        sent = json.loads(self.rfile.read(int(self.headers.get("content-length", 0))) or "{}")
        path = [unquote(part) for part in urlsplit(self.path).path.split("/")[1:]]
        if self.headers["authorization"] not in (f"Basic {b64encode(LOGIN.encode()).decode()}", f"Bearer {TOKEN}"):
            self.answer(401, {"error_code": 401, "message": "Unauthorized"})
        elif found := find(self.command, path, sent):
            self.answer(200, found[-1])
        else:
            self.answer(404, {"error_code": 40403, "message": "Not found"})

    def do_POST(self):
        self.do_GET()

    def answer(self, status, content):
        body = json.dumps(content).encode()
        self.send_response(status)
        self.send_header("content-length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def serve(folder):
    """Starts the registry, and returns its address. Writes ca.pem, and own.pem with own.key for both sides."""
    request = "openssl req -x509 -days 2 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256"
    authority = "-subj /CN=ca -keyout ca.key -out ca.pem -addext keyUsage=keyCertSign"
    own = "-subj /CN=own -keyout own.key -out own.pem -CA ca.pem -CAkey ca.key"
    run(*f"{request} {authority}".split(), cwd=folder)
    run(*f"{request} {own} -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:false".split(), cwd=folder)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=folder / "ca.pem")
    context.load_cert_chain(folder / "own.pem", folder / "own.key")
    context.verify_mode = ssl.CERT_REQUIRED
    server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return f"https://127.0.0.1:{server.server_port}"
