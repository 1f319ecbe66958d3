// Connects the controls, the address bar and the clock to the simulation.

// The longest step per frame: a tab that was in the background does not catch up.
const STEP_MS_MAX = 250;

// The compiled simulator.
let program;
// The run that the page shows: what its link said, and its simulation. null: there is none.
let current = null;
// Counts the calls of openRun, so that a later one supersedes an earlier one that still waits.
let openedCount = 0;

// Runs a step of the page. No error may leave the page blank or frozen.
async function guard(step) {
  try {
    await step();
  } catch (error) {
    showProblem(error);
  }
}

function showProblem(error) {
  current = null;
  const text = error instanceof InputError
    ? `This link is damaged, or from another version of Norn: ${error.message}`
    : `The simulator has failed: ${error}. The address bar has the link to this run.`;

  document.querySelector("main").hidden = true;
  byId("problem").hidden = false;
  setText("problem-text", text);
}

// Shows the run that the address bar describes.
async function openRun() {
  const number = ++openedCount;
  current = null;
  const run = parseLink(location.hash.slice(1));

  program ??= WebAssembly.compileStreaming(fetch(`data:application/wasm;base64,${PROGRAM}`));
  const instance = await WebAssembly.instantiate(await program, {});
  if (number !== openedCount) return;

  const simulation = new Simulation(instance, run);
  current = {
    run,
    simulation,
    isReplaying: true,
    // The simulated time with its fraction of a millisecond, which slow speeds need.
    clockMs: run.untilMs,
    hasEnded: false,
    canAct: false,
    notice: "",
  };

  byId("seed").value = run.seed;
  byId("seed").setCustomValidity("");
  byId("size").value = run.members;
  byId("bug").checked = run.hasBug;
  buildCluster(run.members);
  advance(0);

  byId("problem").hidden = true;
  setText("problem-text", "");
  document.querySelector("main").hidden = false;
}

// Starts a run without actions. The browser's back button returns to the previous one.
function startRun(changes) {
  const settings = current?.run ?? parseLink("");
  const run = { ...settings, deeds: [], untilMs: 0, isPaused: false, ...changes };

  if (current) updateAddress();
  history.pushState(null, "", `#${formatLink(run)}`);
  return openRun();
}

// Writes the link to the present moment, with these changes, into the address bar. During a replay,
// that is the moment at which the replay ends.
function updateAddress(changes = {}) {
  const { run, simulation, isReplaying } = current;
  const reached = isReplaying ? {} : { deeds: simulation.deeds, untilMs: simulation.nowMs };
  history.replaceState(null, "", `#${formatLink({ ...run, ...reached, ...changes })}`);
}

function advance(elapsedMs) {
  const { run, simulation } = current;
  if (current.isReplaying) {
    current.isReplaying = !simulation.replaySlice(run);
  } else if (run.isPaused || current.hasEnded) {
    return;
  } else {
    const stepMs = Math.min(elapsedMs, STEP_MS_MAX) * Number(byId("speed").value);
    current.clockMs = Math.min(current.clockMs + stepMs, RUN_MS_MAX);
    runTo(Math.floor(current.clockMs));
  }
  draw();
}

// If the run stops early or panics, the address bar receives a link that gets there again.
function runTo(untilMs) {
  let hasArrived = false;
  try {
    hasArrived = current.simulation.runUntil(untilMs);
  } finally {
    if (!hasArrived) updateAddress({ untilMs });
  }
}

function draw() {
  const { run, simulation, isReplaying } = current;
  const view = simulation.view();
  const hasTime = view.now_ms < RUN_MS_MAX;
  const hasActions = simulation.deeds.length < ACTIONS_MAX;
  current.hasEnded = view.failure !== null || !hasTime;
  current.canAct = !isReplaying && !current.hasEnded && hasActions;

  drawCluster(view, current.canAct);
  drawCounts(view);
  if (isReplaying) {
    setStatus("checks", "waiting", `Replaying the link up to ${formatSeconds(run.untilMs)}.`);
    setStatus("writes", "waiting", "The members' controls wait for the replay.");
    byId("violation").hidden = true;
  } else {
    drawStatus(view);
  }

  let limit = "";
  if (!hasActions) limit = `A run has at most ${ACTIONS_MAX} actions. Start a new cluster.`;
  if (!hasTime) limit = "A run ends after one hour. Start a new cluster.";
  setText("notice", `${current.notice} ${limit}`.trim());

  setText("go", run.isPaused ? "Resume simulation" : "Pause simulation");
  byId("go").disabled = current.hasEnded;
}

// An action takes effect at a whole millisecond, and is recorded in the address bar.
function act(action) {
  if (!current.canAct) return;

  // The link comes first, so that it reproduces a panic in the action.
  const { simulation } = current;
  updateAddress({ deeds: [...simulation.deeds, { atMs: simulation.nowMs, action }] });
  simulation.act(action);

  current.notice = "";
  draw();
}

function togglePause() {
  current.run.isPaused = !current.run.isPaused;
  current.notice = "";
  updateAddress();
  draw();
}

// The seed in its field. null: it is no seed, and the field says so.
function readSeed() {
  const field = byId("seed");
  try {
    return parseNumber("The seed", field.value.trim(), SEED_MAX);
  } catch (error) {
    field.setCustomValidity(error.message);
    field.reportValidity();
    return null;
  }
}

// Starts a run with the settings that the controls show.
function startChosenRun(changeSeed = (seed) => seed) {
  const seed = readSeed();
  if (seed === null) return;

  const members = Number(byId("size").value);
  return startRun({ seed: changeSeed(seed), members, hasBug: byId("bug").checked });
}

// A seed that the user has typed is kept.
function nextSeed(seed) {
  return seed === current.run.seed ? (seed + 1) % (SEED_MAX + 1) : seed;
}

async function copyLink() {
  const shared = current;
  updateAddress();
  try {
    await navigator.clipboard.writeText(location.href);
    shared.notice = "Link copied.";
  } catch {
    shared.notice = "The clipboard is not available. Copy the link from the address bar.";
  }
  if (current === shared) draw();
}

// Handles the events of a control, as long as there is a run.
function onControl(id, type, handle) {
  byId(id).addEventListener(type, (event) => current && guard(() => handle(event)));
}

function onFrame(previousMs, nowMs) {
  if (current) guard(() => advance(nowMs - previousMs));
  requestAnimationFrame((nextMs) => onFrame(nowMs, nextMs));
}

for (const count of MEMBER_COUNTS) append(byId("size"), "option", {}, count);

onControl("go", "click", togglePause);
onControl("seed", "keydown", ({ key }) => key === "Enter" && startChosenRun());
onControl("seed", "input", ({ target }) => target.setCustomValidity(""));
onControl("size", "change", () => startChosenRun());
onControl("bug", "change", () => startChosenRun());
onControl("again", "click", () => startChosenRun(nextSeed));
onControl("share", "click", copyLink);
onControl("world", "click", ({ target }) => target.dataset.action && act(target.dataset.action));
onControl("network", "keydown", (event) => {
  if (event.key !== "Enter" && event.key !== " ") return;
  event.preventDefault();
  if (!event.repeat) act(event.target.dataset.action);
});
byId("afresh").addEventListener("click", () => guard(() => startRun({})));
// Unlike hashchange, this event also fires for the link that the address bar has already.
addEventListener("popstate", () => guard(openRun));

guard(openRun);
requestAnimationFrame((nowMs) => onFrame(nowMs, nowMs));
