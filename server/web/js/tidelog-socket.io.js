// An adapter with which Socket.IO servers share their rooms through a Tidelog topic. The guide is docs/develop/browsers.md.
//
// All servers write and follow one key. A value is a JSON array of the library's cluster messages. A long array is
// split over several records, with the headers `part` (from 0) and `parts`. The header `server` names the writer.

import { Buffer } from "node:buffer";
import { randomUUID } from "node:crypto";
import { setTimeout as delay } from "node:timers/promises";
import { ClusterAdapterWithHeartbeat, MessageType } from "socket.io-adapter";

/**
 * @import { Namespace } from "socket.io"
 * @import { Adapter, BroadcastOptions, ClusterMessage, ClusterResponse } from "socket.io-adapter"
 * @import { StoredRecord, Stream, Tidelog, TidelogError } from "./tidelog.js"
 */

/**
 * @typedef {object} AdapterOptions
 * @property {string} [topic] Default: `socket.io`.
 * @property {string} [key] Servers with the same key share their rooms. Default: `socket.io`.
 * @property {number} [heartbeatInterval] The milliseconds between a server's signs of life. Default: 5,000.
 * @property {number} [heartbeatTimeout] After this many without one, others stop waiting for it. Default: 10,000.
 * @property {(error: Error) => void} [onError] Reports messages that are lost or delayed. Default: the console.
 */

/** A character takes at most three bytes, so such a record fits a command and a batch of 1 MiB. */
const RECORD_CHARACTERS_MAX = 256 * 1024;
/** For a topic with a lower `batch_bytes_max`, records shrink down to this. */
const RECORD_CHARACTERS_MIN = 256;
/** Bounds the messages that wait for a broker, and thereby each single one. */
const QUEUE_CHARACTERS_MAX = 64 * 1024 * 1024;
/** How long the first parts of a message wait for the next. No writer tries longer. */
const PART_TIMEOUT_MS = 1_800_000;
/** The pause after an error that only an operator can end, such as a missing topic. */
const FOLLOW_AGAIN_MS = 2000;
/** How long `io.close()` waits for the last messages to be stored. */
const CLOSE_TIMEOUT_MS = 5000;

/** The library expects no answers from a sender with this ID. */
const EMITTER_UID = "emitter";

/** The messages that complete a request, which a closed adapter still needs. */
const ANSWER_TYPES = new Set([
  MessageType.FETCH_SOCKETS_RESPONSE,
  MessageType.SERVER_SIDE_EMIT_RESPONSE,
  MessageType.BROADCAST_CLIENT_COUNT,
  MessageType.BROADCAST_ACK,
  MessageType.ADAPTER_CLOSE,
]);
/** How long a closed adapter gets answers. */
const ANSWERS_AFTER_CLOSE_MS = 60_000;

/** Binary data is a string of Base64 after this mark. A text that starts with the mark gets a second one. */
const MARK = "~";

/** @type {Required<AdapterOptions>} */
const DEFAULTS = {
  topic: "socket.io",
  key: "socket.io",
  heartbeatInterval: 5000,
  heartbeatTimeout: 10_000,
  onError: (error) => console.error(`tidelog: ${error.message}`),
};

/**
 * Returns the value for the option `adapter` of a Socket.IO server. Close the client after the server.
 * @param {Tidelog} tidelog
 * @param {AdapterOptions} [options]
 * @returns {(namespace: Namespace) => Adapter}
 */
export function createAdapter(tidelog, options = {}) {
  if (typeof tidelog?.follow !== "function") throw new TypeError("the first argument must be a Tidelog client");
  const given = Object.entries(options).filter(([, value]) => value !== undefined);
  for (const [name] of given) {
    if (!(name in DEFAULTS)) throw new TypeError(`${name} is unknown; expected { ${Object.keys(DEFAULTS).join(", ")} }`);
  }
  const settings = { ...DEFAULTS, ...Object.fromEntries(given) };
  /** @type {WeakMap<object, Bus>} By server. */
  const buses = new WeakMap();
  // Socket.IO calls this with `new`, which an arrow function does not allow.
  return function (namespace) {
    if (namespace.server._opts.connectionStateRecovery) {
      throw new TypeError("the Tidelog adapter does not support connectionStateRecovery");
    }
    const bus = buses.get(namespace.server) ?? new Bus(tidelog, settings);
    buses.set(namespace.server, bus);
    return new TidelogAdapter(namespace, bus, settings);
  };
}

/**
 * The adapter of one namespace.
 *
 * The base class acts on a server's own sockets only after it has published. This class acts at once, so that a socket
 * gets a broadcast that precedes its `leave` or `disconnect`, and so that local rooms work without brokers.
 */
class TidelogAdapter extends ClusterAdapterWithHeartbeat {
  #bus;
  #isClosed = false;

  /**
   * @param {Namespace} namespace
   * @param {Bus} bus
   * @param {Required<AdapterOptions>} settings
   */
  constructor(namespace, bus, { heartbeatInterval, heartbeatTimeout }) {
    super(namespace, { heartbeatInterval, heartbeatTimeout });
    this.#bus = bus;
    bus.add(this);
    super.init();
  }

  /** Does nothing. The constructor starts the heartbeats, because Socket.IO 4.8.0 never calls this. */
  init() {}

  /**
   * @param {unknown} packet
   * @param {BroadcastOptions} options
   */
  broadcast(packet, options) {
    return super.broadcast(packet, this.#forward(MessageType.BROADCAST, options, { packet }));
  }

  /**
   * @param {BroadcastOptions} options
   * @param {string[]} rooms
   */
  addSockets(options, rooms) {
    return super.addSockets(this.#forward(MessageType.SOCKETS_JOIN, options, { rooms }), rooms);
  }

  /**
   * @param {BroadcastOptions} options
   * @param {string[]} rooms
   */
  delSockets(options, rooms) {
    return super.delSockets(this.#forward(MessageType.SOCKETS_LEAVE, options, { rooms }), rooms);
  }

  /**
   * @param {BroadcastOptions} options
   * @param {boolean} close
   */
  disconnectSockets(options, close) {
    return super.disconnectSockets(this.#forward(MessageType.DISCONNECT_SOCKETS, options, { close }), close);
  }

  async close() {
    super.close();
    this.#isClosed = true;
    await this.#bus.remove(this);
  }

  /**
   * Returns no offset, which only the recovery of connections would use.
   * @param {ClusterMessage} message
   */
  async doPublish(message) {
    this.#send(message);
    return "";
  }

  /**
   * All servers get a response, and ignore it unless they know its request.
   * @param {string} _requester
   * @param {ClusterResponse} response
   */
  async doPublishResponse(_requester, response) {
    this.#send(response);
  }

  /**
   * Handlers of `disconnect` may emit after `close`. With its own ID, the adapter would count as a server again.
   * @param {ClusterMessage | ClusterResponse} message
   */
  #send(message) {
    this.#bus.send(this.#isClosed ? { ...message, uid: EMITTER_UID } : message);
  }

  /**
   * Sends an operation to the other servers, and returns the options for its local part.
   * @param {MessageType} type
   * @param {BroadcastOptions} options
   * @param {object} fields
   */
  #forward(type, options, fields) {
    const { rooms, except = [], flags } = options;
    const opts = { rooms: [...rooms], except: [...except], flags };
    if (!flags?.local) this.publish(/** @type {ClusterMessage} */ ({ type, data: { ...fields, opts } }));
    return { ...options, flags: { ...flags, local: true } };
  }
}

/** Carries the messages of all namespaces of one server, in their order. */
class Bus {
  #tidelog;
  #settings;
  #server = randomUUID();
  /** @type {Map<string, TidelogAdapter>} By namespace. */
  #adapters = new Map();
  /** @type {Map<string, Set<TidelogAdapter>>} The recently closed adapters, by namespace. */
  #closed = new Map();
  /** @type {Map<string, { nsp: string, seenMs: number }>} The other servers' adapters by ID, longest silent first. */
  #peers = new Map();
  #createdMs = performance.now();
  #recordCharacters = RECORD_CHARACTERS_MAX;
  /** @type {Stream | undefined} */
  #stream;
  /** @type {NodeJS.Timeout | undefined} */
  #followTimer;
  /** @type {Promise<unknown>} Ends after all batches. The first waits for the stream, which must get its answers. */
  #written;
  /** @type {{ messages: string[], characters: number } | undefined} The batch that still takes messages. */
  #batch;
  #queuedCharacters = 0;
  /** @type {Map<string, { parts: string[], characters: number, timer: NodeJS.Timeout }>} By writing server. */
  #incomplete = new Map();

  /**
   * @param {Tidelog} tidelog
   * @param {Required<AdapterOptions>} settings
   */
  constructor(tidelog, settings) {
    this.#tidelog = tidelog;
    this.#settings = settings;
    // The stream may start long after the server. A relative time does not depend on this machine's clock.
    const sinceCreation = () => `@-${Math.ceil(performance.now() - this.#createdMs)}ms`;
    this.#written = new Promise((resolve) => this.#follow(sinceCreation, () => resolve(undefined)));
  }

  /** @param {TidelogAdapter} adapter */
  add(adapter) {
    this.#adapters.set(adapter.nsp.name, adapter);
    // The first handler of a dynamic namespace runs before any server has answered its heartbeat.
    this.#forgetSilentPeers();
    for (const [uid, { nsp }] of this.#peers) {
      if (nsp === adapter.nsp.name) adapter.onMessage({ type: MessageType.HEARTBEAT, uid, nsp });
    }
  }

  /**
   * Stops the messages to an adapter. After the last adapter, waits for the writes, and ends the stream.
   * @param {TidelogAdapter} adapter
   */
  async remove(adapter) {
    if (this.#adapters.get(adapter.nsp.name) !== adapter) return;
    this.#adapters.delete(adapter.nsp.name);
    this.#keepForAnswers(adapter);
    if (this.#adapters.size > 0) return;
    const done = new AbortController();
    const isLate = await Promise.race([this.#written, delay(CLOSE_TIMEOUT_MS, true, { signal: done.signal })]);
    done.abort();
    clearTimeout(this.#followTimer);
    this.#stream?.close();
    if (isLate) this.#report("the last messages may not reach the other servers", "no broker has confirmed them");
  }

  /**
   * Socket.IO closes an empty dynamic namespace before the last `disconnect` handler, which may still make requests.
   * @param {TidelogAdapter} adapter
   */
  #keepForAnswers(adapter) {
    const { name } = adapter.nsp;
    const closed = this.#closed.get(name) ?? new Set();
    this.#closed.set(name, closed.add(adapter));
    const forget = () => {
      closed.delete(adapter);
      if (closed.size === 0) this.#closed.delete(name);
    };
    setTimeout(forget, ANSWERS_AFTER_CLOSE_MS).unref();
  }

  /**
   * Queues a message. Those that arrive during a write share the next record, and so its sync.
   * @param {ClusterMessage | ClusterResponse} message
   */
  send(message) {
    let text;
    try {
      text = JSON.stringify(message, markBinary);
      if (this.#queuedCharacters + text.length > QUEUE_CHARACTERS_MAX) throw new Error("the queue of 64 MiB is full");
    } catch (error) {
      return this.#report("a message is not sent to the other servers", error);
    }
    const characters = text.length + ",".length;
    if (!this.#batch || this.#batch.characters + characters >= RECORD_CHARACTERS_MAX) this.#batch = this.#nextBatch();
    this.#batch.messages.push(text);
    this.#batch.characters += characters;
    this.#queuedCharacters += characters;
  }

  /** Returns an empty batch, which is written after the earlier ones. */
  #nextBatch() {
    const batch = { messages: [], characters: 0 };
    this.#written = this.#written.then(async () => {
      if (this.#batch === batch) this.#batch = undefined;
      try {
        await this.#write(`[${batch.messages.join(",")}]`);
      } catch (error) {
        this.#report(`${batch.messages.length} messages may not reach the other servers`, error);
      }
      this.#queuedCharacters -= batch.characters;
    });
    return batch;
  }

  /**
   * Starts over with smaller records if one is too large. Readers drop the earlier parts.
   * @param {string} text
   */
  async #write(text) {
    for (;;) {
      try {
        return await this.#writeParts(split(text, this.#recordCharacters));
      } catch (error) {
        const { code, mayBeStored } = /** @type {TidelogError} */ (error);
        if (code !== "BATCH_TOO_LARGE" || mayBeStored || this.#recordCharacters <= RECORD_CHARACTERS_MIN) throw error;
        this.#recordCharacters /= 2;
      }
    }
  }

  /** @param {string[]} parts */
  async #writeParts(parts) {
    const { topic, key } = this.#settings;
    for (const [part, value] of parts.entries()) {
      const headers = { server: this.#server, part: String(part), parts: String(parts.length) };
      await this.#tidelog.publish(topic, { key, value, headers });
    }
  }

  /**
   * @param {() => string} from
   * @param {() => void} onLive
   */
  #follow(from, onLive) {
    const { topic, key } = this.#settings;
    /** @param {unknown} error */
    const report = (error) => this.#report(`cannot follow topic ${topic}`, error);
    try {
      this.#stream = this.#tidelog.follow(topic, {
        key,
        from,
        onLive,
        onRecord: (record) => this.#receive(record),
        onReset: (error) => this.#report("messages of other servers are lost", error),
        onRetry: report,
        onError: (error) => {
          const cursor = this.#stream?.cursor;
          const next = cursor?.startsWith("c_") ? () => cursor : from;
          this.#followTimer = setTimeout(() => this.#follow(next, onLive), FOLLOW_AGAIN_MS);
          report(error);
        },
      });
    } catch (error) {
      report(error);
    }
  }

  /** @param {StoredRecord} record */
  #receive(record) {
    const what = `cannot handle the record at offset ${record.offset} of partition ${record.partition}`;
    /** @type {ClusterMessage[]} */
    let messages;
    try {
      messages = [...JSON.parse(this.#assemble(record) ?? "[]")];
    } catch (error) {
      return this.#report(what, error);
    }
    for (const message of messages) {
      try {
        this.#notePeer(message);
        this.#deliver(message);
      } catch (error) {
        this.#report(what, error);
      }
    }
  }

  /** @param {ClusterMessage} message */
  #deliver(message) {
    const open = this.#adapters.get(message.nsp);
    const closed = ANSWER_TYPES.has(message.type) ? this.#closed.get(message.nsp) : undefined;
    if (!open && !closed) return;
    const restored = restoreBinary(message);
    open?.onMessage(restored);
    for (const adapter of closed ?? []) adapter.onMessage(restored);
  }

  /** @param {ClusterMessage} message */
  #notePeer({ uid, nsp, type }) {
    this.#peers.delete(uid);
    if (type !== MessageType.ADAPTER_CLOSE) this.#peers.set(uid, { nsp, seenMs: performance.now() });
    this.#forgetSilentPeers();
  }

  #forgetSilentPeers() {
    for (const [uid, { seenMs }] of this.#peers) {
      if (performance.now() - seenMs <= this.#settings.heartbeatTimeout) break;
      this.#peers.delete(uid);
    }
  }

  /**
   * Returns another server's value, if this record completes it.
   * @param {StoredRecord} record
   */
  #assemble({ headers, value }) {
    const { server, part, parts: count } = Object.fromEntries(headers.map((header) => [header.key, header.value]));
    const partsMax = QUEUE_CHARACTERS_MAX / RECORD_CHARACTERS_MIN + 1;
    if (!server || value === null || !(Number(count) <= partsMax)) throw new Error("no adapter has written it");
    if (server === this.#server) return undefined;
    const earlier = this.#incomplete.get(server);
    clearTimeout(earlier?.timer);
    this.#incomplete.delete(server);
    const parts = part === "0" ? [] : earlier?.parts;
    // The value began before this server followed the topic, or before a gap that has been reported.
    if (parts?.length !== Number(part)) return undefined;
    const characters = value.length + (parts === earlier?.parts ? earlier.characters : 0);
    if (characters > QUEUE_CHARACTERS_MAX + "[]".length) throw new Error("no adapter has written it");
    parts.push(value);
    if (parts.length >= Number(count)) return parts.join("");
    const timer = setTimeout(() => this.#incomplete.delete(server), PART_TIMEOUT_MS).unref();
    this.#incomplete.set(server, { parts, characters, timer });
    return undefined;
  }

  /**
   * Calls the handler later, so that its exception cannot end the chain of writes.
   * @param {string} what
   * @param {unknown} cause
   */
  #report(what, cause) {
    const error = new Error(`${what}: ${cause instanceof Error ? cause.message : cause}`, { cause });
    queueMicrotask(() => this.#settings.onError(error));
  }
}

/**
 * Cuts a text into the values of records, never within a surrogate pair.
 * @param {string} text
 * @param {number} characters
 */
function split(text, characters) {
  const parts = [];
  let start = 0;
  while (start < text.length) {
    let end = start + characters;
    if ((text.codePointAt(end - 1) ?? 0) > 0xffff) end += 1;
    parts.push(text.slice(start, end));
    start = end;
  }
  return parts;
}

/**
 * @this {Record<string, unknown>}
 * @param {string} name
 * @param {unknown} value The result of `toJSON`, which a `Buffer` has too.
 */
function markBinary(name, value) {
  if (typeof value === "string") return value.startsWith(MARK) ? MARK + value : value;
  const original = Buffer.isBuffer(this[name]) ? this[name] : value;
  const view = original instanceof ArrayBuffer ? new Uint8Array(original) : original;
  if (!ArrayBuffer.isView(view)) return value;
  return MARK + Buffer.from(view.buffer, view.byteOffset, view.byteLength).toString("base64");
}

/**
 * Undoes `markBinary` in one message. As a reviver, it would fail a whole record if one message is nested too deeply.
 * @param {any} value
 * @returns {any}
 */
function restoreBinary(value) {
  if (typeof value === "object" && value !== null) {
    for (const name of Object.keys(value)) value[name] = restoreBinary(value[name]);
  }
  if (typeof value !== "string" || !value.startsWith(MARK)) return value;
  const rest = value.slice(MARK.length);
  return rest.startsWith(MARK) ? rest : Buffer.from(rest, "base64");
}
