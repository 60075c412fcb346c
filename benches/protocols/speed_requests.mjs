// One run of `web_speed.py requests`. Each connection has one request in flight. Requests are prepared bytes, as Node's
// own clients would cost more than the broker. Without `records`, it reads the topic again and again.
import { connect } from "node:net";
import { setTimeout as sleep } from "node:timers/promises";

const { way, port, topic, seconds, connections, records, rate } = JSON.parse(process.argv[2]);
const VALUE = "x".repeat(100);
const [DATA, HEADERS, SETTINGS, PING, WINDOW_UPDATE] = [0, 1, 4, 6, 8];
const [END_STREAM, ACK, END_HEADERS] = [1, 1, 4];
const bytes = (...parts) => Buffer.concat(parts.map((part) => Buffer.from(part)));
const word = (number) => [number >> 24, number >> 16, number >> 8, number];

// Returns a function that sends a request, and resolves to its number of records.
function http(socket) {
  const path = `/v1/topics/${topic}/records`;
  const head = (line, headers = "") => `${line} HTTP/1.1\r\nHost: localhost\r\n${headers}\r\n`;
  const [type, body] =
    records > 1 ? ["application/x-ndjson", `{"value":"${VALUE}"}\n`.repeat(records)] : ["text/plain", VALUE];
  const write = bytes(head(`POST ${path}`, `Content-Type: ${type}\r\nContent-Length: ${body.length}\r\n`), body);
  let [missing, lines, from, answered] = [0, 0, "start", null];
  socket.on("data", (chunk) => {
    let at = 0;
    if (missing === 0) {
      const answer = chunk.toString("latin1", 0, (at = chunk.indexOf("\r\n\r\n") + 4));
      if (!answer.startsWith("HTTP/1.1 200")) throw new Error(`${chunk}`);
      [missing, lines] = [Number(/content-length: (\d+)/.exec(answer)[1]), 0];
      if (!records) from = answer.includes("caught-up: true") ? "start" : /tidelog-cursor: (\S+)/.exec(answer)[1];
    }
    missing -= chunk.length - at;
    while (!records && (at = chunk.indexOf(10, at) + 1)) lines++;
    if (missing === 0) answered(records ?? lines);
  });
  return () => {
    socket.write(records ? write : head(`GET ${path}?limit=10000&from=${from}`));
    return new Promise((resolve) => (answered = resolve));
  };
}

// The same for ProduceRecords with ACKS_ALL. web_speed.py checks that the records are stored.
function grpc(socket) {
  const frame = (type, flags, stream, payload) =>
    bytes([...word(payload.length).slice(1), type, flags, ...word(stream)], payload);
  const field = (number, payload) => bytes([(number << 3) | 2, payload.length], payload);
  const message = bytes(field(1, field(2, topic)), [3 << 3, 3], ...Array(records).fill(field(4, field(2, VALUE))));
  const body = bytes([0], word(message.length), message);
  // HPACK: POST and http, then the authority, path and content type as literals.
  const literals = [[[1], "localhost"], [[4], "/tidelog.v1.Broker/ProduceRecords"], [[15, 16], "application/grpc"]];
  const headers = bytes([0x83, 0x86], ...literals.flatMap(([name, value]) => [name, [value.length], value]));
  let request = frame(HEADERS, END_HEADERS, 0, headers);
  for (let at = 0; at < body.length; at += 16384) {
    request = bytes(request, frame(DATA, at + 16384 < body.length ? 0 : END_STREAM, 0, body.subarray(at, at + 16384)));
  }
  let [rest, stream, answered] = [bytes(), -1, null];
  socket.write(bytes("PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", frame(SETTINGS, 0, 0, [])));
  socket.write(frame(WINDOW_UPDATE, 0, 0, word(2 ** 30)));
  socket.on("data", (chunk) => {
    rest = rest.length ? bytes(rest, chunk) : chunk;
    for (let end; rest.length >= 9 && rest.length >= (end = 9 + rest.readUIntBE(0, 3)); rest = rest.subarray(end)) {
      const [type, flags] = [rest[3], rest[4]];
      if (type === SETTINGS && flags !== ACK) socket.write(frame(SETTINGS, ACK, 0, []));
      if (type === PING) socket.write(frame(PING, ACK, 0, rest.subarray(9, end)));
      if (type === HEADERS && flags & END_STREAM) answered(records);
    }
  });
  return () => {
    stream += 2;
    for (let at = 0; at < request.length; at += 9 + request.readUIntBE(at, 3)) request.writeUInt32BE(stream, at + 5);
    socket.write(request);
    return new Promise((resolve) => (answered = resolve));
  };
}

// Connections settle for 200 ms, and warm up for a second.
const start = performance.now() + 1200;
const [end, latencies] = [start + 1000 * seconds, []];
let [total, measured] = [0, 0];

async function client(_, number) {
  const socket = connect({ host: "127.0.0.1", port, noDelay: true });
  const send = (way === "HTTP" ? http : grpc)(socket);
  await sleep(200);
  for (; performance.now() < end; number += connections) {
    // As in `tidelog bench`, a late request counts from the time when it was due. The error of the timer does not.
    let due = rate ? start - 1000 + (1000 * number) / rate : performance.now();
    if (due > performance.now()) due = await sleep(due - performance.now()).then(() => performance.now());
    const [count, now] = [await send(), performance.now()];
    total += count;
    if (now < start || now > end) continue;
    measured += count;
    latencies.push(now - due);
  }
  socket.destroy();
}

await Promise.all(Array.from({ length: connections }, client));
const sorted = Float64Array.from(latencies).sort();
const [p50, p99] = [0.5, 0.99].map((share) => sorted[Math.floor(share * sorted.length)]);
console.log(JSON.stringify({ total, "records/s": measured / seconds, "p50 ms": p50, "p99 ms": p99 }));
