// One run of the simulator, in a WebAssembly instance of its own. An instance cannot be used after
// a panic, and never returns memory, so no two runs share one.

// A replay lets the browser draw and handle input after this much real time.
const REPLAY_SLICE_MS = 30;
// Simulated time between two looks at the real clock.
const REPLAY_STEP_MS = 200;

class Simulation {
  #exports;
  // The actions that were carried out, each with its time.
  deeds = [];
  nowMs = 0;

  constructor(instance, { seed, members, hasBug }) {
    this.#exports = instance.exports;
    this.#exports.begin(seed, members, hasBug);
  }

  // Returns false if a violated invariant has stopped the run before that time.
  runUntil(untilMs) {
    this.nowMs = this.#exports.run_until(untilMs);
    return this.nowMs >= untilMs;
  }

  // Returns whether the action was possible.
  act(action) {
    const [name, one, other = 0] = action.split("-");
    const kind = Object.keys(ACTIONS).indexOf(name);
    if (!this.#exports.act(kind, Number(one), Number(other))) return false;

    this.deeds.push({ atMs: this.nowMs, action });
    return true;
  }

  view() {
    const start = this.#exports.view();
    const bytes = new Uint8Array(this.#exports.memory.buffer, start, this.#exports.view_bytes());
    return JSON.parse(new TextDecoder().decode(bytes));
  }

  // Continues the replay of a link for one slice of real time. Returns whether it is complete.
  replaySlice({ deeds, untilMs }) {
    const deadline = performance.now() + REPLAY_SLICE_MS;
    while (performance.now() < deadline) {
      const deed = deeds[this.deeds.length];
      const targetMs = deed?.atMs ?? untilMs;
      const isAlive = this.runUntil(Math.min(targetMs, this.nowMs + REPLAY_STEP_MS));
      if (isAlive && this.nowMs < targetMs) continue;

      if (!deed) return true;
      if (!this.act(deed.action)) {
        throw new InputError(`${quote(deed.action)} is not possible at ${deed.atMs} ms.`);
      }
    }
    return false;
  }
}
