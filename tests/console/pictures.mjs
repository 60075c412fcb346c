// Takes the screenshots for the manual. To renew them, run `tests/console/pictures`, which starts the cluster.
import { browse } from "./browser.mjs";

await browse(async ({ call, run, shoot, show, visit, click }) => {
  // On a busy machine, a page may report a timeout, which the manual should not show.
  const visitUntilWhole = async (path, selector) => {
    const isWhole = `Boolean(document.querySelector("${selector}")) && !document.querySelector(".problem:not([hidden])")`;
    for (let tries = 0; tries < 8; tries++) {
      if (await visit(path).then(() => run(isWhole), () => false)) return;
    }
    throw new Error(`${path} is incomplete: ${await run("document.body.innerText")}`);
  };

  await call("Emulation.setTimezoneOverride", { timezoneId: "Europe/Berlin" });
  // The overview comes first, because its chart would count the records that the other pages read.
  await show(1200, 830, "light");
  await visitUntilWhole("/", ".healthy");
  await shoot("overview");

  await show(1200, 740, "light");
  await visitUntilWhole("/topics/orders", "#found tr:nth-child(20)");
  await click("#found tbody tr:nth-child(2) td");
  await shoot("records");

  await show(1200, 620, "light");
  const minute = (ago) => run(`new Date(Date.now() - ${ago} * 60000).toTimeString().slice(0, 5)`);
  const search = new URLSearchParams({ from: await minute(1), to: await minute(0), filter: "value.total > 140", zone: await run("pageZone") });
  await visitUntilWhole(`/topics/orders?${search}`, "#found tr:nth-child(3)");
  await click("#records .place:nth-child(2) summary");
  await shoot("range");

  await show(1200, 940, "light");
  await visitUntilWhole("/groups/billing", ".chart");
  await shoot("group");
});
