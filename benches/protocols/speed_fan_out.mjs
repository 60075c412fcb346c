// One run of `web_speed.py fan-out`. For every server, one WebSocket publishes each message singly. Subscribers search
// their bytes for the number of each message, and fail on a gap or a repeat.
import { readFileSync } from "node:fs";
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

const { way, port, pid, tickets, seconds, rooms, members, rate, window } = JSON.parse(process.argv[2]);
const [MARK, DIGITS, BINS_PER_MS] = ["#msg=", 8, 100];
const UPGRADE =
  `Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: ${"A".repeat(22)}==`;
const buffer = Buffer.alloc(1 << 16);
const latencies = new Uint32Array(120_000 * BINS_PER_MS);
const messages = [];
let [completed, deliveries, end, subscribers] = [0, 0, 0, 0];

const get = (path, headers) => `GET ${path} HTTP/1.1\r\nHost: localhost\r\n${headers}\r\n\r\n`;

function frame(prefix, command) {
  const text = prefix + JSON.stringify(command);
  const size = text.length < 126 ? [0x80 | text.length] : [0xfe, text.length >> 8, text.length & 255];
  return Buffer.concat([Buffer.from([0x81, ...size, 0, 0, 0, 0]), Buffer.from(text)]);
}

// Returns pairs of what to send and what to wait for. The publisher has no room.
function handshake(room) {
  if (way === "Socket.IO") {
    return [[get("/socket.io/?EIO=4&transport=websocket", UPGRADE), '0{"sid"'], [frame("40", { room }), '40{"sid"']];
  }
  if (!room) return [[get("/v1/socket", UPGRADE), " 101 "]];
  const ticket = tickets[subscribers++ % tickets.length];
  if (way === "SSE") {
    return [[get(`/v1/topics/chat/events?key=${room}&ticket=${ticket}`, "Accept: text/event-stream"), "event: live"]];
  }
  const subscribe = frame("", { type: "subscribe", id: "s", topic: "chat", keys: [room] });
  return [[get(`/v1/socket?ticket=${ticket}`, UPGRADE), " 101 "], [subscribe, '"live"']];
}

// Connects a client, whose first message is number `next`.
async function open(room, next) {
  let [text, onText] = ["", null];
  function callback(size) {
    text += buffer.toString("latin1", 0, size);
    onText();
  }
  const socket = connect({ host: "127.0.0.1", port, noDelay: true, onread: { buffer, callback } });
  socket.on("end", () => socket.destroy(new Error(`the server has closed a connection: ${text}`)));
  for (const [request, answer] of handshake(room)) {
    socket.write(request);
    await new Promise((resolve) => (onText = () => text.includes(answer) && resolve()));
  }
  onText = () => {
    const [now, size] = [performance.now(), MARK.length + DIGITS];
    for (let at = 0; (at = text.indexOf(MARK, at)) >= 0 && at + size <= text.length; at += size, next += rooms) {
      if (Number(text.slice(at + MARK.length, at + size)) !== next) throw new Error(`expected ${next} in ${text}`);
      deliveries++;
      latencies[Math.floor((now - messages[next].sent) * BINS_PER_MS)]++;
      if (--messages[next].missing > 0) continue;
      completed++;
      if (window && now < end) publish();
    }
    text = text.slice(1 - size);
  };
  return socket;
}

function publish() {
  const [id, key] = [`${messages.length}`, `room-${messages.length % rooms}`];
  const value = (MARK + id.padStart(DIGITS, "0")).padEnd(100, "x");
  messages.push({ sent: performance.now(), missing: members });
  if (way === "Socket.IO") publisher.write(frame("42", ["publish", key, value]));
  else publisher.write(frame("", { type: "publish", id, topic: "chat", record: { key, value } }));
}

// Returns the server's user and system time in seconds.
const usage = () =>
  readFileSync(`/proc/${pid}/stat`, "utf8").split(") ")[1].split(" ").slice(11, 13).map((n) => n / 100);

function percentile(share) {
  let sum = 0;
  return latencies.findIndex((count) => (sum += count) >= share * deliveries) / BINS_PER_MS;
}

async function measure(seconds) {
  latencies.fill((deliveries = 0));
  const [server, client, start] = [usage(), process.cpuUsage(), performance.now()];
  end = start + 1000 * seconds;
  for (let number = 0; number < (window ?? rate * seconds); number++) {
    const early = rate ? start + (1000 * number) / rate - performance.now() : 0;
    if (early > 0) await sleep(early);
    publish();
  }
  while (completed < messages.length || performance.now() < end) await sleep(5);
  const [user, system] = usage().map((time, index) => time - server[index]);
  const [elapsed, own] = [(performance.now() - start) / 1000, process.cpuUsage(client)];
  return {
    "deliveries/processor s": deliveries / (user + system),
    "% in the kernel": (100 * system) / (user + system),
    "deliveries/s": deliveries / elapsed,
    "p50 ms": percentile(0.5),
    "p99 ms": percentile(0.99),
    "client % of a core": (own.user + own.system) / 1e4 / elapsed,
  };
}

const sockets = [];
for (let number = 0; number < rooms * members; number++) {
  sockets.push(open(`room-${number % rooms}`, number % rooms));
  await sockets.at(-100);
}
const [publisher] = await Promise.all([open(), ...sockets]);
await measure(1);
console.log(JSON.stringify(await measure(seconds)));
// A reset leaves no ports in TIME_WAIT, which would slow down later runs.
for (const socket of [publisher, ...sockets]) (await socket).resetAndDestroy();
