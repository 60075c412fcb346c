// Refreshes pages, converts times to local time, picks times, sorts tables, copies records and follows topics. The
// pages remain readable without this script.
"use strict";

const REFRESH_MS = 5000;
const FOLLOWED_MAX = 500;

// Loads this page again; null if the broker does not answer.
async function load(parameters) {
  const answer = await fetch(`${location.pathname}?${new URLSearchParams(parameters)}`).catch(() => null);
  // The session has ended.
  if (answer?.redirected && new URL(answer.url).pathname === "/login") location.assign("/login");
  const text = await answer?.text().catch(() => null);
  return text ? new DOMParser().parseFromString(text, "text/html") : null;
}

// Returns the browser's offset from UTC, such as "+01:00".
function browserZone() {
  const minutes = -new Date().getTimezoneOffset();
  return (minutes < 0 ? "-" : "+") + new Date(Math.abs(minutes) * 60000).toISOString().slice(11, 16);
}

function zoneName(offset) {
  return offset === "+00:00" ? "UTC" : `UTC${offset.replace("-", "−")}`;
}

// Formats milliseconds since 1970 as "2026-03-01 13:30:00.000" in a zone.
function localTime(ms, offset) {
  return new Date(ms - Date.parse(`1970-01-01T00:00${offset}`)).toISOString().replace("T", " ").replace("Z", "");
}

// Offers the browser's time zone in a form, and returns the zone of the page. A zone in the URL wins, so that a shared
// link shows the same range to everybody.
function chooseZone() {
  const select = document.querySelector("select[name=zone]");
  const own = browserZone();
  if (!select) return own;
  const chosen = new URLSearchParams(location.search).get("zone") ? select.options[0].value : own;
  if (![...select.options].some(({ value }) => value === own)) select.add(new Option(zoneName(own), own));
  select.value = chosen;
  return chosen;
}

const pageZone = chooseZone();

// Converts times to the zone of the page. An element may show only a part of a time, such as hours and minutes; the
// length of its text identifies that part.
function localize(root) {
  const zone = zoneName(pageZone);
  for (const name of root.querySelectorAll("[data-zone]")) name.textContent = zone;
  for (const time of root.querySelectorAll("time[datetime]")) {
    const local = localTime(Date.parse(time.dateTime), pageZone);
    const { length } = time.textContent;
    if (time.classList.contains("since")) time.title = `${local} ${zone}`;
    else time.textContent = length === 5 ? local.slice(11, 16) : local.slice(0, length);
  }
}

// Sorts a table by the selected column.
function sort(table) {
  const { sortedBy, descending } = table.dataset;
  if (sortedBy === undefined) return;
  const key = (row) => {
    const cell = row.cells[sortedBy];
    const number = cell.querySelector("data")?.value ?? (/^\d+$/.test(cell.innerText) ? cell.innerText : null);
    return number === null ? cell.textContent : Number(number);
  };
  const areNumbers = (...keys) => keys.every((it) => typeof it === "number");
  const order = (one, other) => (areNumbers(one, other) ? one - other : String(one).localeCompare(String(other)));
  const rows = [...table.tBodies[0].rows].sort((one, other) => order(key(one), key(other)));
  table.tBodies[0].append(...(descending ? rows.reverse() : rows));
  [...table.tHead.rows[0].cells].forEach((heading, place) => {
    if (place === Number(sortedBy)) heading.setAttribute("aria-sort", descending ? "descending" : "ascending");
    else heading.removeAttribute("aria-sort");
  });
}

function makeSortable(root) {
  for (const table of root.querySelectorAll("table[data-sortable]")) {
    [...table.tHead.rows[0].cells].forEach((heading, place) => {
      const button = document.createElement("button");
      button.type = "button";
      button.append(...heading.childNodes);
      heading.append(button);
      button.addEventListener("click", () => {
        const isSame = table.dataset.sortedBy === String(place);
        // The first click on a number column sorts the largest first.
        const isDescending = isSame ? !table.dataset.descending : heading.classList.contains("number");
        Object.assign(table.dataset, { sortedBy: place, descending: isDescending ? "1" : "" });
        sort(table);
      });
    });
  }
}

function prepare(root) {
  localize(root);
  makeSortable(root);
}

// Returns whether the user is using a section: it has selected text, the focus, or an expanded part.
function isInUse(section) {
  const selection = getSelection();
  const isSelected = !selection.isCollapsed && selection.containsNode(section, true);
  return isSelected || section.contains(document.activeElement) || section.querySelector("details[open]");
}

// Replaces the content of a section, and keeps its sorting and scroll positions.
function replace(section, next) {
  const states = (selector, read) => [...section.querySelectorAll(selector)].map(read);
  const scrolled = states(".scroll", ({ scrollLeft, scrollTop }) => [scrollLeft, scrollTop]);
  const sorted = states("table", ({ dataset }) => ({ ...dataset }));
  section.replaceChildren(...next.childNodes);
  prepare(section);
  section.querySelectorAll("table").forEach((table, place) => {
    Object.assign(table.dataset, sorted[place]);
    sort(table);
  });
  section.querySelectorAll(".scroll").forEach((part, place) => part.scrollTo(...(scrolled[place] ?? [0, 0])));
}

async function refresh() {
  if (!document.hidden) {
    const page = await load({ ...Object.fromEntries(new URLSearchParams(location.search)), refresh: 1 });
    document.getElementById("stale").hidden = Boolean(page?.querySelector("[data-live]"));
    for (const section of document.querySelectorAll("[data-live]")) {
      const next = page?.getElementById(section.id);
      if (next && !isInUse(section)) replace(section, next);
    }
    if (page) document.getElementById("alert-count").textContent = page.getElementById("alert-count").textContent;
  }
  setTimeout(refresh, REFRESH_MS);
}

// After a rejected form, puts the page's own URL back into the address bar. Also removes the success message from the
// URL, so that a reload does not show it again.
const answered = document.getElementById("page-address")?.dataset.address;
const address = new URL(location);
address.searchParams.delete("done");
if (answered || address.search !== location.search) history.replaceState(null, "", answered ?? address);

// Released consoles had one page for a topic, so bookmarks name its tabs by these fragments.
const TOPIC_TABS = {
  partitions: "partitions", throughput: "partitions", "add-partitions": "partitions", "delete-records": "partitions",
  groups: "consumers", queues: "consumers", configs: "configs", "change-configs": "configs", write: "write",
  "delete-topic": "deletion",
};

// Shows the section that the fragment of the URL names, and unfolds its form.
function reveal() {
  const id = location.hash.slice(1);
  const section = document.getElementById(id);
  const topic = location.pathname.match(/^\/topics\/[^/]+(?=\/?$)/)?.[0];
  if (!section && topic && Object.hasOwn(TOPIC_TABS, id)) location.replace(`${topic}/${TOPIC_TABS[id]}#${id}`);
  const folded = section?.querySelector(":scope > details");
  if (!folded) return;
  folded.open = true;
  folded.querySelector("input:not([type=hidden])")?.focus();
}

prepare(document);
// The browser moves the focus when it scrolls to the fragment, which it has done by the next frame.
addEventListener("load", () => requestAnimationFrame(reveal));
addEventListener("hashchange", reveal);
// A second click on the same link changes no fragment.
document.addEventListener("click", ({ target }) => { if (target.href === location.href) requestAnimationFrame(reveal); });
// Focuses the invalid field of a rejected form.
document.querySelector("[aria-invalid]")?.focus();
document.querySelector("[role=alert]")?.scrollIntoView({ block: "center" });
if (document.querySelector("[data-live]")) setTimeout(refresh, REFRESH_MS);

// The value follows the selected config. Otherwise the form would give one config the value of another.
document.querySelector("#change-configs select[name=key]")?.addEventListener("change", ({ target }) => {
  const link = [...document.querySelectorAll("#configs td a")].find(({ textContent }) => textContent === target.value);
  target.form.elements.value.value = link?.closest("td").nextElementSibling.textContent ?? "";
});

// A picker writes its time into the text field beside it, which is all that the form sends.
for (const picker of document.querySelectorAll(".picker")) {
  const field = picker.parentElement.querySelector("input[name]");
  const calendar = picker.querySelector("input");
  const take = (text) => {
    field.value = text;
    picker.open = false;
    field.focus();
  };
  const picked = () => calendar.value.replace("T", " ") || field.value;
  picker.hidden = false;
  picker.querySelector("summary").addEventListener("click", () => {
    const now = localTime(Date.now(), field.form.elements.zone.value);
    const date = field.value.match(/\d{4}-\d\d-\d\d/)?.[0] ?? now.slice(0, 10);
    const time = field.value.match(/\d\d:\d\d(:\d\d)?/)?.[0] ?? now.slice(11, 16);
    calendar.value = `${date}T${time}`;
  });
  calendar.addEventListener("input", () => { field.value = picked(); });
  calendar.addEventListener("keydown", (event) => {
    if (event.key !== "Enter") return;
    // Otherwise the key would reach the text field, and submit the form.
    event.preventDefault();
    take(picked());
  });
  for (const button of picker.querySelectorAll("button")) {
    button.addEventListener("click", () => take(button.value || picked()));
  }
}

// A menu or a picker closes with Escape, and when a click or the focus goes elsewhere.
for (const popup of document.querySelectorAll(".popup")) {
  const details = popup.parentElement;
  const leave = ({ target }) => { if (!details.contains(target)) details.open = false; };
  document.addEventListener("click", leave);
  document.addEventListener("focusin", (event) => { if (event.target.id !== "main") leave(event); });
  details.addEventListener("keydown", ({ key }) => {
    if (key !== "Escape") return;
    details.open = false;
    details.querySelector("summary").focus();
  });
}

// Copies a record as JSON. Browsers allow that only at localhost and with HTTPS; elsewhere the link opens the record.
document.addEventListener("click", async (event) => {
  const link = event.target.closest?.("a.copy");
  if (!link || !navigator.clipboard) return;
  event.preventDefault();
  const answer = await fetch(link.href).catch(() => null);
  const text = answer?.ok ? await answer.text() : null;
  const isCopied = text !== null && (await navigator.clipboard.writeText(text.trimEnd()).then(() => true, () => false));
  if (!isCopied) location.assign(link.href);
  link.textContent = "Copied";
  setTimeout(() => { link.textContent = "Copy"; }, 2000);
});

// A click on any cell of a record opens or closes it, unless the click follows a link or selects text.
document.addEventListener("click", (event) => {
  const record = event.target.closest?.("tr")?.querySelector("details.record");
  if (record && !event.target.closest("a, details") && getSelection().isCollapsed) record.open = !record.open;
});

// Adds new records to the page while the "Follow" button is switched on.
const follow = document.getElementById("follow");
if (follow) {
  // Counts the presses of the button. A poll from before the last press is ignored.
  let round = 0;
  const look = async (mine) => {
    const shown = document.getElementById("found");
    const search = Object.fromEntries(new FormData(follow.form));
    const page = await load({ ...search, next: shown.dataset.next, section: "records" });
    if (round !== mine) return;
    const found = page?.getElementById("found");
    const more = found?.querySelector("tbody");
    if (more) {
      localize(found);
      const isNewestFirst = shown.dataset.order === "newest";
      if (isNewestFirst) more.replaceChildren(...[...more.children].reverse());
      const rows = shown.querySelector("tbody");
      if (!rows) shown.querySelector(".empty").replaceWith(found.querySelector(".scroll"));
      else if (isNewestFirst) rows.prepend(...more.children);
      else rows.append(...more.children);
      while (rows?.children.length > FOLLOWED_MAX) (isNewestFirst ? rows.lastChild : rows.firstChild).remove();
      // The hints about searched offsets and the next page are out of date now.
      for (const hint of shown.querySelectorAll(":scope > :is(.hint, .absent)")) hint.remove();
      if (!isNewestFirst) shown.querySelector(".scroll").scrollTo(0, 1e9);
    }
    const skipped = found?.querySelector(".skipped");
    if (skipped) {
      shown.querySelector(".skipped.latest")?.remove();
      skipped.classList.add("latest");
      skipped.prepend(`New at ${new Date().toTimeString().slice(0, 8)}: `);
      shown.prepend(skipped);
    }
    if (found) shown.dataset.next = found.dataset.next;
    setTimeout(look, found && "more" in found.dataset ? 0 : 1000, mine);
  };
  follow.hidden = !document.getElementById("found");
  follow.addEventListener("click", () => {
    round += 1;
    const isOn = round % 2 === 1;
    follow.setAttribute("aria-pressed", isOn);
    document.getElementById("found").classList.toggle("following", isOn);
    if (isOn) look(round);
  });
}
