import { Tidelog } from "./tidelog.js";

/** @import { StoredRecord, Stream } from "./tidelog.js" */

const TYPING_SHOWN_MS = 3000;
const TYPING_SENT_EVERY_MS = 2000;

const me = new URLSearchParams(location.search).get("name") ?? `guest-${crypto.randomUUID().slice(0, 4)}`;
const input = /** @type {HTMLTextAreaElement} */ ($("text"));
/** @type {Map<string | null, number>} When each user last typed. */
const typists = new Map();
/** @type {Stream[]} */
let roomStreams = [];
/** @type {string[]} */
let present = [];
let room = "";
let typedMs = 0;

const tidelog = new Tidelog({
  brokers: await (await fetch("/brokers")).json(),
  ticket: (signal) => fetch("/ticket", { method: "POST", body: me, signal }),
  onStatus(status) {
    const text = status.connected ? `${me}, connected to ${status.broker}` : `Reconnecting: ${status.error.message}`;
    $("status").textContent = text;
  },
});

tidelog.follow("chat", { key: `user-${me}`, last: 20, ...showIn($("notices")) });
enterRoom();
addEventListener("hashchange", enterRoom);
input.addEventListener("input", signalTyping);
input.addEventListener("keydown", (event) => {
  if (event.key !== "Enter" || event.shiftKey || event.isComposing) return;
  event.preventDefault();
  send(input.value.trim());
});
setInterval(showTypists, 250);

function enterRoom() {
  for (const stream of roomStreams) stream.close();
  room = `room-${roomName()}`;
  $("room").textContent = `# ${roomName()}`;
  $("messages").replaceChildren();
  $("older").hidden = true;
  typists.clear();
  showPresent([]);

  const messages = tidelog.follow("chat", {
    key: room,
    last: 50,
    ...showIn($("messages")),
    onPresence: ({ subjects }) => showPresent(subjects),
    onLive() {
      $("older").hidden = !messages.hasOlder;
    },
  });
  const typing = tidelog.follow("chat-typing", { key: room, onRecord: ({ sender }) => typists.set(sender, Date.now()) });
  roomStreams = [messages, typing];
  $("older").onclick = () => showOlder(messages).catch((error) => notice(`No older messages: ${error.message}`));
}

function roomName() {
  const name = location.hash.slice(1) || "lobby";
  try {
    return decodeURIComponent(name);
  } catch {
    // A stray % is a part of the name.
    return name;
  }
}

/** @param {string} value */
function send(value) {
  const to = value.match(/^@([^\s,:]*)/)?.[1];
  input.setCustomValidity(to === undefined || /^[\w-]{1,32}$/.test(to) ? "" : "Write @name, a space and the text.");
  if (!input.reportValidity()) return;
  input.value = "";
  if (!value) return;

  const sending = $("sending").appendChild(element("span", `Sending: ${value.slice(0, 40)} `));
  tidelog
    .publish("chat", { key: to ? `user-${to}` : room, value })
    .catch((error) => notice(`${error.mayBeStored ? "Perhaps not" : "Not"} sent: ${value} (${error.message})`))
    .finally(() => sending.remove());
  // Only the recipient can read a notice, so the sender's copy lasts until the page is reloaded.
  if (to && to !== me) {
    notice(present.includes(to) ? value : `${value} (${to} is not in this room; names are case-sensitive)`);
  }
}

function signalTyping() {
  input.setCustomValidity("");
  if (!/^[^@]/.test(input.value.trim()) || Date.now() - typedMs < TYPING_SENT_EVERY_MS) return;
  typedMs = Date.now();
  tidelog.publishVolatile("chat-typing", { key: room, value: "" });
}

/**
 * Returns the handlers that show a stream in a list.
 * @param {HTMLElement} list
 * @returns {import("./tidelog.js").StreamOptions}
 */
function showIn(list) {
  return {
    onRecord(record) {
      list.appendChild(lineOf(record)).scrollIntoView();
      typists.delete(record.sender);
    },
    onReset: (error) => list.append(element("p", `Messages are missing: ${error.message}`)),
    onError: (error) => notice(`Not following chat: ${error.message}`),
  };
}

/** @param {Stream} stream */
async function showOlder(stream) {
  const records = await stream.older(50);
  // The user may have changed rooms meanwhile.
  if (!roomStreams.includes(stream)) return;
  $("messages").prepend(...records.map(lineOf));
  $("messages").scrollTop = 0;
  $("older").hidden = !stream.hasOlder;
}

/** @param {string[]} subjects */
function showPresent(subjects) {
  present = subjects;
  $("present").textContent = subjects.join("\n");
}

function showTypists() {
  const others = [...typists].filter(([name, atMs]) => name !== me && Date.now() - atMs < TYPING_SHOWN_MS);
  $("typing").textContent = others.map(([name]) => `${name} is typing…`).join(" ");
}

/** @param {StoredRecord} record */
function lineOf({ sender, value }) {
  const line = element("p", value ?? "");
  line.prepend(element("b", sender ?? "(server)"));
  line.classList.toggle("own", sender === me);
  return line;
}

/** @param {string} text */
function notice(text) {
  $("notices").append(element("p", text));
}

/**
 * @param {string} tag
 * @param {string} textContent
 */
function element(tag, textContent) {
  return Object.assign(document.createElement(tag), { textContent });
}

/** @param {string} id */
function $(id) {
  return /** @type {HTMLElement} */ (document.getElementById(id));
}
