// The page works in Firefox too, and a link shows the same run there as in Chromium.

import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { after } from "node:test";

import { PAGE_URL, TIMEOUT_MS, moment, open, pageTest, pathOf } from "./browser.mjs";

const LINK = "seed=1&members=3&paused=1&deeds=4000:cut-0-1,5000:kill-2&until=6000";

// Playwright drives only its own build of Firefox.
const puppeteer = createRequire(import.meta.url)("puppeteer-core");
const firefox = await puppeteer.launch({
  browser: "firefox",
  executablePath: pathOf("firefox"),
  timeout: TIMEOUT_MS,
});
after(() => firefox.close());

pageTest("Firefox replays a link like Chromium, and goes on from there", async (inChromium) => {
  const page = await firefox.newPage();
  page.setDefaultTimeout(TIMEOUT_MS);

  const hasText = (id, text) => document.getElementById(id).textContent === text;
  const waitForText = (id, text) => page.waitForFunction(hasText, {}, id, text);

  await open(inChromium, LINK);
  await page.goto(`${PAGE_URL}#${LINK}`);
  await waitForText("checks", "All invariants hold.");
  assert.deepEqual(await moment(page), await moment(inChromium));

  await page.select("#speed", "5");
  await page.click("#go");
  await waitForText("writes", "Writes are failing.");

  await page.click("#run-2");
  await waitForText("writes", "Writes succeed.");
});
