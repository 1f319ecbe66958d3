// The controls do what they say, and the page shows the result. Most tests act while the simulation
// is paused, so that their runs do not depend on the machine's speed.

import assert from "node:assert/strict";

import {
  click, clickConnection, copyLink, moment, open, openInNewTab, pageTest, resumeFast, runFor,
  seconds, waitForText,
} from "./browser.mjs";

const HEALTHY = "seed=1&members=3&paused=1&until=5000";
const MEMBERS = ["n1", "n2", "n3"];

const states = (page) => page.locator("[id^=state-]").allTextContents();
const revisions = async (page) => {
  const lines = await page.locator(".progress").allTextContents();
  return lines.map((line) => Number(/revision (\d+)/.exec(line)[1]));
};

pageTest("full disks stop writes, and the cards say why", async (page) => {
  await open(page, HEALTHY);
  assert.equal(await page.textContent("#writes"), "Writes succeed.");

  for (const member of MEMBERS) await click(page, "Fill disk", member);
  await resumeFast(page);
  await waitForText(page, "#writes", "Writes are failing.");
  const before = await revisions(page);

  await runFor(page, 5);
  assert.deepEqual(await revisions(page), before);
  assert.match(await page.textContent("#totals"), /[1-9]\d* failed/);
  for (const trouble of await page.locator(".trouble").allTextContents()) {
    assert.match(trouble, /^Disk full: cannot store writes\./);
  }

  for (const member of MEMBERS) await click(page, "Free disk", member);
  await waitForText(page, "#writes", "Writes succeed.");
  await page.locator(".trouble", { hasText: /./ }).first().waitFor({ state: "detached" });
  assert.equal(await page.textContent("#checks"), "All invariants hold.");
});

pageTest("a paused member that is killed is down, and cannot be paused", async (page) => {
  await open(page, HEALTHY);
  await click(page, "Pause", "n1");
  assert.equal(await page.textContent("#state-0"), "paused");

  await click(page, "Kill", "n1");
  assert.equal(await page.textContent("#state-0"), "down");
  assert.equal(await page.getAttribute("#member-0", "class"), "member down");
  assert.ok(await page.isDisabled("#pause-0"));

  await click(page, "Start", "n1");
  assert.match(await page.textContent("#state-0"), /^follower/);
  assert.equal(await page.textContent("#pause-0"), "Pause");
});

pageTest("writes fail without a quorum, and succeed once it is back", async (page) => {
  await open(page, HEALTHY);
  for (const member of ["n1", "n2"]) await click(page, "Kill", member);
  await resumeFast(page);
  await waitForText(page, "#writes", "Writes are failing.");

  await click(page, "Start", "n1");
  await waitForText(page, "#writes", "Writes succeed.");
});

pageTest("another member leads when the leader is cut off, by mouse and keyboard", async (page) => {
  await open(page, HEALTHY);
  const leader = (await states(page)).indexOf("leader");
  const others = [0, 1, 2].filter((member) => member !== leader);
  const [first, second] = others.map((other) => [leader, other].sort());

  await clickConnection(page, ...first);
  await page.locator(`#hit-${second.join("-")}`).press("Enter");
  assert.equal(await page.locator("#network .cut").count(), 2);

  await resumeFast(page);
  await waitForText(page, others.map((other) => `#state-${other}`).join(), /^leader$/);

  // Once the new leader has committed an entry, the old one cannot win another election.
  await runFor(page, 1);
  await clickConnection(page, ...first);
  await clickConnection(page, ...second);
  await waitForText(page, `#state-${leader}`, "follower of");
});

pageTest("a violated invariant is named, stops the run, and has a link", async (page) => {
  await open(page, `bug=disk-forgotten&${HEALTHY}`);
  await click(page, "Kill", "n1");
  await click(page, "Resume simulation");
  await click(page, "Start", "n1");

  const expected = "Invariant violated: The commit index survives a restart.";
  assert.equal(await page.textContent("#checks"), expected);
  assert.match(await page.innerText("#violation"), /had made commit \d+ durable/);
  assert.equal(await page.locator("#go:enabled, .card button:enabled").count(), 0);

  const stopped = await moment(page);
  await clickConnection(page, 0, 1);
  assert.deepEqual(await moment(page), stopped);

  const tab = await openInNewTab(page, await copyLink(page));
  assert.deepEqual(await moment(tab), stopped);

  await click(tab, "New cluster");
  await waitForText(tab, "#checks", "All invariants hold.");
  assert.ok(await tab.isHidden("#violation"));
});

pageTest("on a narrow screen, a violation comes into view and names its member", async (page) => {
  await page.setViewportSize({ width: 390, height: 700 });
  await open(page, `bug=disk-forgotten&${HEALTHY}`);
  await click(page, "Kill", "n3");
  await click(page, "Start", "n3");

  assert.match(await page.innerText("#violation"), /^n3: /);
  for (const selector of ["#checks", "#violation"]) {
    const { y, height } = await page.locator(selector).boundingBox();
    assert.ok(y >= 0 && y + height <= 700, `${selector} is at ${y}`);
  }
});

pageTest("no success is claimed while all members are down", async (page) => {
  await open(page, "seed=1&paused=1&deeds=3000:kill-0,3000:kill-1,3000:kill-2&until=5600");

  assert.notEqual(await page.textContent("#writes"), "Writes succeed.");
});

pageTest("the seed, the size and the planted bug are shown, and start a run", async (page) => {
  const waitForStart = async () => {
    await waitForText(page, "#go", "Pause simulation");
    await click(page, "Pause simulation");
  };
  await open(page, "seed=41&paused=1&until=2000");
  assert.equal(await page.getByLabel("Seed").inputValue(), "41");

  await click(page, "New cluster");
  await waitForStart();
  assert.equal(await page.getByLabel("Seed").inputValue(), "42");

  await page.getByLabel("Seed").fill("500");
  await click(page, "New cluster");
  await waitForStart();
  assert.match(await copyLink(page), /^seed=500&/);

  await page.getByLabel("Seed").fill("7");
  await page.getByLabel("Seed").press("Enter");
  await waitForStart();

  await page.getByRole("combobox", { name: "Members" }).selectOption("5");
  await waitForStart();
  assert.equal(await page.locator(".card").count(), 5);

  await page.getByLabel("Planted bug").check();
  await waitForStart();
  assert.match(await copyLink(page), /^seed=7&members=5&bug=disk-forgotten&/);
});

pageTest("a bad seed is refused, and the run stays", async (page) => {
  await open(page, HEALTHY);
  const field = page.getByLabel("Seed");
  await field.fill("-1");
  await field.press("Enter");

  const message = await field.evaluate((input) => input.validationMessage);
  assert.equal(message, 'The seed must be a whole number from 0 to 4294967295, not "-1".');
  assert.equal(await seconds(page), 5);
});

pageTest("the legend draws each symbol as the cluster does", async (page) => {
  await open(page, "seed=1&members=5&paused=1&deeds=4000:cut-0-1&until=4000");
  const [paused, killed] = (await states(page)).flatMap((state, index) => {
    return state === "leader" ? [] : [`n${index + 1}`];
  });
  await click(page, "Pause", paused);
  await click(page, "Kill", killed);

  const look = (locator) => locator.first().evaluate((shape) => {
    const { fill, stroke, strokeDasharray } = getComputedStyle(shape);
    return [fill, stroke, strokeDasharray].join();
  });
  const symbols = {
    leader: ".leader circle",
    follower: ".follower circle",
    paused: ".paused circle",
    down: ".down circle",
    connected: ".link:not(.cut)",
    cut: ".cut",
  };

  const looks = new Set();
  for (const [name, selector] of Object.entries(symbols)) {
    const inLegend = await look(page.locator("#legend li", { hasText: name }).locator("svg > *"));
    assert.equal(inLegend, await look(page.locator(`#network ${selector}`)), name);
    looks.add(inLegend);
  }
  assert.equal(looks.size, Object.keys(symbols).length);
});

pageTest("live regions are quiet while nothing happens", async (page) => {
  await open(page, HEALTHY);
  const regionCount = await page.evaluate(() => {
    window.changes = [];
    const observer = new MutationObserver((records) => {
      changes.push(...records.map((record) => record.target.textContent));
    });

    const regions = document.querySelectorAll("[role=status], [role=alert], [aria-live], output");
    const everything = { subtree: true, childList: true, characterData: true, attributes: true };
    for (const region of regions) observer.observe(region, everything);
    return regions.length;
  });
  assert.ok(regionCount > 0);

  await resumeFast(page);
  await runFor(page, 5);
  assert.deepEqual(await page.evaluate(() => changes), []);
});

pageTest("a panic of the simulator is reported, with a way to start afresh", async (page) => {
  // No action is known to cause a panic, so the first instance is given one.
  await page.addInitScript(() => {
    const instantiate = WebAssembly.instantiate;
    WebAssembly.instantiate = async (...args) => {
      WebAssembly.instantiate = instantiate;
      const { exports } = await instantiate(...args);
      const act = () => { throw new WebAssembly.RuntimeError("unreachable"); };
      return { exports: { ...exports, act } };
    };
  });
  await open(page, HEALTHY);

  await click(page, "Kill", "n1");
  await waitForText(page, "[role=alert]", "The simulator has failed");
  assert.match(page.url(), /deeds=5000:kill-0&until=5000$/);

  await click(page, "Start afresh");
  await waitForText(page, "#writes", "Writes succeed.");
});
