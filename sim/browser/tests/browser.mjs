// Opens the playground in Chromium. .ci/playground builds the page, and provides the environment.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { createRequire } from "node:module";
import { after, test } from "node:test";
import { pathToFileURL } from "node:url";

// Unlike import, require searches NODE_PATH.
const { chromium } = createRequire(import.meta.url)("playwright-core");

// The deadline of every wait. It allows for a slow and busy machine.
export const TIMEOUT_MS = 180_000;

assert.ok(process.env.NORN_PLAYGROUND, "NORN_PLAYGROUND names no page: run .ci/playground");
export const PAGE_URL = pathToFileURL(process.env.NORN_PLAYGROUND).href;

export function pathOf(program) {
  return execFileSync("sh", ["-c", `command -v ${program}`], { encoding: "utf8" }).trim();
}

const browser = await chromium.launch({
  executablePath: pathOf("chromium"),
  args: ["--disable-gpu", "--disable-quic"],
  timeout: TIMEOUT_MS,
});
after(() => browser.close());

// A test with a tab of its own. An uncaught error in the page fails it.
export function pageTest(name, body) {
  test(name, async () => {
    const context = await browser.newContext({
      viewport: { width: 1280, height: 900 },
      permissions: ["clipboard-read", "clipboard-write"],
    });
    context.setDefaultTimeout(TIMEOUT_MS);
    const errors = [];
    context.on("weberror", (error) => errors.push(error.error()));

    try {
      await body(await context.newPage());
      assert.deepEqual(errors, []);
    } finally {
      await context.close();
    }
  });
}

export function waitForText(page, selector, text) {
  return page.locator(selector).filter({ hasText: text }).first().waitFor();
}

// Opens a link in a tab that shows no run yet, and waits for the end of its replay.
export async function open(page, fragment) {
  await page.goto(`${PAGE_URL}#${fragment}`);
  await waitForText(page, "#checks", /invariant/i);
}

export function click(page, name, member) {
  const scope = member ? page.getByRole("region", { name: member }) : page;
  return scope.getByRole("button", { name, exact: true }).click();
}

// Clicks the middle of a line. A horizontal line has no height, so Playwright takes it for hidden.
export async function clickConnection(page, one, other) {
  const box = await page.locator(`#hit-${one}-${other}`).evaluate((line) => {
    return line.getBoundingClientRect().toJSON();
  });
  await page.mouse.click(box.x + box.width / 2, box.y + box.height / 2);
}

export async function resumeFast(page) {
  await page.getByLabel("Speed").selectOption("5");
  await click(page, "Resume simulation");
}

export async function seconds(page) {
  return parseFloat(await page.textContent("#time"));
}

// Waits until the simulated time has grown by this much.
export async function runFor(page, durationSeconds) {
  const end = await seconds(page) + durationSeconds;
  const hasReached = (end) => parseFloat(document.getElementById("time").textContent) >= end;
  await page.waitForFunction(hasReached, end);
}

// Everything that the page shows of a run, after enough frames for a running clock to move.
export function moment(page) {
  return page.evaluate(async () => {
    for (let frame = 0; frame < 15; frame++) await new Promise(requestAnimationFrame);

    const ids = ["go", "time", "totals", "checks", "violation", "writes", "world"];
    return ids.map((id) => document.getElementById(id).innerHTML);
  });
}

export async function copyLink(page) {
  await click(page, "Copy link");
  await waitForText(page, "#notice", "Link copied.");

  const link = await page.evaluate(() => navigator.clipboard.readText());
  return new URL(link).hash.slice(1);
}

export async function openInNewTab(page, fragment) {
  const tab = await page.context().newPage();
  await open(tab, fragment);
  return tab;
}
