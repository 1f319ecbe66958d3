// A link shows exactly the run and the moment that it was copied from, or is refused.

import assert from "node:assert/strict";

import {
  PAGE_URL, click, clickConnection, copyLink, moment, open, openInNewTab, pageTest, resumeFast,
  runFor, seconds, waitForText,
} from "./browser.mjs";

const GOOD = "seed=1&members=3&paused=1&deeds=2000:cut-0-1,3000:kill-2&until=4000";

// This many actions at time 0, which cut and restore one connection.
function toggles(count) {
  return Array.from({ length: count }, (_, index) => `0:${index % 2 ? "reconnect" : "cut"}-0-1`);
}

// Each link, and a part of the message that refuses it.
const DAMAGED = [
  ["seed=1&members=3&deeds=27148:cut-0-1,403", '"403" is not a time and an action'],
  [`${GOOD}).`, 'until must be a whole number from 0 to 3600000, not "4000)."'],
  ["seed=1&until=-5", 'not "-5"'],
  ["deeds=100:kil-1&until=200", '"100:kil-1" is not a time and an action'],
  ["deeds=100:cut-1&until=200", '"100:cut-1" is not a time and an action'],
  ["deeds=100:constructor-1&until=200", "is not a time and an action"],
  ["deeds=100:kill-1", "until is missing"],
  ["deeds=100:kill-1&until=20", "earlier than the last action"],
  ["deeds=200:kill-1,100:kill-2&until=300", "not in the order of their times"],
  ["deeds=100:kill-3&until=200", '"kill-3" is not possible at 100 ms'],
  ["deeds=100:kill-1,200:pause-1&until=200", '"pause-1" is not possible at 200 ms'],
  ["until=3600001", 'not "3600001"'],
  ["seed=4294967296", 'not "4294967296"'],
  ["seed=", 'not ""'],
  ["seed=1&seed=2", "seed occurs twice"],
  ["seed=1&memb", '"memb" is not a field'],
  ["members=9", 'members must be 3 or 5, not "9"'],
  ["paused=yes", 'paused must be 0 or 1, not "yes"'],
  ["bug=disk", 'not "disk"'],
  ["seed=<b>1</b>", 'not "<b>1</b>"'],
  [`deeds=${toggles(1_001)}&until=0`, "more than 1000 actions"],
  [`seed=${"1".repeat(32_000)}`, "more than 32000 characters"],
];

async function expectRefusal(page, fragment, reason) {
  await page.goto(`${PAGE_URL}#${fragment}`);
  await waitForText(page, "[role=alert]", reason);
  assert.match(await page.textContent("[role=alert]"), /^This link is damaged/);
  assert.ok(await page.isHidden("main"));

  await click(page, "Start afresh");
  await waitForText(page, "#checks", "All invariants hold.");
  assert.ok(await page.isHidden("#problem"));
}

pageTest("a damaged link is refused in a new tab, with a way to start afresh", async (page) => {
  for (const [fragment, reason] of DAMAGED.slice(0, 4)) {
    await page.goto("about:blank");
    await expectRefusal(page, fragment, reason);
    await runFor(page, 0.2);
  }
});

pageTest("a damaged link is refused in a tab that shows a run", async (page) => {
  await open(page, GOOD);
  for (const [fragment, reason] of DAMAGED) await expectRefusal(page, fragment, reason);
});

pageTest("a pasted link replaces the run, and the back button restores it", async (page) => {
  const expected = await moment(await openInNewTab(page, GOOD));
  await page.bringToFront();
  await open(page, "seed=9&members=5&paused=1&until=1000");
  const first = await moment(page);

  await page.goto(`${PAGE_URL}#${GOOD}`);
  await waitForText(page, "#time", /^4\.0 s$/);
  assert.deepEqual(await moment(page), expected);

  await page.goBack();
  await waitForText(page, "#time", /^1\.0 s$/);
  assert.deepEqual(await moment(page), first);
});

pageTest("pasting the link that the address bar has replays it", async (page) => {
  await open(page, "seed=1&until=1000");
  await runFor(page, 1);

  // The run goes on after the replay, so only an observer is sure to see the earlier time.
  await page.evaluate(() => {
    const time = document.getElementById("time");
    const observe = () => { window.wasRewound ||= parseFloat(time.textContent) <= 1; };
    new MutationObserver(observe).observe(time, { childList: true });
  });
  await page.goto(page.url());
  await page.waitForFunction(() => window.wasRewound);
});

pageTest("a link that was copied during a pause opens at that moment, paused", async (page) => {
  await open(page, "seed=7&paused=1&until=3000");
  await resumeFast(page);
  await clickConnection(page, 0, 2);
  await click(page, "Fill disk", "n2");
  await runFor(page, 2);
  await click(page, "Pause simulation");
  await click(page, "Kill", "n3");
  const paused = await moment(page);

  const tab = await openInNewTab(page, await copyLink(page));
  assert.deepEqual(await moment(tab), paused);

  await click(tab, "Resume simulation");
  await runFor(tab, 0.2);
});

pageTest("the controls work during a long replay", async (page) => {
  await page.goto(`${PAGE_URL}#seed=1&until=3600000`);
  await waitForText(page, "#checks", "Replaying the link up to 3600.0 s.");
  await runFor(page, 1);
  assert.equal(await page.locator(".card button:enabled").count(), 0);

  await click(page, "New cluster");
  await waitForText(page, "#checks", "All invariants hold.");
  assert.equal(await page.getByLabel("Seed").inputValue(), "2");
});

pageTest("a run ends at the latest time that a link can have", async (page) => {
  // Without running members, an hour is replayed quickly.
  await open(page, "deeds=100:kill-0,100:kill-1,100:kill-2&until=3599900");
  await waitForText(page, "#notice", "A run ends after one hour.");

  assert.equal(await seconds(page), 3600);
  assert.match(await copyLink(page), /until=3600000$/);
  assert.match(await page.textContent("#notice"), /^Link copied\. A run ends after one hour\./);
});

pageTest("a run takes no more actions than a link can have", async (page) => {
  await open(page, `paused=1&deeds=${toggles(999)}&until=1000`);
  await click(page, "Kill", "n1");

  assert.match(await page.textContent("#notice"), /at most 1000 actions/);
  assert.equal(await page.locator(".card button:enabled").count(), 0);
});
