// Browses a snapshot and downloads a file. `machine.rs` prepares the member, and compares the file.
const assert = require("node:assert/strict");
const inBrowser = require("../common/browser.cjs");

const [rest, operator, admin] = process.argv.slice(2);

inBrowser(rest, async ({ page, see, look }) => {
  const click = (selector, hasText) => page.locator(selector, { hasText }).first().click();
  async function logIn(token, name) {
    await click("button", "Log in");
    await page.fill("dialog input", token);
    await click("dialog button.main");
    await see("#caller", name);
  }
  await page.goto(`https://${rest}/ui`);
  await logIn(admin, "ad");
  for (const name of ["overview", "backups"]) {
    await page.goto(`https://${rest}/ui/${name}`);
    await see("#copies tr", /files:set2/);
    assert.doesNotMatch(await page.innerText("body"), /primary|voter|witness|standby|quorum/i);
    await look(`machine-${name}`);
  }
  await page.locator("#copies a").last().click();
  for (const name of `${process.cwd()}/src`.split("/").slice(1)) await click("#files td a", name);
  const link = page.locator("#files td a", { hasText: '<b>"a' });
  const url = await link.evaluate((it) => it.href);
  await look("machine-files");
  const [download] = await Promise.all([page.waitForEvent("download"), link.click()]);
  assert.match(download.suggestedFilename(), /%41é$/);
  await download.saveAs("downloaded");

  const status = () => page.evaluate(async (url) => (await globalThis.fetch(url)).status, url);
  await click("button", "Log out");
  await see("#refusal");
  assert.equal(await status(), 401);
  await logIn(operator, "op");
  await see("#refusal", "admin");
  assert.equal(await status(), 403);
});
