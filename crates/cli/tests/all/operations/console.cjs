// Uses the console in Chromium as an operator would. `console.rs` runs it and causes the faults.
const assert = require("node:assert/strict");
const readline = require("node:readline");
const { Client } = require("pg");
const inBrowser = require("../common/browser.cjs");

const { rest, token, client } = JSON.parse(process.argv[2]);
const answers = readline.createInterface({ input: process.stdin })[Symbol.asyncIterator]();

async function ask(request) {
  console.log(request);
  return JSON.parse((await answers.next()).value);
}

async function run({ context, page, see, look }) {
  const press = (key) => page.keyboard.press(key);
  async function choose(selector, hasText) {
    const target = page.locator(selector, { hasText }).first();
    await target.waitFor();
    for (let presses = 0; !(await target.evaluate((e) => e.matches(":focus"))); presses++) {
      assert(presses < 60, `Tab does not reach ${selector} ${hasText}`);
      await press("Tab");
    }
    await press("Enter");
  }
  async function confirm(verb, message) {
    await choose("dialog button.main", verb);
    await see("#toast", message);
  }

  // The page follows a failover without a reload.
  await page.goto(`https://${rest}/ui`);
  await see("h1", "Accepting writes on db1");
  await see(".when-live", "db3");
  await look("overview");
  await ask("kill db1");
  await see("h1", /Accepting writes on db[23]/);
  await see(".row [data-member=db1].silent");
  await see("#warnings .problem", "db1");
  assert.equal(await page.textContent(".row .primary .name"), (await ask("status")).primary);
  await look("failover");
  await ask("start db1");
  await ask("healthy");

  // An action asks for the token first, and then for a confirmation.
  await choose("button", "Pause");
  await see("dialog input:focus");
  await page.keyboard.type("wrong\n");
  await see("dialog .error", "not valid");
  await look("login");
  await press("Control+A");
  await page.keyboard.type(`${token}\n`);
  await see("dialog h2", "Pause automatic failover?");
  const [{ httpOnly, secure, sameSite }] = await context.cookies();
  assert.deepEqual([httpOnly, secure, sameSite], [true, true, "Strict"]);
  await press("Enter");
  await see("button:focus", "Pause…");
  assert.equal((await ask("status")).paused, false, "the default is to cancel");
  await press("Enter");
  await confirm("Pause", "pause");
  await see("button:focus", "Resume…");
  assert.equal((await ask("status")).paused, true);
  await press("Enter");
  await confirm("Resume", "resume");

  const pid = async () => (await ask("status")).members[0].database?.pid;
  const before = await pid();
  await choose("button[data-of=db1]");
  await confirm("Restart", "restart of db1 requested");
  while ([before, null, undefined].includes(await pid()));
  await ask("healthy");

  await choose("button", "Switch over");
  await see("dialog button:focus", "Cancel");
  await press("Shift+Tab");
  await press("ArrowDown");
  await see("dialog input[value=db1]:checked");
  await look("switchover");
  await choose("dialog form:not([aria-busy]) button.main", "Switch over");
  await see("#toast", "to db1 requested");
  await see("h1", "Accepting writes on db1");
  await ask("primary db1");
  await ask("healthy");

  await choose("nav a", "History");
  await see(".changes li.bad", /db1 → db[23].*Stall \d/);
  await see(".changes li.planned", /Switchover.*→ db1/);
  await look("history");

  await choose("nav a", "Backups");
  await choose("button", "Back up now");
  await confirm("Back up", "backup to repository main requested");
  await see(".repository tbody tr:nth-child(2)");
  await see(".window", "to now");
  await ask("drill");
  await see(".repository .value", "Passed");
  await look("backups");

  // Only a session shows the clients, and their names stay text.
  const session = new Client(client);
  await session.connect();
  await session.query("select 1");
  await choose("nav a", "Routing");
  await see("#clients td", client.database);
  await see("#pools td", client.database);
  await look("routing");
  await choose("button", "Log out");
  await see("#clients button", "Log in");
  await session.end();

  // A frozen agent closes no connection, like a host that has lost its network.
  await choose("nav a", "Overview");
  await see("h1", "Accepting writes");
  await see(".when-live");
  await ask("freeze db3");
  await see("#lost", "lost its connection to db3");
  await look("lost");
  await ask("thaw db3");
  await see(".when-live");
  await ask("kill db1");
  await ask("kill db2");
  await see("#cut-off", "db3 has lost contact with db1 and db2");
  await see("h1", "state is unknown");
  await look("cut-off");
}

inBrowser(rest, run);
