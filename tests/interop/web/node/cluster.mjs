// Temporary brokers, on free ports of the loopback interface.

import assert from "node:assert/strict";
import { execFile, spawn } from "node:child_process";
import { randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { setTimeout as delay } from "node:timers/promises";
import { promisify } from "node:util";

const PROGRAM = process.env.TESTED_TIDELOG;

/** Polls until a condition has a true value, and returns that. */
export async function until(condition) {
  const deadline = performance.now() + 60_000;
  for (;;) {
    const value = await condition();
    if (value) return value;
    assert.ok(performance.now() < deadline, `timed out waiting for ${condition}`);
    await delay(10);
  }
}

/** Returns the numbers from `start` to before `end`, as texts. */
export function numbers(start, end) {
  return Array.from({ length: end - start }, (_, index) => String(start + index));
}

export class Cluster {
  /** Each has `id`, `child`, `address` and `url`. */
  brokers = [];
  /** The admin's, if the cluster requires logins. */
  token;
  #home = mkdtempSync(join(tmpdir(), "tidelog-"));
  #topics = 0;

  constructor() {
    process.on("exit", () => this.stop());
    // The test runner ends a file that hangs with this signal.
    process.on("SIGTERM", () => process.exit(1));
  }

  /** Starts brokers that require no logins. */
  static async open(count) {
    const cluster = new Cluster();
    while (cluster.brokers.length < count) await cluster.#serve({});
    await until(async () => (await cluster.objects("member", "cluster", "members")).length === count);
    await cluster.run(["cluster", "health", "--exit-when-healthy", "--timeout=120"]);
    return cluster;
  }

  /** Starts one broker that requires logins. */
  static async withLogins() {
    const cluster = new Cluster();
    const password = randomUUID();
    const file = join(cluster.#home, "password");
    writeFileSync(file, password, { mode: 0o600 });
    await cluster.#serve({ TIDELOG_ADMIN_PASSWORD_FILE: file });
    await cluster.run(["login", "--user=admin", "--password-stdin"], password);
    await cluster.run(["token", "create", "admin", `--out=${file}.token`]);
    cluster.token = readFileSync(`${file}.token`, "utf8").trim();
    return cluster;
  }

  get urls() {
    return this.brokers.filter(({ child }) => !child.killed).map(({ url }) => url);
  }

  /** Runs a command, and returns its output. */
  async run(words, input) {
    const env = { HOME: this.#home, TIDELOG_BOOTSTRAP: this.urls.map((url) => new URL(url).host).join(",") };
    const running = promisify(execFile)(PROGRAM, words, { env });
    running.child.stdin.end(input);
    return (await running).stdout;
  }

  /** Returns the objects of one type that a command prints. */
  async objects(type, ...words) {
    const lines = (await this.run([...words, "--output=json"])).trim().split("\n");
    return lines.map((line) => JSON.parse(line)).filter((object) => object.type === type);
  }

  /** Creates a topic, and returns its name. */
  async topic({ partitions = 1, name = `topic-${this.#topics++}` } = {}) {
    await this.run(["topic", "create", name, `-p${partitions}`, `-r${this.urls.length}`]);
    return name;
  }

  /** Sends a request as the admin. With a body, it is a POST. */
  async request(path, body, headers = {}) {
    const login = this.token && { authorization: `Bearer ${this.token}` };
    const method = body ? "POST" : "GET";
    const response = await fetch(`${this.urls[0]}/v1/${path}`, { method, body, headers: { ...login, ...headers } });
    if (!response.ok) assert.fail(await response.text());
    return response;
  }

  async write(topic, key, values) {
    const lines = values.map((value) => JSON.stringify({ key, value })).join("\n");
    await (await this.request(`topics/${topic}/records`, lines, { "content-type": "application/x-ndjson" })).text();
  }

  /** Returns the values in a small topic of one partition. */
  async stored(topic) {
    const page = await (await this.request(`topics/${topic}/records.json`)).json();
    assert.ok(page.caught_up);
    return page.records.map((record) => record.value);
  }

  ticket(topic, { subject = "ada", prefix = "room", lifetime = "10m" } = {}) {
    const grants = [{ topic, prefix, read: true, write: true, presence: true }];
    return this.request("tickets", JSON.stringify({ subject, lifetime, grants }));
  }

  stop() {
    for (const { child } of this.brokers) child.kill("SIGKILL");
    rmSync(this.#home, { recursive: true, force: true, maxRetries: 10 });
  }

  async #serve(configs) {
    const id = this.brokers.length + 1;
    const flags = [`--node-id=${id}`, `--data-dir=${this.#home}/${id}`, "--listen=127.0.0.1:0", "--http=127.0.0.1:0"];
    if (id > 1) flags.push(`--join=${this.brokers[0].address}`);
    const env = { HOME: this.#home, TIDELOG_LOG: "error", TIDELOG_DISK_RESERVE_BYTES: "0", ...configs };
    const child = spawn(PROGRAM, ["serve", ...flags, "--output=json"], { env, stdio: ["ignore", "pipe", "inherit"] });
    const broker = { id, child };
    this.brokers.push(broker);
    const lines = createInterface(child.stdout);
    const [line] = await Promise.race([once(lines, "line"), once(lines, "close")]);
    assert.ok(line, `broker ${id} has not started`);
    broker.address = JSON.parse(line).address;
    broker.url = `http://${broker.address}`;
  }
}
