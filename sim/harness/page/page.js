"use strict";
// Input handling and the side panel.

const byId = (id) => document.getElementById(id);
const run = new Run(JSON.parse(byId("rows").textContent));
const timeline = new Timeline(run, byId("lanes"), byId("overview"));
const NEARBY = 14;
let hit = -1;

function element(name, text, attributes) {
  const created = Object.assign(document.createElement(name), attributes);
  if (text !== undefined) created.textContent = text;
  return created;
}

function setView(from, to) {
  const span = Math.max(50, Math.min(run.end * 1.02 + 50, to - from));
  const start = Math.max(-span * 0.02, Math.min(from, run.end * 1.02 + 50 - span));
  timeline.view = [start, start + span];
  byId("window").textContent = seconds(Math.max(0, start)) + " + " + (span / 1e6).toPrecision(3) + " s";
  timeline.requestDraw();
}

function zoom(factor, x) {
  const at = x === undefined ? timeline.cursor : timeline.time(x), [from, to] = timeline.view;
  const middle = at < from || at > to ? (from + to) / 2 : at;
  setView(middle - (middle - from) * factor, middle + (to - middle) * factor);
}

function pan(fraction) {
  const [from, to] = timeline.view, by = (to - from) * fraction;
  setView(from + by, to + by);
}

// Moves the cursor to a time, and updates the side panel.
function setCursor(moment, selected) {
  timeline.cursor = Math.max(0, Math.min(run.end, moment));
  timeline.selected = selected || null;
  byId("when").textContent = "at " + seconds(timeline.cursor);
  renderStates();
  renderNearby(selected);
  const section = byId("chosen");
  section.replaceChildren();
  if (selected) renderDetails(section, selected);
  timeline.requestDraw();
}

function renderStates() {
  const table = byId("states"), row = element("tr");
  for (const name of ["", "role", "term", "commit", "applied", "revision"]) row.append(element("th", name));
  table.replaceChildren(row);
  for (const n of run.members) {
    const { status, isUp, isPaused, cuts } = run.state(n, timeline.cursor), row = element("tr");
    const name = element("td"), colour = element("i");
    colour.style.background = isUp && status ? timeline.colour[ROLES[status[2]]] : timeline.colour.down;
    name.append(colour, "n" + (n + 1));
    const role = isUp ? (status ? ROLES[status[2]] : "starting") : "down";
    row.append(name, element("td", role + (isPaused ? ", paused" : "")));
    for (const value of status ? [status[3], status[5], status[6], status[7]] : ["", "", "", ""]) row.append(element("td", value));
    table.append(row);
    if (cuts.length) {
      const text = "cut: " + cuts.map(([, , a, b]) => run.host(a) + "→" + run.host(b)).join(" ");
      const cell = element("td", text, { colSpan: 6 });
      cell.style.color = timeline.colour.cut;
      const under = element("tr");
      under.append(cell);
      table.append(under);
    }
  }
}

function renderDetails(section, [, list, i]) {
  const rows = [];
  if (list === "ops" || list === "responses") {
    const op = run.ops[i];
    rows.push(["client " + op[2] + " to n" + (op[3] + 1), op[6]]);
    rows.push([op[1] < 0 ? "no response" : OUTCOMES[op[4]] + " after " + seconds(op[1] - op[0]), op[7]]);
  } else if (list === "messages") {
    const m = run.messages[i];
    const end = m[1] < 0 ? DROP_REASONS[m[8]] : "arrived after " + seconds(m[1] - m[0]);
    rows.push([run.line([m[0], list, i]), "sent " + seconds(m[0]) + ", " + end]);
  } else if (list === "delivered") {
    rows.push([run.line([0, list, i]), run.delivered[i][5]]);
  } else {
    rows.push([run.line([0, list, i]), ""]);
  }
  for (const [title, text] of rows) section.append(element("b", title), element("div", text));
}

function renderNearby(selected) {
  const list = byId("around"), at = run.at(timeline.cursor);
  list.replaceChildren();
  const from = Math.max(0, at - NEARBY), bad = new Set(run.failing);
  for (let i = from; i < Math.min(run.all.length, from + 2 * NEARBY); i++) {
    const entry = run.all[i];
    const line = element("li", (entry[0] / 1e6).toFixed(6) + " " + run.line(entry), { title: run.line(entry) });
    if (selected ? entry === selected : i === at) line.className = "now";
    if (["ops", "responses"].includes(entry[1]) && bad.has(entry[2])) line.classList.add("bad");
    line.onclick = () => goTo(entry);
    list.append(line);
  }
}

// Selects an entry, zoomed in far enough for labels to fit.
function goTo(entry) {
  const [from, to] = timeline.view, span = Math.min(to - from, 400000);
  if (entry[0] < from || entry[0] > to || to - from > 2000000) setView(entry[0] - span / 2, entry[0] + span / 2);
  setCursor(entry[0], entry);
}

function step(by) {
  const now = timeline.selected ? run.all.indexOf(timeline.selected) : run.at(timeline.cursor) - (by > 0 ? 1 : 0);
  const entry = run.all[Math.max(0, Math.min(run.all.length - 1, now + by))];
  if (entry) goTo(entry);
}

function search() {
  timeline.hits = run.search(byId("query").value);
  hit = lowerBound(timeline.hits.length, (i) => timeline.hits[i][0], Math.max(0, timeline.view[0])) - 1;
  showHitCount();
  timeline.requestDraw();
}

function showHitCount() {
  const count = timeline.hits.length;
  byId("hits").textContent = byId("query").value.trim() ? (count ? `${count} matches` : "no matches") : "";
}

function nextHit(by) {
  if (!timeline.hits.length) return;
  hit = (hit + by + timeline.hits.length) % timeline.hits.length;
  byId("hits").textContent = `${hit + 1} of ${timeline.hits.length}`;
  goTo(timeline.hits[hit]);
}

function showFailure() {
  const ops = run.failing.map((i) => run.ops[i]), [delivered] = run.badResponses;
  if (delivered !== undefined) {
    setView(run.delivered[delivered][0] - 200000, run.delivered[delivered][0] + 100000);
    return setCursor(run.delivered[delivered][0], run.all.find((entry) => entry[1] === "delivered" && entry[2] === delivered));
  }
  if (!ops.length) {
    setView(run.end - Math.min(run.end, 1000000), run.end);
    return setCursor(run.end);
  }
  const from = Math.min(...ops.map((op) => op[0])), to = Math.max(...ops.map((op) => (op[1] < 0 ? op[0] : op[1])));
  const margin = Math.max(10000, (to - from) * 0.6);
  setView(from - margin, to + margin);
  const last = run.failing[run.failing.length - 1];
  setCursor(run.ops[last][0], run.all.find((entry) => entry[1] === "ops" && entry[2] === last));
}

// The event at a canvas position, in the format of an entry of `all`.
function hitTest(x, y) {
  const t = timeline.time(x), near = (timeline.view[1] - timeline.view[0]) * 0.004;
  const lane = timeline.lanes.find((lane) => y >= lane.y && y < lane.y + lane.h);
  if (lane && lane.kind === "client") {
    let best = -1;
    run.ops.forEach((op, i) => {
      if (op[2] === lane.number && op[0] - near <= t && t <= (op[1] < 0 ? run.end : op[1]) + near) best = i;
    });
    return best < 0 ? null : [run.ops[best][0], "ops", best];
  }
  if (lane && lane.kind === "watcher") {
    const i = run.delivered.findIndex((delivered) => delivered[1] === lane.number && Math.abs(delivered[0] - t) < near);
    return i < 0 ? null : [run.delivered[i][0], "delivered", i];
  }
  const marker = lane && lane.kind === "member" && y > lane.y + lane.h - 22;
  if (marker || y < TOP) {
    const i = run.marks.findIndex(([at, node, kind]) =>
      Math.abs(at - t) < near && kind !== "log" && kind !== "hash" && (y < TOP ? node < 0 : node === lane.number));
    if (i >= 0) return [run.marks[i][0], "marks", i];
  }
  let best = null, least = 6;
  for (const [m, i, x0, x1, y0, y1] of timeline.visible || []) {
    if (y < Math.min(y0, y1) - 5 || y > Math.max(y0, y1) + 5) continue;
    const fraction = y1 === y0 ? 0 : Math.max(0, Math.min(1, (y - y0) / (y1 - y0)));
    const away = Math.abs(x - (x0 + (x1 - x0) * fraction));
    if (away < least) [least, best] = [away, [m[0], "messages", i]];
  }
  return best;
}

// Returns the matching object in `all`, so that entries can be compared by identity.
function entryOf(found) {
  if (!found) return null;
  for (let i = run.at(found[0]); i < run.all.length && run.all[i][0] === found[0]; i++) {
    if (run.all[i][1] === found[1] && run.all[i][2] === found[2]) return run.all[i];
  }
  return null;
}

function listen() {
  const canvas = byId("lanes"), overview = byId("overview"), tip = byId("tip");
  let drag = null;
  canvas.addEventListener("wheel", (event) => {
    event.preventDefault();
    if (event.shiftKey || Math.abs(event.deltaX) > Math.abs(event.deltaY)) pan((event.deltaX + event.deltaY) / 1500);
    else zoom(Math.exp(event.deltaY / 400), event.offsetX);
  }, { passive: false });
  canvas.addEventListener("mousedown", (event) => { drag = { x: event.offsetX, view: timeline.view, moved: false }; });
  addEventListener("mouseup", () => { drag = null; });
  canvas.addEventListener("mousemove", (event) => {
    if (drag) {
      const by = (event.offsetX - drag.x) / (timeline.width - LEFT) * (drag.view[1] - drag.view[0]);
      drag.moved ||= Math.abs(event.offsetX - drag.x) > 3;
      if (drag.moved) setView(drag.view[0] - by, drag.view[1] - by);
    }
    const found = hitTest(event.offsetX, event.offsetY);
    tip.hidden = !found || Boolean(drag && drag.moved);
    if (!found) return;
    tip.replaceChildren(element("div", seconds(found[0])));
    renderDetails(tip, found);
    tip.style.left = Math.max(0, Math.min(event.offsetX + 14, canvas.clientWidth - 470)) + "px";
    tip.style.top = Math.min(event.offsetY + 14, canvas.clientHeight - 80) + "px";
    canvas.dataset.moved = drag && drag.moved ? "yes" : "";
  });
  canvas.addEventListener("mouseleave", () => { tip.hidden = true; });
  canvas.addEventListener("click", (event) => {
    if (canvas.dataset.moved) return void (canvas.dataset.moved = "");
    canvas.focus();
    setCursor(timeline.time(event.offsetX), entryOf(hitTest(event.offsetX, event.offsetY)));
  });
  const seek = (event) => {
    const at = (event.offsetX - LEFT) / (overview.clientWidth - LEFT) * run.end, span = timeline.view[1] - timeline.view[0];
    setView(at - span / 2, at + span / 2);
  };
  overview.addEventListener("mousedown", seek);
  overview.addEventListener("mousemove", (event) => event.buttons && seek(event));
  byId("query").addEventListener("input", search);
  byId("query").addEventListener("keydown", (event) => event.key === "Enter" && nextHit(event.shiftKey ? -1 : 1));
  const buttons = { previous: () => nextHit(-1), next: () => nextHit(1), in: () => zoom(0.5), out: () => zoom(2),
    all: () => setView(0, run.end), failing: showFailure };
  for (const [id, act] of Object.entries(buttons)) byId(id).addEventListener("click", act);
  const keys = { "+": buttons.in, "=": buttons.in, "-": buttons.out, 0: buttons.all, f: showFailure, n: () => nextHit(1),
    N: () => nextHit(-1), ArrowLeft: () => pan(-0.2), ArrowRight: () => pan(0.2), "[": () => step(-1), "]": () => step(1),
    "/": () => byId("query").focus() };
  addEventListener("keydown", (event) => {
    if (event.target === byId("query") || event.ctrlKey || event.metaKey || !keys[event.key]) return;
    event.preventDefault();
    keys[event.key]();
  });
}

function showHiddenCount() {
  const count = timeline.hidden.size;
  document.querySelector("#filters summary").textContent = "show" + (count ? ` (${count} hidden)` : "");
}

// Builds the filter list: a checkbox and an event count for each event type.
function filters() {
  const counts = new Map();
  for (const m of run.messages) counts.set(run.kinds[m[2]], (counts.get(run.kinds[m[2]]) || 0) + 1);
  const add = (name, count, colour, text = name) => {
    const label = element("label"), box = element("input", undefined, { type: "checkbox", checked: !timeline.hidden.has(name) });
    box.onchange = () => {
      timeline.hidden[box.checked ? "delete" : "add"](name);
      showHiddenCount();
      timeline.requestDraw();
    };
    const swatch = element("i");
    swatch.style.background = colour;
    label.append(box, swatch, text + " ", element("small", count));
    byId("kinds").append(label);
  };
  if (run.messages.length > 20000) ["MsgHeartbeat", "MsgHeartbeatResp"].forEach((kind) => timeline.hidden.add(kind));
  showHiddenCount();
  for (const [kind, count] of [...counts].sort()) add(kind, count, `var(--${GROUPS[kind] || "reply"})`);
  add("commits", run.places.length, "var(--commit)");
  add("ops", run.ops.length, "var(--write)");
  add("delivered", run.delivered.length, "var(--delivered)", "watch responses");
  for (const kind of ["fault", "power off", "killed", "ended", "failed", "start", "snapshot"]) {
    const count = run.marks.filter((mark) => mark[2] === kind).length;
    if (count) add(kind, count, "var(--bad)");
  }
}

function listCauses() {
  byId("led").hidden = !run.causes.length;
  for (const { at, text } of run.causes) {
    const line = element("li", text);
    line.onclick = () => goTo(run.all[Math.min(run.at(at), run.all.length - 1)]);
    byId("causes").append(line);
  }
}

function legend() {
  const colours = { leader: "leader", follower: "follower", candidate: "candidate", precandidate: "pre-candidate",
    down: "down", pause: "paused", cut: "link cut", append: "append", reply: "append response", vote: "votes",
    beat: "heartbeat", prop: "proposal", index: "read index", snap: "snapshot", write: "write", read: "read",
    unknown: "unknown outcome", refused: "rejected", delivered: "watch", commit: "commit" };
  for (const [name, text] of Object.entries(colours)) {
    const swatch = element("i");
    swatch.style.background = `var(--${name})`;
    const label = element("span");
    label.append(swatch, text);
    byId("legend").append(label, " ");
  }
}

byId("title").textContent = run.title;
byId("invariant").textContent = run.invariant ? "invariant violated: " + run.invariant : "passed";
byId("invariant").className = run.invariant ? "" : "passed";
byId("replay").textContent = `${run.replay}   (commit ${run.commit}, trace ${run.hash})`;
byId("detail").textContent = run.detail || "none";
byId("options").textContent = run.options;
byId("failing").hidden = !run.invariant;
filters();
legend();
listCauses();
listen();
setView(run.begin < run.end / 10 ? 0 : run.begin, run.end);
setCursor((timeline.view[0] + run.end) / 2);
if (run.invariant) showFailure();
