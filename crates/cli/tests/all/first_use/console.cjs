// Uses the console with each role. `console.rs` prepares the cluster, and checks the restored rows.
const assert = require("node:assert/strict");
const inBrowser = require("../common/browser.cjs");

const { rest, tokens } = JSON.parse(process.argv[2]);
const [viewer, operator, admin] = tokens;

inBrowser(rest, async ({ page, see, look }) => {
  const click = (selector, hasText) => page.locator(selector, { hasText }).first().click();
  const open = (name) => page.goto(`https://${rest}/ui/${name}`);
  async function logIn(token, name) {
    await click("#locked button", "Log in");
    await page.fill("dialog input", token.trim());
    await click("dialog button.main");
    await see("#caller", name);
  }
  // Sends an action for which the page has no button.
  const send = (body) =>
    page.evaluate(async (body) => {
      const headers = { "X-Sempre-CSRF": globalThis.localStorage.getItem("sempre-csrf") };
      return (await globalThis.fetch("/ui/action", { method: "POST", headers, body })).status;
    }, JSON.stringify(body));
  async function restoreAs(name) {
    await page.fill("[name=into]", name);
    await look(`dialog-${name}`);
    await click("dialog button.main");
    await see("#job", new RegExp(`as ${name}Running`));
    await see("#job .progress");
    await see("#job .tag", /Done|Failed/);
    assert.match(await page.innerText("#job"), /Done[^]*500 rows/);
  }

  for (const name of ["overview", "graphs", "history", "backups", "undo", "routing", "settings", "plans", "audit"]) {
    assert.doesNotMatch(await (await open(name)).text(), /db[123]/, name);
  }
  await look("locked");

  await logIn(viewer, "viewer");
  await open("overview");
  assert.equal(await page.locator("button[data-dialog]:visible").count(), 0);
  assert.equal(await send({ action: "pause" }), 403);
  await look("viewer");
  await open("settings");
  await see("#parameters tr", /shared_buffers20MBdb1, db2 and db3/);
  await see("#parameters tr", "app.secret********");
  await look("settings");
  await open("routing");
  await see("#connect code", "postgresql://USER@");
  await look("connect");
  await open("backups");
  await see(".problem", "The last backup failed");
  await see("#failures li", "invoices");
  await look("failed-backup");
  await click("button", "Log out");

  await logIn(operator, "operator");
  await open("undo");
  await see("#refusal", "admin");
  assert.equal(await send({ action: "find", repository: "main", min_rows: "1" }), 403);
  await open("overview");
  for (const verb of ["Pause", "Resume"]) {
    await click("button", verb);
    await click("dialog button.main", verb);
  }
  await see("button", "Pause");
  await click("button", "Log out");

  await logIn(admin, "admin");
  await open("undo");
  await click("button", "Find mistakes");
  await click("dialog button.main");
  await see("#mistakes tr", /DROP TABLE.*<b>orders/);
  await click("#mistakes button");
  await restoreAs("before_mistake");
  await click("button", "Choose a time");
  await page.press("[type=range]", "Home");
  await page.fill("[name=database]", "postgres");
  await page.fill("[name=table]", '"<b>orders"');
  await restoreAs("at_time");
  await look("undo");
  await open("audit");
  await see(".audit tr", /operator.*pauseok/);
  await see(".audit tr", /viewer.*pauserefused/);
  await see(".audit tr", /admin.*undo restore.*before_mistake/);
  await look("audit");
  await open("graphs");
  await page.locator(".graph path").nth(3).waitFor({ state: "attached" });
  assert.match(await page.locator(".graph line title").first().textContent(), /db2 \(switchover\)/);
  await look("graphs");
});
