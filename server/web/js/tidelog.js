// Tidelog's client for browsers and Node.js. The guide is docs/develop/browsers.md.
//
// `Tidelog` is the interface. Its streams and outboxes share one `Connection`, and repeat their commands whenever that
// has a new WebSocket. They are in one file, so that a page loads them with one request and without a build.

/**
 * @typedef {object} Options
 * @property {string | string[]} brokers URLs such as `https://tidelog.example.org:7422`.
 * @property {(signal: AbortSignal) => Promise<Response | Ticket>} [ticket] Asks the application's server for a ticket.
 * @property {string | (() => string | Promise<string>)} [token] An API token or a JWT. Only for Node.js.
 * @property {(status: Status) => void} [onStatus] By default, failed connections are logged to the console.
 * @property {number} [silenceMs] How long a broker may be silent before the client leaves it. Default: 25 s, or
 *   less with the Socket.IO adapter.
 * @property {number} [deliveryTimeoutMs] How long `publish` tries. Default: 10 minutes.
 */

/**
 * @typedef {{ ticket: string, expires_ms: number }} Ticket The answer of `POST /v1/tickets`.
 * @typedef {{ connected: true, broker: string } | { connected: false, error: TidelogError, retryMs: number }} Status
 * @typedef {{ key?: string, keys?: string[], prefix?: string, partition?: number, filter?: string }} Selection
 * @typedef {{ key: string, subjects: string[], count: number }} Presence A large room lists only some of its subjects.
 * @typedef {{ partition: number, offset: number, duplicate: boolean }} Place Where a record is stored.
 */

/**
 * @typedef {object} StreamOptions
 * @property {string | (() => string)} [from] A cursor, `start`, or a time such as `@-1h`. Default: `end`. A function
 *   is called at each attempt to start.
 * @property {number} [last] Starts with up to this many of the newest records, in place of `from`.
 * @property {(record: StoredRecord) => void} [onRecord]
 * @property {(presence: Presence) => void} [onPresence] Also makes the ticket's subject join the rooms.
 * @property {() => void} [onLive] The stream has reached the end, at its start or after an interruption.
 * @property {(held: boolean) => void} [onHeld] An open transaction holds new records back, or no longer does.
 * @property {(count: number) => void} [onUnreadable] The filter has skipped this many values that are not JSON.
 * @property {(error: TidelogError) => void} [onReset] Records are missing. The stream continues.
 * @property {(error: TidelogError) => void} [onRetry] The stream is interrupted, and will resume.
 * @property {(error: TidelogError) => void} [onError] The stream has ended.
 */

/**
 * @typedef {object} NewRecord
 * @property {string} [key]
 * @property {string | Uint8Array | object | number | boolean | null} value All but text, bytes and null becomes JSON.
 * @property {Record<string, string>} [headers]
 */

/**
 * @typedef {object} StoredRecord
 * @property {string} topic
 * @property {number} partition
 * @property {number} offset
 * @property {number} timestamp_ms
 * @property {string | null} key
 * @property {string | null} value For a value that is not text, see `bytesOf`.
 * @property {string} [key_hex] The bytes of a key that is not UTF-8.
 * @property {string} [value_hex] The bytes of a value that is not UTF-8.
 * @property {{ key: string, value: string | null, value_hex?: string }[]} headers
 * @property {string | null} sender The subject of the ticket that wrote the record.
 */

/**
 * @typedef {object} Page
 * @property {StoredRecord[]} records Oldest first.
 * @property {string} cursor The position after the page, from which a stream can follow.
 * @property {string | null} before Continues with older records. Null at the start of the topic.
 * @property {number} unreadable How many values the filter has skipped because they are not JSON.
 */

/**
 * @typedef {{ id: string | null, event: string, cursor?: string, data: any }} BrokerEvent
 * @typedef {{ resume(): void, receive(event: BrokerEvent): void, close(): void, suspend?(): void }} Channel A stream,
 *   an outbox or a will.
 * @typedef {ReturnType<typeof setTimeout> | undefined} Timer
 */

const BACKOFF_MS_MIN = 200;
const BACKOFF_MS_MAX = 30_000;
/** The limit for a handshake, and for a ticket. */
const CONNECT_TIMEOUT_MS = 10_000;
/** A connection that has lasted this long resets the backoff. */
const STABLE_MS = 5000;
/** How long a read of history tries to get each part of its answer. */
const READ_PATIENCE_MS = 60_000;
const TICKET_LIFETIME_MS_MAX = 3_600_000;
/** Half of the time for which brokers recognize a repeated write. */
const DELIVERY_TIMEOUT_MS_MAX = 1_800_000;
const OUTBOX_RECORDS_MAX = 1000;
/** A broker closes the socket after a larger command, so to resend one would block the outbox. */
const COMMAND_BYTES_MAX = { withTicket: 128 * 1024, withoutTicket: 1024 * 1024 };

const ENDED_LOGIN_CODES = ["AUTHENTICATION_FAILED", "SESSION_ENDED"];
const SELECTION_OPTIONS = ["key", "keys", "prefix", "partition", "filter"];
const STREAM_HANDLERS = ["onRecord", "onPresence", "onLive", "onHeld", "onUnreadable", "onReset", "onRetry", "onError"];

/** A client of one cluster. It connects at once, and reconnects until it is closed. */
export class Tidelog {
  #connection;
  #deliveryTimeoutMs;
  /** @type {Map<string, Outbox>} By topic, so that an unavailable topic delays no other. */
  #outboxes = new Map();

  /** @param {Options} options */
  constructor(options) {
    checkNames(options, ["brokers", "ticket", "token", "onStatus", "silenceMs", "deliveryTimeoutMs"]);
    this.#deliveryTimeoutMs = options.deliveryTimeoutMs ?? 600_000;
    checkRange("deliveryTimeoutMs", this.#deliveryTimeoutMs, DELIVERY_TIMEOUT_MS_MAX);
    this.#connection = new Connection(options);
  }

  /**
   * Follows a topic, or some of its keys. The stream misses and repeats no record when a connection fails.
   * @param {string} topic
   * @param {Selection & StreamOptions} options
   * @returns {Stream}
   */
  follow(topic, options) {
    checkNames(options, [...SELECTION_OPTIONS, ...STREAM_HANDLERS, "from", "last"]);
    return new Subscription(this.#connection, topic, options);
  }

  /**
   * Returns the `last` records (default: 50) before a cursor, or before the end. Fewer mean that there are no more.
   * @param {string} topic
   * @param {Selection & { last?: number, before?: string | null }} [options]
   * @returns {Promise<Page>}
   */
  async history(topic, options = {}) {
    checkNames(options, [...SELECTION_OPTIONS, "last", "before"]);
    if (options.before === null) throw new TypeError("before is null: there are no older records");
    return readHistory(this.#connection, topic, selectionOf(options), options.last ?? 50, options.before);
  }

  /**
   * Stores a record once, after this client's earlier records of the topic. Resolves when a majority has synced it.
   * @param {string} topic
   * @param {NewRecord} record
   * @param {{ idempotencyKey?: string }} [options] With its own key, a page can repeat a write after a reload.
   * @returns {Promise<Place>}
   */
  async publish(topic, record, options = {}) {
    checkNames(options, ["idempotencyKey"]);
    const outbox = this.#outboxes.get(topic) ?? new Outbox(this.#connection, this.#deliveryTimeoutMs);
    this.#outboxes.set(topic, outbox);
    return outbox.add({ ...publishCommand(topic, record), idempotency_key: options.idempotencyKey ?? randomKey() });
  }

  /**
   * Sends a record that may be lost, such as a sign of typing. Returns false if there is no connection.
   * @param {string} topic
   * @param {NewRecord} record
   */
  publishVolatile(topic, record) {
    return this.#connection.send(this.#connection.encode({ ...publishCommand(topic, record), id: "volatile" }));
  }

  /**
   * Has the broker write a record when this client's connection ends, for example with its process.
   * @param {string} topic
   * @param {() => NewRecord} record Is called for each connection.
   * @param {{ onError?: (error: TidelogError) => void }} [options] `onError`: this connection has no will.
   * @returns {{ withdraw(): void }}
   */
  will(topic, record, options = {}) {
    checkNames(options, ["onError"]);
    if (typeof record !== "function") throw new TypeError("record must be a function");
    return new Will(this.#connection, () => publishCommand(topic, record()), options.onError ?? warn);
  }

  /**
   * Lowers the default of `silenceMs`, for a library that must notice a hung broker sooner.
   * @param {number} silenceMs
   */
  lowerSilence(silenceMs) {
    this.#connection.lowerSilence(silenceMs);
  }

  /** Gets a new ticket now. Later calls have its grants. */
  renewTicket() {
    return this.#connection.renewTicket();
  }

  /** Ends the connection and all streams. Unanswered calls fail with the code `CLOSED`. */
  close() {
    this.#connection.close();
  }
}

/** An error of a broker, with a code of docs/reference/errors.md, or of the client, with one of docs/reference/javascript.md. */
export class TidelogError extends Error {
  /** @param {{ code: string, message: string, retriable?: boolean, mayBeStored?: boolean }} fields */
  constructor({ code, message, retriable = false, mayBeStored = false }) {
    super(message);
    this.name = "TidelogError";
    this.code = code;
    this.retriable = retriable;
    /** Whether the record of a failed `publish` may be stored all the same. */
    this.mayBeStored = mayBeStored;
  }
}

/**
 * Returns the exact bytes of a record's value.
 * @param {StoredRecord} record
 */
export function bytesOf({ value, value_hex }) {
  if (value_hex) return Uint8Array.from(value_hex.match(/../g) ?? [], (pair) => parseInt(pair, 16));
  return value === null ? null : new TextEncoder().encode(value);
}

/**
 * Returns the value of a record's last header with this name, or null.
 * @param {Pick<StoredRecord, "headers">} record
 * @param {string} name
 */
export function headerOf(record, name) {
  return record.headers.findLast((header) => header.key === name)?.value ?? null;
}

/** @typedef {Pick<Subscription, "cursor" | "hasOlder" | "older" | "close">} Stream */

/** Keeps the position of a stream, and subscribes from there after each interruption. */
class Subscription {
  #connection;
  #topic;
  #options;
  #selection;
  /** @type {string | undefined} Each attempt has its own, so that late events of an earlier one are ignored. */
  #id;
  #backoff = new Backoff();
  /** @type {string | undefined} */
  #cursor;
  /** @type {string | null | undefined} The position before the oldest record that the caller has. */
  #before;
  #markStarted = () => {};
  /** @type {Promise<unknown>} What `older` waits for: the start of the stream, and then its own previous call. */
  #paging = new Promise((resolve) => (this.#markStarted = () => resolve(undefined)));
  /** @type {Map<string, Set<string>>} The subjects in each room. */
  #rooms = new Map();
  #isHeld = false;
  #hasWarnedOfUnreadable = false;
  /** @type {TidelogError | undefined} */
  #endedBy;

  /**
   * @param {Connection} connection
   * @param {string} topic
   * @param {Selection & StreamOptions} options
   */
  constructor(connection, topic, options) {
    this.#connection = connection;
    this.#topic = topic;
    this.#options = options;
    this.#selection = selectionOf(options);
    this.resume();
    connection.channels.add(this);
  }

  /** The position after the latest record, and at first the option `from`. Pass it as `from` to continue later. */
  get cursor() {
    const { from } = this.#options;
    return this.#cursor ?? (typeof from === "function" ? from() : from);
  }

  /** False once it is known that `older` has no more records. */
  get hasOlder() {
    return this.#before !== null;
  }

  /** Returns the records before those that the stream and earlier calls have delivered, oldest first. */
  older(count = 50) {
    const records = this.#paging.then(async () => {
      if (this.#endedBy) throw this.#endedBy;
      if (this.#before === null) return [];
      const page = await readHistory(this.#connection, this.#topic, this.#selection, count, this.#before);
      this.#before = page.before;
      if (page.unreadable > 0 && !this.#endedBy) this.#reportUnreadable(page.unreadable);
      return page.records;
    });
    this.#paging = records.catch(() => {});
    return records;
  }

  /** Ends the stream. No handler is called afterwards. */
  close() {
    if (this.#id) this.#connection.send(JSON.stringify({ type: "unsubscribe", id: this.#id }));
    this.#end(new TidelogError({ code: "CLOSED", message: "the stream is closed" }));
  }

  resume() {
    this.#backoff.cancel();
    const { last, onPresence } = this.#options;
    const start = { from: this.cursor, last: this.#cursor ? undefined : last };
    this.#id = this.#connection.nextId();
    const command = { type: "subscribe", id: this.#id, topic: this.#topic, presence: Boolean(onPresence) };
    this.#connection.send(this.#connection.encode({ ...command, ...this.#selection, ...start }));
  }

  /** @param {BrokerEvent} event */
  receive({ id, event, cursor, data }) {
    if (id !== this.#id) return;
    if (cursor && !this.#cursor) {
      this.#before = cursor;
      this.#markStarted();
    }
    this.#cursor = cursor || this.#cursor;
    switch (event) {
      case "message":
        return notify(this.#options.onRecord, withSender(data));
      case "history":
        if (data.before === null) this.#before = null;
        return;
      case "live":
        this.#backoff.reset();
        notify(this.#options.onLive, undefined);
        return this.#setHeld(false);
      case "held":
        return this.#setHeld(data.held);
      case "unreadable":
        return this.#reportUnreadable(data.count);
      case "present":
      case "joined":
      case "left":
        return this.#updateRoom(event, data);
      case "reset":
        return notify(this.#options.onReset ?? warn, new TidelogError(data));
      case "error":
      case "closed":
        return this.#fail(new TidelogError(data));
    }
  }

  /** @param {number} count */
  #reportUnreadable(count) {
    if (this.#options.onUnreadable) return notify(this.#options.onUnreadable, count);
    if (!this.#hasWarnedOfUnreadable) warn(new Error(`the filter skips values of topic ${this.#topic} that are not JSON`));
    this.#hasWarnedOfUnreadable = true;
  }

  /** @param {boolean} isHeld */
  #setHeld(isHeld) {
    if (isHeld !== this.#isHeld && !this.#endedBy) notify(this.#options.onHeld, isHeld);
    this.#isHeld = isHeld;
  }

  /**
   * @param {string} event
   * @param {{ key: string, count: number, subject: string, subjects?: string[] }} change
   */
  #updateRoom(event, { key, count, subject, subjects }) {
    const room = new Set(subjects ?? this.#rooms.get(key));
    if (event === "joined") room.add(subject);
    if (event === "left") room.delete(subject);
    this.#rooms.set(key, room);
    notify(this.#options.onPresence, { key, count, subjects: [...room].sort() });
  }

  /** @param {TidelogError} error */
  #fail(error) {
    // A topic that the stream has read was deleted, and may be created again.
    const isDeleted = error.code === "UNKNOWN_TOPIC_OR_PARTITION" && this.#cursor !== undefined;
    if (!error.retriable && !isDeleted) {
      this.#end(error);
      return notify(this.#options.onError ?? warn, error);
    }
    this.#id = undefined;
    this.#backoff.schedule(() => this.resume());
    notify(this.#options.onRetry ?? warn, error);
    if (!isDeleted) this.#connection.considerOtherBroker(error);
  }

  /** @param {TidelogError} reason */
  #end(reason) {
    this.#id = undefined;
    this.#endedBy ??= reason;
    this.#backoff.reset();
    this.#connection.channels.delete(this);
    this.#markStarted();
  }
}

/**
 * @typedef {object} Write
 * @property {string} id
 * @property {string} command
 * @property {number} deadlineMs
 * @property {Timer} timer
 * @property {number} unknownOutcomes How many attempts may have stored the record.
 * @property {(place: Place) => void} resolve
 * @property {(error: TidelogError) => void} reject
 */

/** The unanswered writes to one topic. Only the oldest is in flight, so a retry keeps the order. */
class Outbox {
  #connection;
  #timeoutMs;
  #backoff = new Backoff();
  /** @type {Write[]} */
  #writes = [];
  /** @type {TidelogError | undefined} The broker's latest answer, if that was an error that may pass. */
  #obstacle;

  /**
   * @param {Connection} connection
   * @param {number} timeoutMs
   */
  constructor(connection, timeoutMs) {
    this.#connection = connection;
    this.#timeoutMs = timeoutMs;
  }

  /**
   * @param {object} fields
   * @returns {Promise<Place>}
   */
  add(fields) {
    if (this.#writes.length >= OUTBOX_RECORDS_MAX) {
      const message = `${OUTBOX_RECORDS_MAX} records of this topic wait to be stored`;
      throw new TidelogError({ code: "OUTBOX_FULL", message, retriable: true });
    }
    const id = this.#connection.nextId();
    const command = this.#connection.encode({ ...fields, id });
    return new Promise((resolve, reject) => {
      const deadlineMs = Date.now() + this.#timeoutMs;
      // All writes have the same timeout, so the one that expires is the oldest.
      const timer = setTimeout(() => this.#settleAndContinue(this.#timedOut()), this.#timeoutMs);
      this.#writes.push({ id, command, deadlineMs, timer, unknownOutcomes: 0, resolve, reject });
      this.#connection.channels.add(this);
      if (this.#writes.length === 1) this.resume();
    });
  }

  resume() {
    this.#backoff.cancel();
    // Timers stop while a device sleeps. Brokers may have forgotten the write meanwhile, and would store it again.
    while (this.#writes[0] && this.#writes[0].deadlineMs <= Date.now()) this.#settle(this.#timedOut());
    const write = this.#writes[0];
    if (write && this.#connection.send(write.command)) write.unknownOutcomes += 1;
  }

  /** @param {BrokerEvent} event */
  receive({ id, event, data }) {
    const write = this.#writes[0];
    if (!write || id !== write.id) return;
    this.#obstacle = undefined;
    if (event === "ok") return this.#settleAndContinue(data);
    const error = new TidelogError(data);
    if (error.code !== "REQUEST_TIMED_OUT") write.unknownOutcomes -= 1;
    if (!error.retriable) return this.#settleAndContinue(error);
    this.#obstacle = error;
    this.#backoff.schedule(() => this.resume());
    this.#connection.considerOtherBroker(error);
  }

  close() {
    while (this.#writes.length > 0) this.#settle(clientClosed());
  }

  #timedOut() {
    const cause = (this.#connection.failure ?? this.#obstacle)?.message ?? "no broker has answered";
    const message = `the record was not confirmed within ${this.#timeoutMs} ms: ${cause}`;
    return new TidelogError({ code: "REQUEST_TIMED_OUT", message });
  }

  /** @param {Place | TidelogError} outcome */
  #settleAndContinue(outcome) {
    this.#settle(outcome);
    this.resume();
  }

  /** @param {Place | TidelogError} outcome That of the oldest write. */
  #settle(outcome) {
    const write = this.#writes.shift();
    if (!write) return;
    clearTimeout(write.timer);
    this.#backoff.reset();
    if (this.#writes.length === 0) this.#connection.channels.delete(this);
    if (!(outcome instanceof TidelogError)) return write.resolve(outcome);
    outcome.mayBeStored = write.unknownOutcomes > 0;
    write.reject(outcome);
  }
}

/** Leaves a will with each connection. A client that only changes its broker withdraws it. */
class Will {
  #connection;
  #command;
  #onError;
  #id;
  #backoff = new Backoff();

  /**
   * @param {Connection} connection
   * @param {() => object} command
   * @param {(error: TidelogError) => void} onError
   */
  constructor(connection, command, onError) {
    this.#connection = connection;
    this.#command = command;
    this.#onError = onError;
    this.#id = connection.nextId();
    this.resume();
    connection.channels.add(this);
  }

  withdraw() {
    this.suspend();
    this.close();
  }

  resume() {
    this.#backoff.cancel();
    if (!this.#connection.isOpen) return;
    const send = () => this.#connection.send(this.#connection.encode({ ...this.#command(), type: "will", id: this.#id }));
    notify(send, undefined);
  }

  suspend() {
    this.#connection.send(JSON.stringify({ type: "will", id: this.#id }));
  }

  /** @param {BrokerEvent} event */
  receive({ id, event, data }) {
    if (id !== this.#id) return;
    if (event === "ok") return this.#backoff.reset();
    if (data.retriable) this.#backoff.schedule(() => this.resume());
    notify(this.#onError, new TidelogError(data));
  }

  close() {
    this.#backoff.reset();
    this.#connection.channels.delete(this);
  }
}

/** Keeps one WebSocket open, to any of the brokers. */
class Connection {
  /** @type {Set<Channel>} */
  channels = new Set();
  /** @type {TidelogError | undefined} Why there is no connection. */
  failure;
  #brokers;
  /** The index of the current broker. The first is random, to spread the clients. */
  #turn;
  #login;
  #onStatus;
  #silenceMs;
  #hasDefaultSilence;
  /** Stays when the silence is lowered, because a search of the history takes seconds. */
  #readTimeoutMs;
  #closing = new AbortController();
  /** @type {WebSocket & { terminate?: () => void } | undefined} */
  #socket;
  /** @type {number | undefined} Set while the socket is open. */
  #openedMs;
  /** @type {Timer} */
  #watchdog;
  #reconnect = new Backoff();
  #renewal = new Backoff();
  #lastId = 0;

  /** @param {Options} options */
  constructor(options) {
    this.#brokers = [options.brokers ?? []].flat().map(brokerUrl);
    if (this.#brokers.length === 0) throw new TypeError("brokers needs at least one URL");
    this.#turn = Math.floor(Math.random() * this.#brokers.length);
    this.#silenceMs = options.silenceMs ?? 25_000;
    this.#readTimeoutMs = this.#silenceMs;
    this.#hasDefaultSilence = options.silenceMs === undefined;
    checkRange("silenceMs", this.#silenceMs, 3_600_000);
    this.#onStatus = options.onStatus ?? ((status) => status.connected || warn(status.error));
    const { signal } = this.#closing;
    // Each open request listens to this signal, and Node.js would take more than ten for a leak.
    Reflect.get(globalThis, "process")?.getBuiltinModule?.("events").setMaxListeners(0, signal);
    this.#login = new Login(options, signal);
    globalThis.addEventListener?.("online", () => this.#wake(), { signal });
    globalThis.document?.addEventListener("visibilitychange", () => document.hidden || this.#wake(), { signal });
    this.#connect();
  }

  get isOpen() {
    return this.#openedMs !== undefined;
  }

  /** @param {number} silenceMs */
  lowerSilence(silenceMs) {
    if (!this.#hasDefaultSilence || silenceMs >= this.#silenceMs) return;
    checkRange("silenceMs", silenceMs, this.#silenceMs);
    this.#silenceMs = silenceMs;
    // Such a client must also return soon after an outage, or its peers take it for gone.
    this.#reconnect.maxMs = silenceMs / 2;
    if (this.isOpen) this.#watch();
    else if (this.#socket) this.#expectAnswer(Math.min(CONNECT_TIMEOUT_MS, silenceMs));
  }

  nextId() {
    this.#lastId += 1;
    return String(this.#lastId);
  }

  /**
   * Returns the text of a command. Throws if it can never be sent.
   * @param {object} command
   */
  encode(command) {
    if (this.#closing.signal.aborted) throw clientClosed();
    const text = JSON.stringify(command);
    const bytes = new TextEncoder().encode(text).length;
    const max = this.#login.usesTickets ? COMMAND_BYTES_MAX.withTicket : COMMAND_BYTES_MAX.withoutTicket;
    if (bytes <= max) return text;
    throw new TidelogError({ code: "BATCH_TOO_LARGE", message: `the command has ${bytes} bytes, more than ${max}` });
  }

  /**
   * Returns false if there is no connection.
   * @param {string} command
   */
  send(command) {
    if (this.#openedMs === undefined) return false;
    this.#socket?.send(command);
    return true;
  }

  /**
   * Returns the JSON at a path, from the first broker that answers.
   * @param {string} path
   */
  async get(path) {
    const deadlineMs = Date.now() + READ_PATIENCE_MS;
    const first = this.#turn;
    for (let attempt = 0; ; attempt += 1) {
      try {
        return await this.#request(this.#broker(first + attempt), path, this.#readTimeoutMs);
      } catch (error) {
        const mayPass = error instanceof TidelogError && (error.retriable || (endsLogin(error) && attempt === 0));
        if (!mayPass || Date.now() >= deadlineMs) throw error;
      }
      await pause(backoffMs(attempt), this.#closing.signal);
    }
  }

  /**
   * Leaves a broker that may be cut off from the others. A young connection stays, so that other topics make progress
   * while one is unavailable at every broker.
   * @param {TidelogError} error
   */
  considerOtherBroker(error) {
    if (this.#brokers.length > 1 && this.#isStable() && error.code !== "THROTTLING_QUOTA_EXCEEDED") this.#fail(error);
  }

  async renewTicket() {
    await this.#login.renewAgain();
    this.#sendTicket();
  }

  close() {
    this.#closing.abort(clientClosed());
    this.#reconnect.reset();
    this.#disconnect();
    for (const channel of this.channels) channel.close();
  }

  /** @param {number} turn */
  #broker(turn) {
    return this.#brokers[turn % this.#brokers.length];
  }

  #isStable() {
    return this.#openedMs !== undefined && Date.now() - this.#openedMs >= STABLE_MS;
  }

  async #connect() {
    const broker = this.#broker(this.#turn);
    try {
      const Socket = await webSocketClass();
      const secret = await this.#login.secret();
      if (this.#closing.signal.aborted) return;
      const url = `${broker.replace(/^http/, "ws")}/v1/socket`;
      if (!secret) this.#socket = new Socket(url);
      else if (this.#login.usesTickets) this.#socket = new Socket(`${url}?ticket=${encodeURIComponent(secret)}`);
      else this.#socket = new Socket(url, { headers: bearer(secret) });
      this.#socket.onopen = () => this.#opened(broker, secret);
      this.#socket.onmessage = ({ data }) => this.#receive(data);
      this.#socket.onclose = () => this.#lost(broker);
      this.#socket.onerror = () => this.#lost(broker);
      this.#expectAnswer(Math.min(CONNECT_TIMEOUT_MS, this.#silenceMs));
    } catch (error) {
      this.#fail(error instanceof TidelogError ? error : unreachable(broker, error));
    }
  }

  /**
   * @param {string} broker
   * @param {string | undefined} secret
   */
  #opened(broker, secret) {
    this.#openedMs = Date.now();
    this.failure = undefined;
    this.#watch();
    if (this.#login.ticket?.text === secret) this.#scheduleRenewal();
    else this.#sendTicket();
    for (const channel of this.channels) channel.resume();
    notify(this.#onStatus, { connected: true, broker });
  }

  /** @param {string} text */
  #receive(text) {
    this.#watch();
    /** @type {BrokerEvent | undefined} */
    const received = parseJson(text);
    if (!received?.data) return this.#fail(unreachable(this.#broker(this.#turn), "its answer is not Tidelog's"));
    const { id, event, data } = received;
    if (event === "expired" || (event === "error" && endsLogin(data))) {
      this.#login.ticket = undefined;
      this.#fail(new TidelogError(data));
    } else if ((id === null && event === "closed") || (id === "ticket" && event === "error")) {
      this.#fail(new TidelogError(data));
    } else if (id === "volatile" && event === "error" && !data.retriable) {
      warn(new TidelogError(data));
    } else {
      for (const channel of this.channels) channel.receive(received);
    }
  }

  /** @param {string} broker */
  async #lost(broker) {
    if (this.#openedMs !== undefined) return this.#fail(unreachable(broker, "the connection was closed"));
    this.#disconnect();
    // A WebSocket hides why its handshake failed. A plain request gets the same refusal, or else is merely invalid.
    const answer = await this.#request(broker, "/v1/socket", CONNECT_TIMEOUT_MS).catch((error) => error);
    const isCause = answer instanceof TidelogError && answer.code !== "INVALID_REQUEST";
    this.#fail(isCause ? answer : unreachable(broker, "HTTP works, but WebSockets do not; check the proxy"));
  }

  /** @param {TidelogError} error */
  #fail(error) {
    if (this.#closing.signal.aborted) return;
    if (this.#isStable()) this.#reconnect.reset();
    for (const channel of this.channels) channel.suspend?.();
    this.#disconnect();
    this.failure = error;
    this.#turn += 1;
    const retryMs = this.#reconnect.schedule(() => this.#connect());
    notify(this.#onStatus, { connected: false, error, retryMs });
  }

  #disconnect() {
    clearTimeout(this.#watchdog);
    this.#renewal.reset();
    const socket = this.#socket;
    this.#socket = undefined;
    this.#openedMs = undefined;
    if (!socket) return;
    Object.assign(socket, { onopen: null, onmessage: null, onclose: null, onerror: () => {} });
    socket.close();
    // The package `ws` would wait for a dead broker's answer, and keep the process alive.
    socket.terminate?.();
  }

  /** Restarts the watchdog. A stream has an event every 15 s, so by default only a client without streams probes. */
  #watch() {
    clearTimeout(this.#watchdog);
    this.#watchdog = setTimeout(() => this.#probe(), 0.7 * this.#silenceMs);
  }

  /** Sends a command without an effect, because a page cannot send pings. */
  #probe() {
    if (this.send(JSON.stringify({ type: "unsubscribe", id: "probe" }))) this.#expectAnswer(0.3 * this.#silenceMs);
  }

  /** @param {number} withinMs */
  #expectAnswer(withinMs) {
    clearTimeout(this.#watchdog);
    this.#watchdog = setTimeout(() => this.#fail(unreachable(this.#broker(this.#turn), "it is silent")), withinMs);
  }

  /** Checks the connection when the network or the user is back. */
  #wake() {
    if (!this.#reconnect.isWaiting) return this.#probe();
    this.#reconnect.reset();
    this.#connect();
  }

  #sendTicket() {
    const ticket = this.#login.ticket?.text;
    if (ticket && this.send(JSON.stringify({ type: "ticket", id: "ticket", ticket }))) this.#scheduleRenewal();
  }

  #scheduleRenewal() {
    this.#renewal.reset();
    const socket = this.#socket;
    const renew = () => {
      // If all attempts fail, the broker ends the socket at the expiry, and the reconnect reports the cause.
      this.renewTicket().catch(() => socket === this.#socket && this.#renewal.schedule(renew));
    };
    if (this.#login.ticket) this.#renewal.schedule(renew, Math.max(0, this.#login.ticket.renewalMs - Date.now()));
  }

  /**
   * @param {string} broker
   * @param {string} path
   * @param {number} timeoutMs
   */
  async #request(broker, path, timeoutMs) {
    const secret = await this.#login.secret();
    try {
      return await within(timeoutMs, this.#closing.signal, async (signal) => {
        const response = await fetch(broker + path, { headers: bearer(secret), signal });
        if (response.ok) return response.json();
        if (response.status === 401) this.#login.ticket = undefined;
        const body = parseJson(await response.text());
        throw typeof body?.code === "string" ? new TidelogError(body) : new Error(`status ${response.status}`);
      });
    } catch (error) {
      if (error instanceof TidelogError) throw error;
      // A browser does not tell a refused origin from a failed connection.
      const hint = globalThis.location ? `; if it is running, check that web_origins has ${location.origin}` : "";
      throw unreachable(broker, describe(error) + hint);
    }
  }
}

/** Provides the current ticket or token. */
class Login {
  /** @type {{ text: string, renewalMs: number, expiryMs: number } | undefined} The times are by this device's clock. */
  ticket;
  #options;
  #closing;
  /** @type {Promise<string> | undefined} The request for a ticket that is in flight. */
  #request;

  /**
   * @param {Options} options
   * @param {AbortSignal} closing
   */
  constructor(options, closing) {
    const { ticket, token } = options;
    if (ticket !== undefined && typeof ticket !== "function") throw new TypeError("ticket must be a function");
    if (ticket && token) throw new TypeError("pass either ticket or token");
    if (token && globalThis.document) throw new TypeError("a page must not have a token; pass ticket");
    this.usesTickets = Boolean(ticket);
    this.#options = options;
    this.#closing = closing;
  }

  async secret() {
    if (this.ticket && Date.now() < this.ticket.expiryMs) return this.ticket.text;
    if (this.usesTickets) return this.#renew();
    const { token } = this.#options;
    return this.#ask("token", async () => {
      const text = (typeof token === "function" ? await token() : token)?.trim();
      // The error for an invalid header would quote the token.
      if (text && /[^!-~]/.test(text)) throw new Error("it must be one word of ASCII characters");
      return text;
    });
  }

  /** Gets a ticket that is issued after this call. One that is in flight may lack the newest grants. */
  async renewAgain() {
    if (!this.usesTickets) throw new TypeError("this client has no option ticket");
    await this.#request?.catch(() => {});
    await this.#renew();
  }

  #renew() {
    this.#request ??= this.#ask("ticket", async (signal) => {
      const ticket = await readTicket(await this.#options.ticket?.(signal));
      signal.throwIfAborted();
      this.ticket = ticket;
      return ticket.text;
    }).finally(() => (this.#request = undefined));
    return this.#request;
  }

  /**
   * @template T
   * @param {string} what
   * @param {(signal: AbortSignal) => Promise<T>} application
   */
  async #ask(what, application) {
    try {
      return await within(CONNECT_TIMEOUT_MS, this.#closing, application);
    } catch (error) {
      if (error instanceof TidelogError) throw error;
      throw new TidelogError({ code: "NO_CREDENTIALS", message: `no ${what}: ${describe(error)}`, retriable: true });
    }
  }
}

/** A timer whose delay doubles until it is reset. */
class Backoff {
  maxMs = BACKOFF_MS_MAX;
  #attempts = 0;
  /** @type {Timer} */
  #timer;

  get isWaiting() {
    return this.#timer !== undefined;
  }

  /**
   * Returns the delay.
   * @param {() => void} action
   */
  schedule(action, delayMs = backoffMs(this.#attempts, this.maxMs)) {
    this.#attempts += 1;
    clearTimeout(this.#timer);
    this.#timer = setTimeout(() => {
      this.#timer = undefined;
      action();
    }, delayMs);
    return delayMs;
  }

  cancel() {
    clearTimeout(this.#timer);
    this.#timer = undefined;
  }

  reset() {
    this.cancel();
    this.#attempts = 0;
  }
}

/**
 * Joins a broker's pages, which end early after many bytes or a long search.
 * @param {Connection} connection
 * @param {string} topic
 * @param {Selection} selection
 * @param {number} count
 * @param {string | undefined} before
 * @returns {Promise<Page>}
 */
async function readHistory(connection, topic, { keys = [], ...others }, count, before) {
  checkRange("the number of records", count, 10_000);
  /** @type {StoredRecord[]} */
  const records = [];
  let cursor;
  let unreadable = 0;
  for (;;) {
    const query = new URLSearchParams(keys.map((key) => ["key", key]));
    for (const [name, value] of Object.entries({ ...others, before, last: count - records.length })) {
      if (value !== undefined) query.set(name, String(value));
    }
    const page = await connection.get(`/v1/topics/${encodeURIComponent(topic)}/records.json?${query}`);
    records.unshift(...page.records.map(withSender));
    cursor ??= page.cursor;
    unreadable += page.unreadable ?? 0;
    if (records.length >= count || page.before === null) return { records, cursor, before: page.before, unreadable };
    before = page.before;
  }
}

/** @param {Response | Ticket | undefined} answer */
async function readTicket(answer) {
  let issuedMs = Date.now();
  if (answer instanceof Response) {
    const text = await answer.text();
    const message = `the server for tickets has answered ${answer.status}: ${text.slice(0, 200)}`;
    if ([401, 403].includes(answer.status)) throw new TidelogError({ code: "TICKET_REFUSED", message });
    if (!answer.ok) throw new Error(message);
    // The server's clock is more often right than that of a visitor.
    issuedMs = Date.parse(answer.headers.get("date") ?? "") || issuedMs;
    answer = /** @type {Ticket | undefined} */ (parseJson(text));
  }
  if (typeof answer?.ticket !== "string" || typeof answer.expires_ms !== "number") {
    throw new Error("expected the JSON of POST /v1/tickets, with ticket and expires_ms");
  }
  const statedMs = answer.expires_ms - issuedMs;
  // An impossible lifetime shows a wrong clock, which must not cause a flood of renewals.
  const lifetimeMs = statedMs > 500 && statedMs < TICKET_LIFETIME_MS_MAX + 60_000 ? statedMs : 120_000;
  return { text: answer.ticket, renewalMs: Date.now() + lifetimeMs / 2, expiryMs: Date.now() + lifetimeMs };
}

/**
 * Refuses a room that is undefined by mistake, since no selection means the whole topic.
 * @param {Selection} options
 * @returns {Selection}
 */
function selectionOf(options) {
  const { key, keys, prefix, partition, filter } = options;
  if (!["key", "keys", "prefix"].some((name) => name in options)) return { partition, filter };
  const all = [keys ?? [], key ?? []].flat();
  const rooms = prefix === undefined ? all : [...all, prefix];
  if (rooms.length === 0 || rooms.some((it) => typeof it !== "string")) {
    throw new TypeError("prefix and key must be a string, and keys a list of them; for the whole topic, leave all out");
  }
  return { keys: all, prefix, partition, filter };
}

/**
 * @param {string} topic
 * @param {NewRecord} record
 */
function publishCommand(topic, record) {
  checkNames(record, ["key", "value", "headers"]);
  const { key, value, headers } = record;
  if (value === undefined) throw new TypeError("a record needs a value");
  if (headers instanceof Headers || headers instanceof Map) throw new TypeError("headers must be a plain object");
  if (value instanceof Uint8Array) return { type: "publish", topic, record: { key, headers, value_hex: hex(value) } };
  // JSON would store these as objects without their contents.
  if (ArrayBuffer.isView(value) || [ArrayBuffer, Blob, Map, Set, Promise].some((type) => value instanceof type)) {
    throw new TypeError(`a value is a string, a Uint8Array or JSON, not ${value?.constructor.name}`);
  }
  const json = JSON.stringify(value, wellFormed) ?? "null";
  // JSON turns NaN and an invalid date into null, which deletes the key in a compacted topic.
  if (value !== null && json === "null") {
    throw new TypeError(`a value is a string, a Uint8Array or JSON, not ${String(value)}`);
  }
  return { type: "publish", topic, record: { key, headers, value: JSON.parse(json) } };
}

/**
 * Replaces half of a surrogate pair, as `fetch` does. `slice` can leave one, and UTF-8 cannot hold it.
 * @param {string} _name
 * @param {unknown} value
 */
function wellFormed(_name, value) {
  return typeof value === "string" ? value.replace(/\p{Surrogate}/gu, "\ufffd") : value;
}

/**
 * @param {Omit<StoredRecord, "sender">} record
 * @returns {StoredRecord}
 */
function withSender(record) {
  return { ...record, sender: headerOf(record, "tidelog-sender") };
}

/** @param {string} text */
function brokerUrl(text) {
  const url = /^https?:\/\/[^,?#@]+$/i.test(text) ? new URL(text) : undefined;
  if (!url) throw new TypeError("each of brokers is one URL such as https://host:7420, without a login or a query");
  return url.href.replace(/\/+$/, "");
}

/** @returns {Promise<new (url: string, options?: any) => WebSocket>} */
async function webSocketClass() {
  if (globalThis.WebSocket) return globalThis.WebSocket;
  // Node.js 20 has none. The variable and the comments keep bundlers from looking for the package.
  const name = "ws";
  return (await import(/* webpackIgnore: true */ /* @vite-ignore */ name)).default;
}

/**
 * Runs work until it ends, its time is over or the client is closed, even if it ignores its signal.
 * @template T
 * @param {number} timeoutMs
 * @param {AbortSignal} closing
 * @param {(signal: AbortSignal) => Promise<T>} work
 * @returns {Promise<T>}
 */
async function within(timeoutMs, closing, work) {
  closing.throwIfAborted();
  const done = new AbortController();
  const abort = () => done.abort(closing.reason);
  closing.addEventListener("abort", abort);
  const timeout = pause(timeoutMs, done.signal).then(() => {
    throw new Error(`no answer within ${timeoutMs} ms`);
  });
  try {
    return await Promise.race([work(done.signal), timeout]);
  } finally {
    closing.removeEventListener("abort", abort);
    done.abort();
  }
}

/**
 * @param {number} delayMs
 * @param {AbortSignal} signal
 * @returns {Promise<void>}
 */
function pause(delayMs, signal) {
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const end = () => {
      clearTimeout(timer);
      signal.removeEventListener("abort", end);
      if (signal.aborted) reject(signal.reason);
      else resolve();
    };
    const timer = setTimeout(end, delayMs);
    signal.addEventListener("abort", end);
  });
}

/**
 * Returns a delay with a random part, so that the clients of a failed broker do not return together.
 * @param {number} attempts
 */
function backoffMs(attempts, maxMs = BACKOFF_MS_MAX) {
  return Math.round(Math.min(maxMs, BACKOFF_MS_MIN * 2 ** attempts) * (0.5 + Math.random() / 2));
}

/**
 * Calls a handler of the application. Its exception is reported as uncaught, and leaves the client's state intact.
 * @template T
 * @param {((value: T) => unknown) | undefined} handler
 * @param {T} value
 */
function notify(handler, value) {
  try {
    handler?.(value);
  } catch (error) {
    queueMicrotask(() => {
      throw error;
    });
  }
}

/**
 * @param {object} options
 * @param {string[]} known
 */
function checkNames(options, known) {
  if (typeof options !== "object" || options === null) throw new TypeError(`expected { ${known.join(", ")} }`);
  const unknown = Object.keys(options).find((name) => !known.includes(name));
  if (unknown) throw new TypeError(`${unknown} is unknown; expected { ${known.join(", ")} }`);
}

/**
 * @param {string} name
 * @param {number} value
 * @param {number} max
 */
function checkRange(name, value, max) {
  if (!Number.isInteger(value) || value < 1 || value > max) throw new RangeError(`${name} must be from 1 to ${max}`);
}

/** @param {string} text */
function parseJson(text) {
  try {
    return JSON.parse(text);
  } catch {
    return undefined;
  }
}

/** Unlike `crypto.randomUUID`, this also works in a page without TLS. */
function randomKey() {
  return hex(crypto.getRandomValues(new Uint8Array(16)));
}

/** @param {Uint8Array} bytes */
function hex(bytes) {
  return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** @param {string | undefined} secret */
function bearer(secret) {
  return secret ? { authorization: `Bearer ${secret}` } : undefined;
}

/** @param {{ code: string }} error */
function endsLogin({ code }) {
  return ENDED_LOGIN_CODES.includes(code);
}

function clientClosed() {
  return new TidelogError({ code: "CLOSED", message: "the client is closed" });
}

/**
 * @param {string} broker
 * @param {unknown} cause
 */
function unreachable(broker, cause) {
  const message = `no connection to ${broker}: ${describe(cause)}`;
  return new TidelogError({ code: "UNREACHABLE", message, retriable: true });
}

/**
 * Returns the message of the innermost cause, because `fetch` in Node.js says only that it has failed.
 * @param {unknown} error
 * @returns {string}
 */
function describe(error) {
  if (!(error instanceof Error)) return String(error);
  const cause = error instanceof AggregateError ? error.errors[0] : error.cause;
  return cause instanceof Error ? describe(cause) : error.message;
}

/** @param {Error} error */
function warn(error) {
  console.warn(`tidelog: ${error.message}`);
}
