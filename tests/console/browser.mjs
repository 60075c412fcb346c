// Drives a headless Chromium through its DevTools protocol. An error of a script or a request counts as a problem.
//
// A script that imports this module takes the arguments HTTP_ADDRESS SCREENSHOT_DIR [CHROMIUM].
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

export const pause = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
export const problems = [];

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

// Returns the actions on the browser's page.
function actions(call) {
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
  const visit = async (path) => {
    await run("window.isLeft = true");
    await call("Page.navigate", { url: `http://${address}${path}` });
    await expect(`${path} has loaded`, `!window.isLeft && document.querySelector("h1")`);
  };
  // Checks the width and the contrast of what is shown, and takes a screenshot.
  const inspect = async (name) => {
    await shoot(name);
    // A phone widens `innerWidth` to fit the page, so only `clientWidth` tells the width of its screen.
    if (await run("document.documentElement.scrollWidth > document.documentElement.clientWidth")) problems.push(`${name} is wider than the screen`);
    for (const element of await run(faint)) problems.push(`the contrast is too low in ${name}: ${element}`);
  };
  const look = async (path, name, width, scheme) => {
    await show(width, 844, scheme);
    await visit(path);
    await inspect(`${name}-${width}-${scheme}`);
  };
  const submit = (form, fields) => run(`{
    const form = document.querySelector(${JSON.stringify(form)});
    if (form.closest("details")) form.closest("details").open = true;
    for (const [name, value] of Object.entries(${JSON.stringify(fields)})) form.elements[name].value = value;
    form.noValidate = true;
    form.requestSubmit();
  }`);
  // Chromium logs the status 400 of a rejected form as an error.
  const forgiveRejection = () => {
    const reported = problems.findIndex((problem) => problem.includes("400 (Bad Request)"));
    if (reported >= 0) problems.splice(reported, 1);
  };
  // Presses a key, as a user does.
  const key = async (name) => {
    const event = { key: name, code: name, windowsVirtualKeyCode: { Tab: 9, Enter: 13, Escape: 27, ArrowUp: 38 }[name] };
    await call("Input.dispatchKeyEvent", { type: "keyDown", ...event, text: name === "Enter" ? "\r" : undefined });
    await call("Input.dispatchKeyEvent", { type: "keyUp", ...event });
  };
  const type = (text) => call("Input.insertText", { text });
  // Clicks the middle of an element with the mouse, so that a covered or hidden element is not hit.
  const click = async (selector) => {
    const { x, y } = await run(`{
      const element = document.querySelector(${JSON.stringify(selector)});
      element.scrollIntoView({ block: "nearest" });
      const { left, top, width, height } = element.getBoundingClientRect();
      ({ x: left + width / 2, y: top + height / 2 });
    }`);
    for (const type of ["mousePressed", "mouseReleased"]) await call("Input.dispatchMouseEvent", { type, x, y, button: "left", clickCount: 1 });
  };
  return { call, run, expect, says, shoot, show, press, follow, visit, inspect, look, submit, forgiveRejection, key, type, click };
}

// Runs `steps` with the actions on a page, ends the browser, and reports the problems.
export async function browse(steps) {
  try {
    await steps(actions(await open(await endpoint())));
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
}
