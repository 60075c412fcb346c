// A proxy in front of a broker, which fails as networks do.

import { once } from "node:events";
import { createServer, request } from "node:http";
import { WebSocket, WebSocketServer } from "ws";

export class Relay {
  url;
  /** While set, all new requests get 502. */
  isDown = false;
  /** Gets each event of the broker, and returns the one to pass on, if any. */
  onEvent = (event) => event;
  /** The events that the broker has sent. */
  events = [];
  #pairs = [];

  /** Starts a relay that ends with the test `t`. */
  static async start(t, broker) {
    const relay = new Relay();
    const server = createServer((incoming, response) => relay.#forward(broker, incoming, response));
    const verifyClient = (_, decide) => decide(!relay.isDown, 502);
    new WebSocketServer({ server, verifyClient }).on("connection", (near, head) => relay.#join(broker, near, head));
    await once(server.listen(0, "127.0.0.1"), "listening");
    relay.url = `http://127.0.0.1:${server.address().port}`;
    t.after(() => {
      relay.goDown();
      server.close();
      server.closeAllConnections();
    });
    return relay;
  }

  /** Closes the current sockets. */
  cut() {
    for (const { near } of this.#pairs.splice(0)) near.terminate();
  }

  goDown() {
    this.isDown = true;
    this.cut();
  }

  /** Drops all further messages of the current sockets, without closing them. */
  fallSilent() {
    for (const { near, far } of this.#pairs) {
      near.removeAllListeners("message");
      far.removeAllListeners("message").removeAllListeners("close");
    }
  }

  #forward(broker, incoming, response) {
    if (this.isDown) return response.writeHead(502).end("<h1>Bad Gateway</h1>");
    request(broker + incoming.url, { headers: incoming.headers })
      .on("response", (answer) => answer.pipe(response.writeHead(answer.statusCode)))
      .on("error", () => response.destroy())
      .end();
  }

  #join(broker, near, { url, headers: { authorization } }) {
    const far = new WebSocket(broker + url, { headers: authorization && { authorization } });
    this.#pairs.push({ near, far });
    near.pause();
    far.on("open", () => near.resume());
    near.on("message", (command) => far.readyState === WebSocket.OPEN && far.send(String(command)));
    far.on("message", (text) => {
      this.events.push(JSON.parse(text));
      const event = this.onEvent(this.events.at(-1));
      if (event) near.send(JSON.stringify(event));
    });
    for (const end of ["close", "error"]) {
      near.on(end, () => far.terminate());
      far.on(end, () => near.terminate());
    }
  }
}
