// Test fixture: a page of the console in Chromium.
// If SEMPRE_SCREENSHOTS names a directory, screenshots are written to it.
const assert = require("node:assert/strict");
const { chromium } = require("playwright-core");

const DESKTOP = { width: 1240, height: 800 };
const PHONE = { width: 375, height: 760 };

async function withPage(browser, rest, run) {
  // The browser does not know the CA of the test's cluster.
  const context = await browser.newContext({ viewport: DESKTOP, ignoreHTTPSErrors: true });
  context.setDefaultTimeout(120000);
  const page = await context.newPage();
  const problems = [];
  page.on("pageerror", (error) => problems.push(error.message));
  page.on("console", (message) => {
    if (/Content.Security.Policy/i.test(message.text())) problems.push(message.text());
  });
  page.on("request", (request) => {
    if (request.url().split("/")[2] !== rest) problems.push(request.url());
  });

  const see = (selector, hasText) => page.locator(selector, { hasText }).first().waitFor();
  // Checks that the page fits a desktop and a phone.
  async function look(name) {
    for (const [variant, viewport, colorScheme] of [
      ["phone", PHONE, "light"],
      ["dark", DESKTOP, "dark"],
      ["light", DESKTOP, "light"],
    ]) {
      await page.setViewportSize(viewport);
      await page.emulateMedia({ colorScheme });
      const width = await page.locator("html").evaluate((html) => html.scrollWidth);
      if (width > viewport.width) problems.push(`${name} is ${width} px wide (${variant})`);
      const directory = process.env.SEMPRE_SCREENSHOTS;
      const path = `${directory}/${name}-${variant}.png`;
      if (directory) await page.screenshot({ path, fullPage: true, caret: "initial" });
    }
  }
  await run({ context, page, see, look });
  assert.deepEqual(problems, []);
}

async function main(rest, run) {
  const browser = await chromium.launch({
    executablePath: "/usr/bin/chromium",
    // The browser resolves no names, so it cannot contact its vendor.
    args: ["--no-proxy-server", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.*"],
  });
  try {
    await withPage(browser, rest, run);
  } catch (error) {
    console.error(error, await browser.contexts()[0].pages()[0].innerText("body"));
    process.exitCode = 1;
  }
  await browser.close();
  process.exit();
}

module.exports = main;
