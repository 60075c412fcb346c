import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { readFileSync } from "node:fs";
import { after, describe, it } from "node:test";
import { promisify } from "node:util";
import { Cluster, numbers, until } from "./cluster.mjs";
import { Relay } from "./relay.mjs";
import { Tidelog, bytesOf, headerOf } from "./source/tidelog.js";

const cluster = await Cluster.withLogins();
const [broker] = cluster.urls;
const valuesOf = (records) => records.map((record) => record.value);

/** Returns a client that ends with the test. Its `failures` are the statuses without a connection. */
function connect(t, options = {}) {
  const failures = [];
  const token = options.ticket ? undefined : cluster.token;
  const onStatus = (status) => status.connected || failures.push(status);
  const client = new Tidelog({ brokers: broker, token, onStatus, ...options });
  t.after(() => client.close());
  return Object.assign(client, { failures });
}

/** Returns a stream once it is live, with its `records`. */
function follow(client, topic, options = {}) {
  return new Promise((resolve, reject) => {
    const records = [];
    const stream = client.follow(topic, {
      key: "room",
      onRecord: (record) => records.push(record),
      onLive: () => resolve(Object.assign(stream, { records })),
      onError: reject,
      ...options,
    });
  });
}

async function receives(stream, values) {
  await until(() => valuesOf(stream.records).includes(values.at(-1)));
  assert.deepEqual(valuesOf(stream.records), values);
}

function streams() {
  it("carry text, JSON and bytes, with their sender", async (t) => {
    const topic = await cluster.topic();
    const client = connect(t, { ticket: () => cluster.ticket(topic) });
    const stream = await follow(client, topic);
    const bytes = Uint8Array.of(0, 255, 10);
    for (const value of [bytes, "é\r\n🌊", { id: 7 }, null]) {
      await client.publish(topic, { key: "room", value, headers: { kind: "note" } });
    }
    assert.ok(client.publishVolatile(topic, { key: "room", value: "typing" }));
    await receives(stream, ["\0\ufffd\n", "é\r\n🌊", '{"id":7}', null, "typing"]);
    const [first] = stream.records;
    assert.deepEqual([bytesOf(first), first.sender, headerOf(first, "kind")], [bytes, "ada", "note"]);
  });

  it("resume after a connection that has become silent", async (t) => {
    const topic = await cluster.topic();
    const relay = await Relay.start(t, broker);
    const client = connect(t, { brokers: relay.url, silenceMs: 2000 });
    const stream = await follow(client, topic);
    await until(() => relay.events.some(({ id }) => id === "probe"));
    relay.fallSilent();
    await cluster.write(topic, "room", numbers(0, 27));
    await receives(stream, numbers(0, 27));
    assert.match(client.failures[0].error.message, /is silent/);
  });

  it("report deleted records, and continue", async (t) => {
    const topic = await cluster.topic();
    const client = connect(t);
    const closed = await follow(client, topic);
    closed.close();
    await cluster.write(topic, "room", numbers(0, 5));
    await cluster.run(["topic", "delete-records", `${topic}/0`, "--before=3", "--yes"]);
    const resets = [];
    const stream = await follow(client, topic, { from: closed.cursor, onReset: ({ code }) => resets.push(code) });
    await receives(stream, ["3", "4"]);
    assert.deepEqual(resets, ["OFFSET_OUT_OF_RANGE"]);
    assert.deepEqual(closed.records, []);
  });

  it("leave a broker that keeps missing a leader", async (t) => {
    const topic = await cluster.topic();
    const relays = [await Relay.start(t, broker), await Relay.start(t, broker)];
    const client = connect(t, { brokers: relays.map(({ url }) => url) });
    const retries = [];
    const stream = await follow(client, topic, { onRetry: ({ code }) => retries.push(code) });
    const data = { code: "LEADER_NOT_AVAILABLE", message: "no leader", retriable: true };
    relays.find(({ events }) => events.length > 0).onEvent = ({ id }) => ({ id, event: "closed", data });
    await cluster.write(topic, "room", numbers(0, 3));
    await receives(stream, numbers(0, 3));
    assert.equal(retries[0], data.code);
  });

  it("say when a transaction holds their records back", async (t) => {
    const topic = await cluster.topic();
    const relay = await Relay.start(t, broker);
    const changes = [];
    await follow(connect(t, { brokers: relay.url }), topic, { onHeld: (held) => changes.push(held) });
    relay.onEvent = (event) => (event.event === "message" ? { ...event, event: "held", data: { held: true } } : event);
    await cluster.write(topic, "room", ["a"]);
    await until(() => changes.length === 1);
    // The next broker never saw the transaction, and so does not report its end.
    relay.cut();
    await until(() => changes.length === 2);
    assert.deepEqual(changes, [true, false]);
  });

  it("list the subjects in a room", async (t) => {
    const topic = await cluster.topic();
    const lists = {};
    const enter = (subject) => {
      const client = connect(t, { ticket: () => cluster.ticket(topic, { subject }) });
      return follow(client, topic, { onPresence: ({ count, subjects }) => (lists[subject] = `${count} ${subjects}`) });
    };
    const bob = await enter("bob");
    await enter("ada");
    await until(() => lists.ada === "2 ada,bob" && lists.bob === lists.ada);
    bob.close();
    await until(() => lists.ada === "1 ada");
  });
}

function corners() {
  it("a stream has its cursor before the first event", async (t) => {
    const topic = await cluster.topic();
    const client = connect(t);
    const { cursor } = await client.history(topic);
    for (const from of [cursor, "start"]) assert.equal(client.follow(topic, { from }).cursor, from);
  });

  it("a missing prefix does not select the whole topic", async (t) => {
    const client = connect(t);
    for (const prefix of [undefined, null]) {
      assert.throws(() => client.follow("any", { prefix }), TypeError);
      await assert.rejects(client.history("any", { prefix }), TypeError);
    }
  });

  it("a filter counts the values that it cannot read", async (t) => {
    const topic = await cluster.topic();
    const client = connect(t);
    await cluster.write(topic, "room", ["text", "more text"]);
    assert.equal((await client.history(topic, { filter: "value.id" })).unreadable, 2);
    const counts = [];
    const stream = await follow(client, topic, { filter: "value.id", onUnreadable: (count) => counts.push(count) });
    await cluster.write(topic, "room", ["text", '{"id":1}']);
    await receives(stream, ['{"id":1}']);
    await stream.older();
    assert.deepEqual(counts, [1, 2]);
  });

  it("a stream waits for its topic to be created again", async (t) => {
    const topic = await cluster.topic();
    const codes = [];
    const note = ({ code }) => codes.push(code);
    const stream = await follow(connect(t), topic, { onRetry: note, onReset: note });
    await cluster.run(["topic", "delete", topic, "--yes"]);
    await until(() => codes.includes("UNKNOWN_TOPIC_OR_PARTITION"));
    await cluster.topic({ name: topic });
    await cluster.write(topic, "room", ["new"]);
    await receives(stream, ["new"]);
    assert.ok(codes.includes("UNKNOWN_TOPIC_ID"));
  });

  it("a write refuses what JSON would drop, and takes a text that is cut within a character", async (t) => {
    const topic = await cluster.topic();
    const client = connect(t);
    for (const record of [{ value: NaN }, { value: new Date(NaN) }, { value: "", headers: new Headers({ a: "b" }) }]) {
      await assert.rejects(client.publish(topic, record), TypeError);
    }
    await client.publish(topic, { value: "🌊🌊".slice(0, 3) });
    assert.deepEqual(valuesOf((await client.history(topic)).records), ["🌊\ufffd"]);
  });
}

function history() {
  it("starts a stream with the last records, also across a reconnect, and pages back to the first", async (t) => {
    const topic = await cluster.topic({ partitions: 3 });
    const key = "room 7&+%é";
    for (let start = 0; start < 120; start += 40) {
      await cluster.write(topic, key, numbers(start, start + 40));
      await cluster.write(topic, "room-other", numbers(0, 100));
    }
    const relay = await Relay.start(t, broker);
    relay.onEvent = (event) => {
      if (event.data.value !== "90") return event;
      relay.onEvent = (later) => later;
      relay.cut();
    };
    const client = connect(t, { brokers: relay.url, ticket: () => cluster.ticket(topic) });
    const stream = await follow(client, topic, { key, last: 50 });
    await receives(stream, numbers(70, 120));
    assert.ok(stream.hasOlder);
    const pages = await Promise.all([stream.older(50), stream.older(50), stream.older(50)]);
    assert.deepEqual(pages.map(valuesOf), [numbers(20, 70), numbers(0, 20), []]);
    assert.ok(!stream.hasOlder);
  });

  it("joins short pages, and skips a broker that is down", async (t) => {
    const topic = await cluster.topic();
    await cluster.write(topic, "room", numbers(0, 12).map((number) => number.padEnd(200_000)));
    const relay = await Relay.start(t, broker);
    const other = await Relay.start(t, broker);
    const client = connect(t, { brokers: [relay.url, other.url] });
    await follow(client, topic);
    (relay.events.length > 0 ? relay : other).isDown = true;
    const trimmed = ({ records }) => records.map(({ value }) => value.trim());
    const page = await client.history(topic, { key: "room", last: 10 });
    assert.deepEqual(trimmed(page), numbers(2, 12));
    const older = await client.history(topic, { key: "room", before: page.before });
    assert.deepEqual([trimmed(older), older.before], [["0", "1"], null]);
    await cluster.write(topic, "room", ["new"]);
    await receives(await follow(client, topic, { from: page.cursor }), ["new"]);
  });
}

function outbox() {
  it("stores a record once when its answer is lost", async (t) => {
    const topic = await cluster.topic();
    const relay = await Relay.start(t, broker);
    relay.onEvent = (event) => (event.data.offset === 1 && !event.data.duplicate ? relay.cut() : event);
    const client = connect(t, { brokers: relay.url, ticket: () => cluster.ticket(topic) });
    const places = await Promise.all(["a", "b", "b"].map((value) => client.publish(topic, { key: "room", value })));
    assert.deepEqual(places[1], { partition: 0, offset: 1, duplicate: true });
    assert.deepEqual(await cluster.stored(topic), ["a", "b", "b"]);
  });

  it("stores a record once when another client repeats its key", async (t) => {
    const topic = await cluster.topic();
    for (const client of [connect(t), connect(t)]) await client.publish(topic, { value: "a" }, { idempotencyKey: "7" });
    assert.deepEqual(await cluster.stored(topic), ["a"]);
  });

  it("keeps the order beyond the rate of a ticket", async (t) => {
    const topic = await cluster.topic();
    const client = connect(t, { ticket: () => cluster.ticket(topic, { subject: "hasty" }) });
    await Promise.all(numbers(0, 70).map((value) => client.publish(topic, { key: "room", value })));
    assert.deepEqual(await cluster.stored(topic), numbers(0, 70));
  });

  it("continues after records that can never be stored", async (t) => {
    const topic = await cluster.topic();
    const client = connect(t, { ticket: () => cluster.ticket(topic) });
    const refuses = (key, value, code) => {
      return assert.rejects(client.publish(topic, { key, value }), { code, mayBeStored: false });
    };
    await Promise.all([
      refuses("private", "a", "TOPIC_AUTHORIZATION_FAILED"),
      refuses("room", "a".repeat(70_000), "BATCH_TOO_LARGE"),
      refuses("room", "€".repeat(70_000), "BATCH_TOO_LARGE"),
      refuses("🌊".slice(0, 1), "a", "INVALID_REQUEST"),
      client.publish(topic, { key: "room", value: "fine" }),
    ]);
    assert.deepEqual(await cluster.stored(topic), ["fine"]);
    assert.deepEqual(client.failures, []);
  });

  it("is bounded, and says which failed records may be stored", async (t) => {
    const topic = await cluster.topic();
    const relay = await Relay.start(t, broker);
    const client = connect(t, { brokers: relay.url });
    await follow(client, topic);
    relay.fallSilent();
    const writes = numbers(0, 1001).map((value) => client.publish(topic, { value }));
    client.close();
    const outcomes = (await Promise.allSettled(writes)).map(({ reason }) => `${reason.code} ${reason.mayBeStored}`);
    assert.deepEqual(outcomes, ["CLOSED true", ...Array(999).fill("CLOSED false"), "OUTBOX_FULL false"]);
    await assert.rejects(client.publish(topic, { value: "late" }), { code: "CLOSED" });
  });

  it("gives up after its timeout, with the cause", async (t) => {
    const client = connect(t, { token: "wrong", deliveryTimeoutMs: 50 });
    await until(() => client.failures.length > 0);
    const [{ error }] = client.failures;
    assert.equal(error.code, "AUTHENTICATION_FAILED");
    const failure = await client.publish("any", { value: "a" }).catch((reason) => reason);
    assert.deepEqual([failure.code, failure.mayBeStored], ["REQUEST_TIMED_OUT", false]);
    assert.ok(failure.message.endsWith(error.message), failure.message);
  });
}

function tickets() {
  it("are renewed on the open socket, also after a failed attempt", async (t) => {
    const topic = await cluster.topic();
    const relay = await Relay.start(t, broker);
    let calls = 0;
    // The tickets last longer than they say, so that a busy machine cannot let one expire.
    const ticket = async () => {
      calls += 1;
      if (calls === 2) return new Response("restarting", { status: 503 });
      return { ...(await (await cluster.ticket(topic)).json()), expires_ms: Date.now() + 2000 };
    };
    const client = connect(t, { brokers: relay.url, ticket });
    await until(() => relay.events.filter(({ id, event }) => id === "ticket" && event === "ok").length >= 2);
    assert.deepEqual(client.failures, []);
  });

  it("are requested ever more slowly after a ban, and nothing is lost when it ends", async (t) => {
    const topic = await cluster.topic();
    const subject = "mallory";
    let isBanned = false;
    const ticket = () => (isBanned ? new Response("banned", { status: 403 }) : cluster.ticket(topic, { subject }));
    const client = connect(t, { ticket });
    const stream = await follow(client, topic);
    isBanned = true;
    await cluster.request("tickets/revoke", JSON.stringify({ subject }));
    const { error } = await until(() => client.failures.find(({ retryMs }) => retryMs > 800));
    assert.equal(`${error.code}: ${error.message}`, "TICKET_REFUSED: the server for tickets has answered 403: banned");
    assert.ok(client.failures.length <= 5);
    await cluster.write(topic, "room", ["missed"]);
    isBanned = false;
    await client.publish(topic, { key: "room", value: "back" });
    await receives(stream, ["missed", "back"]);
  });

  it("bring new grants without a reconnect", async (t) => {
    const topic = await cluster.topic();
    let prefix = "other";
    const client = connect(t, { ticket: () => cluster.ticket(topic, { prefix }) });
    await assert.rejects(follow(client, topic), { code: "TOPIC_AUTHORIZATION_FAILED" });
    prefix = "room";
    await client.renewTicket();
    await follow(client, topic);
    assert.deepEqual(client.failures, []);
  });

  it("are told from a login page", async (t) => {
    const client = connect(t, { ticket: async () => new Response("<html>Sign in</html>") });
    const { error } = await until(() => client.failures[0]);
    assert.match(error.message, /^no ticket: expected the JSON of POST \/v1\/tickets/);
  });
}

function programs() {
  it("download the tested files from a broker, without a login", async () => {
    for (const name of ["tidelog.js", "tidelog-socket.io.js"]) {
      const served = await (await fetch(`${broker}/v1/${name}`)).text();
      assert.ok(served === readFileSync(`source/${name}`, "utf8"), `the broker serves another ${name}: build it again`);
    }
  });

  it("get an error for mistaken arguments", async (t) => {
    for (const brokers of [undefined, [], new URL(broker).host, `${broker},${broker}`]) {
      assert.throws(() => connect(t, { brokers }), /brokers/);
    }
    assert.throws(() => connect(t, { ticket: "text" }), /ticket must be a function/);
    assert.throws(() => connect(t, { silenceMs: "5s" }), /silenceMs must be/);
    const client = connect(t);
    assert.throws(() => client.follow("any", { onMessage() {} }), /onMessage is unknown/);
    assert.throws(() => client.follow("any", { key: undefined }), /key must be a string/);
    await assert.rejects(client.history("any", { keys: [] }), /keys a list/);
    await assert.rejects(client.history("any", { before: null }), /no older records/);
    await assert.rejects(client.publish("any", "text"), /expected { key, value, headers }/);
    await assert.rejects(client.publish("any", { value: new ArrayBuffer(1) }), /not ArrayBuffer/);
  });

  it("get further records after a handler has thrown, and end after close", async () => {
    const topic = await cluster.topic();
    await cluster.write(topic, "room", ["a", "b"]);
    const script = `
      import { Tidelog } from "./source/tidelog.js";
      process.on("uncaughtException", (error) => console.log(error.message));
      const client = new Tidelog({ brokers: "${broker}", token: process.env.TOKEN, silenceMs: 600000 });
      await client.publish("${topic}", { value: "c" });
      const onRecord = ({ value }) => { throw new Error(value); };
      client.follow("${topic}", { from: "start", onRecord, onLive: () => client.close() });`;
    const options = { env: { TOKEN: cluster.token }, timeout: 60_000 };
    const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", script], options);
    assert.equal(stdout, "a\nb\nc\n");
  });
}

describe("the client", () => {
  after(() => cluster.stop());

  describe("with a steady clock", { concurrency: true }, () => {
    for (const group of [streams, corners, history, outbox, tickets, programs]) describe(group.name, group);
  });

  it("does not resend a record after a sleep in which brokers may have forgotten it", async (t) => {
    const topic = await cluster.topic();
    const relay = await Relay.start(t, broker);
    relay.onEvent = () => {
      const wakingMs = Date.now() + 2 * 3_600_000;
      t.mock.method(Date, "now", () => wakingMs);
      relay.onEvent = (event) => event;
      relay.cut();
    };
    const write = connect(t, { brokers: relay.url }).publish(topic, { value: "a" });
    await assert.rejects(write, { code: "REQUEST_TIMED_OUT", mayBeStored: true });
  });
});
