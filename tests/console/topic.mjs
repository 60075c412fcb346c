// Tests the tabs of a topic, ranges, the links of offsets and the deletion of a group, with the mouse and the keyboard.
// `tests/console/run` starts the cluster.
//
//   node tests/console/topic.mjs HTTP_ADDRESS SCREENSHOT_DIR [CHROMIUM]
//
// The topic `readings` has one partition, with a record for each minute from 12:00 to 12:59 UTC on 2026-03-01. The
// group `archiver` has read 20 of them, and has no members.
import assert from "node:assert/strict";

import { browse } from "./browser.mjs";

const OFFSETS = `[...document.querySelectorAll("#found td:nth-child(3) data")].map((offset) => offset.value).join()`;
const FROM = "#records .place:nth-child(1)";
const TO = "#records .place:nth-child(2)";

await browse(async ({ call, run, expect, says, show, press, follow, visit, inspect, look, submit, forgiveRejection, key, type, click }) => {
  const lists = (offsets) => expect(`the page lists the offsets ${offsets}`, `${OFFSETS} === "${offsets}"`);
  const hasFocus = (selector) => expect(`${selector} has the focus`, `document.activeElement.matches(${JSON.stringify(selector)})`);
  const value = (selector) => run(`document.querySelector(${JSON.stringify(selector)}).value`);
  const isOnTab = (title) => expect(`the tab is ${title}`, `document.querySelector(".tabs [aria-current]")?.innerText === "${title}"`);

  await call("Emulation.setTimezoneOverride", { timezoneId: "Asia/Kolkata" });
  await call("Emulation.setFocusEmulationEnabled", { enabled: true });
  for (const [width, scheme] of [[1280, "light"], [1280, "dark"], [390, "light"]]) {
    for (const tab of ["partitions", "consumers", "configs", "write", "deletion"]) await look(`/topics/readings/${tab}`, `topic-${tab}`, width, scheme);
    await look("/topics/readings?from=25:00", "range-mistake", width, scheme);
    await look("/groups/archiver#delete-group", "delete-group", width, scheme);
    await look("/topics/readings?from=2026-03-01+17:40&to=2026-03-01+17:50&zone=%2B05:30", "range", width, scheme);
    await click(`${TO} summary`);
    await says("Date and time");
    await inspect(`picker-${width}-${scheme}`);
    await click(".more summary");
    await expect("the menu replaces the picker", `document.querySelector("details[open]").matches(".more") && !document.querySelector(".picker[open]")`);
    await inspect(`menu-${width}-${scheme}`);
  }

  // Tabs.
  await show(1280, 900, "light");
  await visit("/topics/readings");
  await isOnTab("Records");
  await run(`document.querySelector(".tabs a").focus()`);
  await key("Tab");
  await key("Enter");
  await isOnTab("Partitions");
  await follow("Consumers");
  await says("archiver");
  await visit("/topics/readings#configs");
  await isOnTab("Configs");
  await follow("retention_ms");
  await hasFocus("#change-configs input");
  assert.equal(await value("#change-configs input"), "7 days");
  await run("document.activeElement.select()");
  await type("36h");
  await key("Enter");
  await says("1 day 12 hours");
  await follow("retention_ms");
  await hasFocus("#change-configs input");
  await run(`Object.assign(document.querySelector("#change-configs select"), { value: "cleanup_policy" }).dispatchEvent(new Event("change"))`);
  assert.equal(await value("#change-configs input"), "delete");

  // A picked time is in the browser's zone, where 12:10 UTC is 17:40.
  await visit("/topics/readings?from=2026-03-01+17:40&to=2026-02-01+17:43&zone=%2B05:30");
  await says("the range ends at");
  await hasFocus(`${TO} input[name]`);
  await key("Tab");
  await key("Enter");
  await key("Tab");
  await hasFocus(`${TO} input[type=datetime-local]`);
  await key("Escape");
  await expect("Escape closes the picker", `!document.querySelector(".picker[open]")`);
  await key("Enter");
  await run(`document.querySelector("${TO} input[type=datetime-local]").value = "2026-03-01T17:43"`);
  await click(`${TO} .picker button:last-child`);
  assert.equal(await value(`${TO} input[name]`), "2026-03-01 17:43");
  await key("Enter");
  await lists("10,11,12");
  await says("From 2026-03-01 17:40:00 to before 2026-03-01 17:43:00 UTC+05:30.");
  const download = await run(`fetch(document.querySelector(".downloads a").href).then((answer) => answer.text())`);
  assert.deepEqual(download.trim().split("\n").map((line) => JSON.parse(line).offset), [10, 11, 12]);

  await submit("#records form", { from: "2026-03-01 12:58", to: "", zone: "+00:00" });
  await lists("58,59");
  await expect("the table has the chosen zone", `document.querySelector("#found time:not(.looked-at *)").innerText === "2026-03-01 12:58:00.000"`);
  await submit("#records form", { from: "5", to: "8" });
  await lists("5,6,7");

  // Writing is one click away, and a time of day finds the record.
  await click(".title .button");
  await says("Headers");
  await click("#write textarea[name=value]");
  await type("<b>fresh</b>");
  await press("Write");
  await says("The record is written: partition 0, offset 60.");
  await expect("the record is open, as text", `document.querySelector(".record[open] pre").innerText === "<b>fresh</b>"`);
  // A time of day means today, so use a zone in which it is about noon, far from a change of the date.
  const written = new Date(await run(`document.querySelector("#found tbody time").dateTime`));
  const hours = 12 - written.getUTCHours();
  const zone = `${hours < 0 ? "-" : "%2B"}${String(Math.abs(hours)).padStart(2, "0")}:00`;
  await visit(`/topics/readings?zone=${zone}`);
  await click(`${FROM} input[name]`);
  await type("11:59");
  await key("Enter");
  await lists("60");
  await visit("/topics/readings");
  await click(`${FROM} summary`);
  await press("1 hour ago");
  await key("Enter");
  await lists("60");

  // The committed offset of a group leads to the record that the group reads next.
  await visit("/groups/archiver");
  await click(`#partitions a[href*="from=20"]`);
  await expect("the record is open", `document.querySelector(".record[open] pre")?.innerText === "minute 20"`);

  await visit("/groups/archiver");
  await click(".title .button");
  await hasFocus("#delete-group input");
  await type("archive");
  await key("Enter");
  await says("type the name of the group, archiver, to confirm");
  forgiveRejection();
  await hasFocus("#delete-group input");
  await run("document.activeElement.select()");
  await type("archiver");
  await key("Enter");
  await says("The group is deleted.");
  assert.equal(await run(`document.querySelector("#groups").innerText.includes("archiver")`), false);
});
