// Reads and writes the part of a link after "#", which describes a run and a moment in it:
//
//   seed=7&members=3&bug=disk-forgotten&paused=1&deeds=5000:kill-0,6200:cut-1-2&until=9000
//
// A link is accepted whole or not at all, because a part of it would show another run.

// The actions, in the order of `act` in lib.rs, each with the number of members that it names.
const ACTIONS = { kill: 1, start: 1, pause: 1, resume: 1, fill: 1, clear: 1, cut: 2, reconnect: 2 };
const FIELDS = ["seed", "members", "bug", "paused", "deeds", "until"];
const MEMBER_COUNTS = [3, 5];
const PLANTED_BUG = "disk-forgotten";
const SEED_MAX = 2 ** 32 - 1;
// A run ends at these limits, so that every run has a link. A link is replayed from the start.
const RUN_MS_MAX = 3_600_000;
const ACTIONS_MAX = 1_000;
// The longest link within those limits has about 22,000 characters.
const LINK_CHARS_MAX = 32_000;
const QUOTED_CHARS_MAX = 40;

// A mistake in a link or in the seed field.
class InputError extends Error {}

function quote(text) {
  const isLong = text.length > QUOTED_CHARS_MAX;
  return `"${text.slice(0, QUOTED_CHARS_MAX)}${isLong ? "…" : ""}"`;
}

function parseNumber(name, text, max) {
  if (!/^\d+$/.test(text) || Number(text) > max) {
    throw new InputError(`${name} must be a whole number from 0 to ${max}, not ${quote(text)}.`);
  }
  return Number(text);
}

function parseChoice(name, text, choices) {
  if (!choices.map(String).includes(text)) {
    throw new InputError(`${name} must be ${choices.join(" or ")}, not ${quote(text)}.`);
  }
  return text;
}

function parseFields(fragment) {
  if (fragment.length > LINK_CHARS_MAX) {
    throw new InputError(`it has more than ${LINK_CHARS_MAX} characters.`);
  }

  const fields = new Map();
  for (const [name, value] of new URLSearchParams(fragment)) {
    if (!FIELDS.includes(name)) throw new InputError(`${quote(name)} is not a field.`);
    if (fields.has(name)) throw new InputError(`${name} occurs twice.`);
    fields.set(name, value);
  }
  return fields;
}

function parseDeed(text) {
  const [, time, action, name] = /^(\d+):(([a-z]+)(?:-\d){1,2})$/.exec(text) ?? [];
  if (!action || ACTIONS[name] !== action.split("-").length - 1) {
    throw new InputError(`${quote(text)} is not a time and an action, such as "5000:kill-0".`);
  }
  return { atMs: parseNumber("the time of an action", time, RUN_MS_MAX), action };
}

function parseDeeds(text) {
  const deeds = text === "" ? [] : text.split(",").map(parseDeed);
  if (deeds.length > ACTIONS_MAX) throw new InputError(`it has more than ${ACTIONS_MAX} actions.`);

  if (deeds.some((deed, index) => index > 0 && deed.atMs < deeds[index - 1].atMs)) {
    throw new InputError("its actions are not in the order of their times.");
  }
  return deeds;
}

// Returns the run that a link describes, or throws an InputError.
function parseLink(fragment) {
  const fields = parseFields(fragment);
  const run = {
    seed: parseNumber("seed", fields.get("seed") ?? "1", SEED_MAX),
    members: Number(parseChoice("members", fields.get("members") ?? "3", MEMBER_COUNTS)),
    hasBug: parseChoice("bug", fields.get("bug") ?? "none", ["none", PLANTED_BUG]) !== "none",
    isPaused: parseChoice("paused", fields.get("paused") ?? "0", [0, 1]) === "1",
    deeds: parseDeeds(fields.get("deeds") ?? ""),
    untilMs: parseNumber("until", fields.get("until") ?? "0", RUN_MS_MAX),
  };

  // The field until is written last, so this also finds a link that was cut between two actions.
  const lacksEnd = fields.has("deeds") && !fields.has("until");
  if (lacksEnd || run.deeds.some((deed) => deed.atMs > run.untilMs)) {
    throw new InputError("until is missing, or earlier than the last action.");
  }
  return run;
}

function formatLink(run) {
  const fields = [`seed=${run.seed}`, `members=${run.members}`];
  if (run.hasBug) fields.push(`bug=${PLANTED_BUG}`);
  if (run.isPaused) fields.push("paused=1");

  const deeds = run.deeds.map((deed) => `${deed.atMs}:${deed.action}`);
  fields.push(`deeds=${deeds.join(",")}`, `until=${run.untilMs}`);
  return fields.join("&");
}
