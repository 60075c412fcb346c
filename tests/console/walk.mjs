// Tests the console of a cluster in a headless browser, and fails if a script reports an error. `tests/console/run`
// starts the cluster.
//
//   node tests/console/walk.mjs HTTP_ADDRESS SCREENSHOT_DIR [CHROMIUM]
//
// `tidelog dev` has started the cluster with three brokers. It has a topic `orders`, whose records have a header
// `region`; a group `billing`, which has read them and has no members; a queue `emails` with three dead letters; and a
// topic `access` under constant load, with a queue `audit` that has no members. `emails` has a schedule `digest`, and a
// route `to-europe` has read `orders`.
import { browse, problems } from "./browser.mjs";

await browse(async ({ call, run, expect, says, shoot, show, press, follow, visit, look, submit, forgiveRejection, click }) => {
  await show(1280, 900, "light");
  await call("Emulation.setTimezoneOverride", { timezoneId: "Asia/Kolkata" });
  await visit("/");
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
  await says("Searched");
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
  await submit("#records form", { from: "soon" });
  await expect("a mistake is explained at its field", `document.querySelector("#search-from-error")?.innerText.includes("soon")`);

  await follow("Write a record");
  await says("Headers");
  await submit("#write form", { key: "customer-7", value: "written here", headers: "region" });
  await expect("a rejected form keeps its input", `document.querySelector("#write-headers-error") && document.querySelector("#write textarea").value === "written here"`);
  await expect("and the page has its own address", `location.pathname === "/topics/orders/write"`);
  await shoot("write");
  forgiveRejection();
  await submit("#write form", { headers: "region: eu" });
  await says("The record is written");
  await says("written here");
  await follow("Write again");
  await expect("a record can be written again", `document.querySelector("#write textarea")?.value === "written here"`);

  await follow("Topics");
  await says("Create a topic");
  await submit("#create form", { name: "short-lived", partitions: "2" });
  await says("The topic is created.");
  await follow("Configs");
  await says("Set by");
  await submit("#change-configs form", { key: "retention_ms", value: "3600000" });
  await says("The config is changed.");
  await follow("Delete…");
  await says("cannot be undone");
  await submit("#delete-topic form", { confirmation: "short-lived" });
  await says("The topic short-lived is deleted.");

  await follow("access");
  await says("Searched");
  await follow("Partitions");
  await expect("the chart shows the throughput", `/now: [1-9]/.test(document.querySelector("#throughput figcaption").innerText)`);
  await follow("Records");
  await says("Searched");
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

  const more = async (title) => {
    await click(".more summary");
    await follow(title);
  };
  await more("Schedules");
  await says("Europe/Berlin");
  await more("Routes");
  await says('header.region == "eu"');
  await follow("to-europe");
  await says("This group is a route");
  await more("Exchanges");
  await says("AMQP clients have declared none.");
  await more("Connections");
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
  await visit("/topics/orders");
  await says("written here");
  if (!await run(`Math.max(...[...document.querySelectorAll("#found tbody tr")].map((row) => row.offsetHeight)) < innerHeight / 2`)) problems.push("a record does not fit on a phone");
});
