// Tests the console of a cluster in a headless browser, and fails if a script reports an error. `tests/console/run`
// starts the cluster.
//
//   node tests/console/walk.mjs HTTP_ADDRESS SCREENSHOT_DIR [CHROMIUM]
//
// `tidelog dev` has started the cluster with three brokers. It has a topic `orders`, whose records have a header
// `region`; a group `billing`, which has read them and has no members; a queue `emails` with three dead letters; and a
// topic `access` under constant load, with a queue `audit` that has no members. `emails` has a schedule `digest`, and a
// route `to-europe` has read `orders`.
import { spawn } from "node:child_process";
import { mkdtempSync, mkdirSync, writeFileSync } from "node:fs";
import { rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";

const [address, screenshots, chromium = "chromium"] = process.argv.slice(2);
const profile = mkdtempSync(join(tmpdir(), "console-"));
mkdirSync(screenshots, { recursive: true });
// Chromium has no sandbox for root, the usual user in containers.
const sandbox = process.getuid() === 0 ? ["--no-sandbox"] : [];
const browser = spawn(chromium, ["--headless", ...sandbox, "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-background-networking",
  "--disable-component-update", "--disable-sync", "--hide-scrollbars", "--remote-debugging-port=0", `--user-data-dir=${profile}`, "about:blank"],
{ stdio: ["ignore", "ignore", "pipe"] });

const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
const problems = [];

async function endpoint() {
  let said = "";
  for await (const part of browser.stderr) {
    said += part;
    const found = said.match(/DevTools listening on (ws:\S+)/);
    if (found) return new URL(found[1]).host;
  }
  throw new Error(`${chromium} did not start: ${said}`);
}

async function open(host) {
  const pages = await (await fetch(`http://${host}/json`)).json();
  const socket = new WebSocket(pages.find((page) => page.type === "page").webSocketDebuggerUrl);
  await new Promise((resolve, reject) => { socket.onopen = resolve; socket.onerror = reject; });
  const waiting = new Map();
  let number = 0;
  socket.onmessage = ({ data }) => {
    const message = JSON.parse(data);
    if (message.id) waiting.get(message.id)(message);
    if (message.method === "Runtime.exceptionThrown") problems.push(message.params.exceptionDetails.exception?.description ?? "a script failed");
    if (message.method === "Log.entryAdded" && message.params.entry.level === "error") problems.push(`${message.params.entry.text} ${message.params.entry.url ?? ""}`);
  };
  const call = async (method, params = {}) => {
    const id = ++number;
    const answer = new Promise((resolve) => waiting.set(id, resolve));
    socket.send(JSON.stringify({ id, method, params }));
    const { result, error } = await answer;
    if (error) throw new Error(`${method}: ${error.message}`);
    return result;
  };
  await Promise.all(["Page.enable", "Runtime.enable", "Log.enable"].map((method) => call(method)));
  return call;
}

try {
  const call = await open(await endpoint());
  const run = async (expression) => {
    const { result, exceptionDetails } = await call("Runtime.evaluate", { expression, awaitPromise: true, returnByValue: true });
    if (exceptionDetails) throw new Error(`${expression}: ${exceptionDetails.exception?.description}`);
    return result.value;
  };
  // Waits until the page has loaded and an expression is true on it.
  const expect = async (what, expression) => {
    for (let tries = 0; tries < 150; tries++) {
      if (await run(`document.readyState === "complete" && Boolean(${expression})`).catch(() => false)) return;
      await pause(100);
    }
    throw new Error(`timed out waiting for: ${what}: ${await run("document.body.innerText")}`);
  };
  const says = (text) => expect(`the page says ${text}`, `document.body.innerText.includes(${JSON.stringify(text)})`);
  const shoot = async (name) => writeFileSync(join(screenshots, `${name}.png`), Buffer.from((await call("Page.captureScreenshot")).data, "base64"));
  const show = (width, height, scheme) => Promise.all([
    call("Emulation.setDeviceMetricsOverride", { width, height, deviceScaleFactor: 1, mobile: width < 600 }),
    call("Emulation.setEmulatedMedia", { features: [{ name: "prefers-color-scheme", value: scheme }] }),
  ]);
  const press = (text) => run(`[...document.querySelectorAll("button")].find((button) => button.innerText === ${JSON.stringify(text)}).click()`);
  const follow = (text) => run(`[...document.links].find((link) => link.innerText === ${JSON.stringify(text)}).click()`);

  // Lists elements with a contrast of less than 4.5:1 to their background.
  const faint = `(() => {
    const brightness = (color) => {
      const [red, green, blue] = color.match(/[\\d.]+/g).map((part) => (part / 255 <= 0.03928 ? part / 255 / 12.92 : ((part / 255 + 0.055) / 1.055) ** 2.4));
      return 0.2126 * red + 0.7152 * green + 0.0722 * blue;
    };
    const ground = (element) => {
      const color = element ? getComputedStyle(element).backgroundColor : "rgb(255, 255, 255)";
      return color.endsWith(", 0)") ? ground(element.parentElement) : color;
    };
    const isFaint = (element) => {
      const [dark, light] = [getComputedStyle(element).color, ground(element)].map(brightness).sort((one, other) => one - other);
      return (light + 0.05) / (dark + 0.05) < 4.5;
    };
    const hasText = (element) => [...element.childNodes].some((node) => node.nodeType === Node.TEXT_NODE && node.data.trim());
    const shown = [...document.querySelectorAll("body *")].filter((element) => hasText(element) && element.checkVisibility() && !element.disabled);
    return shown.filter(isFaint).map((element) => element.outerHTML.slice(0, 100));
  })()`;
  const look = async (path, name, width, scheme) => {
    await show(width, 844, scheme);
    await call("Page.navigate", { url: `http://${address}${path}` });
    await expect(`${path} has loaded`, `location.pathname === ${JSON.stringify(path)} && document.querySelector("h1")`);
    await shoot(`${name}-${width}-${scheme}`);
    if (await run("document.documentElement.scrollWidth > innerWidth")) problems.push(`${path} is wider than ${width} px`);
    for (const element of await run(faint)) problems.push(`the contrast is too low at ${path}, ${scheme}: ${element}`);
  };
  const submit = (form, fields) => run(`{
    const form = document.querySelector(${JSON.stringify(form)});
    if (form.closest("details")) form.closest("details").open = true;
    for (const [name, value] of Object.entries(${JSON.stringify(fields)})) form.elements[name].value = value;
    form.noValidate = true;
    form.requestSubmit();
  }`);

  await show(1280, 900, "light");
  await call("Emulation.setTimezoneOverride", { timezoneId: "Asia/Kolkata" });
  await call("Page.navigate", { url: `http://${address}/` });
  await says("The cluster is healthy");
  await expect("the chart shows the records of all brokers", `/in: [1-9]/.test(document.querySelector("#traffic figcaption").innerText)`);
  await expect("the axis has local times", `document.querySelector("#traffic .axis time").innerText === new Date(document.querySelector("#traffic .axis time").dateTime).toTimeString().slice(0, 5)`);
  await shoot("overview");

  // A refresh must not replace a section in which text is selected. In other sections it must keep the scroll position
  // and the sort order.
  const cell = `document.querySelector("#brokers tbody td:nth-child(2)")`;
  await run(`{ getSelection().selectAllChildren(${cell}); window.seen = ${cell}; window.traffic = document.querySelector("#traffic figure"); }`);
  await expect("the page refreshes", `document.querySelector("#traffic figure") !== window.traffic`);
  if (!await run(`${cell} === window.seen && getSelection().toString().includes(":")`)) problems.push("a refresh removes selected text");
  await run(`getSelection().removeAllRanges()`);
  await expect("the section refreshes again", `${cell} !== window.seen`);

  await follow("Topics");
  await says("access");
  await run(`[...document.querySelectorAll("#topics th button")].find((button) => button.innerText === "Offsets").click()`);
  const sorted = `document.querySelector("#topics th[aria-sort=descending]")?.innerText.startsWith("Offsets") && document.querySelector("#topics tbody a").innerText === "access"`;
  await expect("the largest topic is first", sorted);
  await run(`window.seen = document.querySelector("#topics table")`);
  await expect("the order remains after a refresh", `document.querySelector("#topics table") !== window.seen && ${sorted}`);
  await shoot("topics");
  await submit("main form[role=search]", { name: "ORD" });
  await expect("the search finds topics by a part of their name", `location.search && document.querySelectorAll("#topics tbody tr").length === 1`);
  await follow("orders");
  await says("Set by");
  await expect("the title names the topic", `document.title.startsWith("orders · Topics")`);
  await expect("each record has one line", `document.querySelector("#found tbody tr") && [...document.querySelectorAll("#found tbody tr")].every((row) => row.offsetHeight < 40)`);
  await run(`document.querySelector("#found tbody td").click()`);
  await says("Write again");
  await shoot("topic");
  await submit("#records form", { filter: 'key == "nobody"' });
  await expect("the search finds no record", `document.querySelector("#records").innerText.includes("There are none.")`);
  await submit("#records form", { filter: 'header.region == "eu" && value.items.0 == "tea"' });
  await expect("the search finds one record", `document.querySelectorAll("#found tbody tr").length === 1`);
  await run(`document.querySelector("#found summary").click()`);
  await says("region: eu");
  await submit("#records form", { from: "yesterday" });
  await expect("a mistake is explained at its field", `document.querySelector("#search-from-error")?.innerText.includes("yesterday")`);

  await submit("#write form", { key: "customer-7", value: "written here", headers: "region" });
  await expect("a rejected form keeps its input", `document.querySelector("#write-headers-error") && document.querySelector("#write textarea").value === "written here"`);
  await expect("and the page has its own address", `location.pathname === "/topics/orders"`);
  await shoot("write");
  // Chromium logs the status 400 of the rejected form as an error. That error is expected here.
  const reported = problems.findIndex((problem) => problem.includes("400 (Bad Request)"));
  if (reported >= 0) problems.splice(reported, 1);
  await submit("#write form", { headers: "region: eu" });
  await says("The record is written");
  await says("written here");
  await run(`document.querySelector("#found summary").click()`);
  await follow("Write again");
  await expect("a record can be written again", `document.querySelector("#write textarea")?.value === "written here"`);

  await follow("Topics");
  await says("Create a topic");
  await submit("#create form", { name: "short-lived", partitions: "2" });
  await says("The topic is created.");
  await submit("#change-configs form", { key: "retention_ms", value: "3600000" });
  await says("The config is changed.");
  await submit("#delete-topic form", { confirmation: "short-lived" });
  await says("The topic short-lived is deleted.");

  await follow("access");
  await says("Partitions");
  await expect("the chart shows the throughput", `/now: [1-9]/.test(document.querySelector("#throughput figcaption").innerText)`);
  const rows = `document.querySelectorAll("#found tbody tr").length`;
  const newest = `document.querySelector("#found tbody time").dateTime`;
  const [before, time] = [await run(rows), await run(newest)];
  await press("Follow");
  await expect("new records appear without a reload", `${rows} > ${before} + 200`);
  await expect("the newest ones are first", `${newest} > ${JSON.stringify(time)}`);
  await shoot("follow");
  await expect("long values have one line too", `document.querySelector("#found tbody tr") && [...document.querySelectorAll("#found tbody tr")].every((row) => row.offsetHeight < 40)`);
  await press("Follow");
  await submit("#records form", { from: "start" });
  await expect("a page from the start is full", `location.search.includes("from=start") && document.body.innerText.includes("Next") && ${rows} === 100`);
  const offset = await run(`{ getSelection().selectAllChildren(document.querySelector("#found tbody tr:last-child td:nth-child(3)")); getSelection().toString().trim(); }`);
  await follow("Next");
  await expect("the next page starts after the last one", `location.search.includes("next=") && ${rows} > 0`);
  await submit("#records form", { from: offset, partition: "0" });
  await expect("a copied offset is accepted", `location.search.includes("from=${offset}") && !document.querySelector("#search-from-error")`);

  await follow("Groups");
  await says("with a committed offset");
  await follow("billing");
  await says("Lag in records");
  await expect("the chart shows the lag", `/now: \\d/.test(document.querySelector("#group figcaption").innerText)`);
  await show(1280, 900, "dark");
  await submit("#seek form", { to: "start" });
  await says("Read again");
  await shoot("group-dark");
  await press("Reset to these offsets");
  await says("The offsets are reset.");
  await expect("the group is at the start", `!location.search && /Lag in records\\s+[34]/.test(document.body.innerText)`);

  await show(1280, 900, "light");
  await follow("Queues");
  await says("Create a queue");
  await says("growing");
  await submit("#create form", { name: "short-lived", topic: "orders" });
  await says("The queue is created. It skips");
  await press("Pause");
  await says("The queue is paused");
  await submit("#seek form", { to: "start" });
  await says("Unsettled after");
  await shoot("queue-seek");
  await press("Seek to these offsets");
  await says("The queue is moved.");
  await submit("#delete-queue form", { confirmation: "short-lived" });
  await says("The queue short-lived is deleted.");
  await follow("emails");
  await says("429 too many requests");
  await submit("#submit form", { value: "submitted here", delay: "1h" });
  await says("The task is submitted.");
  await shoot("task");
  await press("Cancel the task");
  await says("The task is cancelled.");
  await follow("emails");
  await says("Failing keys");
  await follow("Dead letters");
  await says("<img src=x>");
  await run(`document.querySelector("#records form").elements.filter.value = "ann@"`);
  await press("Redrive: dry run");
  await says("1 dead letter would be redriven");
  await shoot("dry-run");
  await press("Redrive 1 dead letter");
  await says("1 dead letter is redriven.");
  await run(`document.querySelector("#records tbody a").click()`);
  await says("Last failures");
  await run(`document.querySelector("#edit details").open = true`);
  await shoot("dead-letter");
  await submit("#edit form", { value: "edited here" });
  await says("The edited dead letter is redriven");
  await says("region: eu");

  await follow("Schedules");
  await says("Europe/Berlin");
  await follow("Routes");
  await says('header.region == "eu"');
  await follow("to-europe");
  await says("This group is a route");
  await follow("Exchanges");
  await says("AMQP clients have declared none.");
  await follow("Connections");
  await says("gRPC");

  await show(1280, 900, "dark");
  await follow("Brokers");
  await says("voter");
  await shoot("brokers-dark");
  const brokerTwo = (state) => expect(`broker 2 is ${state}`,
    `document.querySelectorAll("#local-cluster tbody tr")[1].cells[1].innerText === ${JSON.stringify(state)}`);
  await press("Kill");
  await brokerTwo("down");
  await shoot("killed-dark");
  await press("Start");
  await brokerTwo("up");
  await press("Cut");
  await expect("a link is cut", `!document.querySelector("[formaction='/brokers/heal']").disabled`);
  await press("Heal all links");
  await expect("all links are whole", `document.querySelector("[formaction='/brokers/heal']").disabled`);
  await follow("Alerts");
  await says("set the thresholds");
  await shoot("alerts-dark");

  const pages = [["/", "overview"], ["/topics", "topics"], ["/topics/orders", "topic"], ["/groups", "groups"], ["/groups/billing", "group"],
    ["/queues", "queues"], ["/queues/emails", "queue"], ["/queues/emails/dlq", "dead-letters"], ["/queues/emails/tasks/0/0", "task"],
    ["/schedules", "schedules"], ["/amqp", "exchanges"], ["/routes", "routes"], ["/connections", "connections"],
    ["/brokers", "brokers"], ["/alerts", "alerts"]];
  for (const [path, name] of pages) {
    for (const scheme of ["light", "dark"]) await look(path, name, 1280, scheme);
    await look(path, name, 390, "light");
  }
  await call("Page.navigate", { url: `http://${address}/topics/orders` });
  await says("written here");
  if (!await run(`Math.max(...[...document.querySelectorAll("#found tbody tr")].map((row) => row.offsetHeight)) < innerHeight / 2`)) problems.push("a record does not fit on a phone");
} catch (error) {
  problems.push(error.message);
} finally {
  browser.kill();
  await new Promise((resolve) => browser.once("exit", resolve));
  // Child processes of the browser may still write files. Unlike `rmSync`, `rm` also removes these when it retries.
  await rm(profile, { recursive: true, force: true, maxRetries: 20, retryDelay: 200 });
}
problems.forEach((problem) => console.error(problem));
console.log(problems.length ? "the console has problems" : `the console has no problems; screenshots are in ${screenshots}`);
process.exitCode = problems.length ? 1 : 0;
