// Draws the simulator's view. Text is written only when it changes: a screen reader announces every
// write to a live region, and a write ends a selection and hides a tooltip.

// Each of a card's buttons offers one of two actions.
const BUTTONS = {
  run: { kill: "Kill", start: "Start" },
  pause: { pause: "Pause", resume: "Resume" },
  disk: { fill: "Fill disk", clear: "Free disk" },
};
const SVG_NAMESPACE = "http://www.w3.org/2000/svg";
const RING = { center: 200, radius: 140 };
const MEMBER_RADIUS = 38;

const byId = (id) => document.getElementById(id);
const memberName = (index) => `n${index + 1}`;
const formatSeconds = (ms) => `${(ms / 1000).toFixed(1)} s`;

function setText(id, text) {
  if (byId(id).textContent !== text) byId(id).textContent = text;
}

function setStatus(id, tone, text) {
  const className = `status ${tone}`;
  if (byId(id).className !== className) byId(id).className = className;
  setText(id, text);
}

function append(parent, name, attributes = {}, text = "") {
  const isSvg = parent.namespaceURI === SVG_NAMESPACE;
  const child = document.createElementNS(isSvg ? SVG_NAMESPACE : parent.namespaceURI, name);
  for (const [key, value] of Object.entries(attributes)) child.setAttribute(key, value);
  child.textContent = text;

  parent.append(child);
  return child;
}

function* links(count) {
  for (let one = 0; one < count; one++) {
    for (let other = one + 1; other < count; other++) yield [one, other];
  }
}

function positionOf(index, count) {
  const angle = 2 * Math.PI * index / count;
  const offsets = [Math.sin(angle), -Math.cos(angle)];

  // Browsers differ in the last digit of a sine.
  return offsets.map((offset) => Math.round(RING.center + RING.radius * offset));
}

// Creates the elements of a cluster, which drawCluster then updates.
function buildCluster(count) {
  const network = byId("network");
  network.replaceChildren();
  byId("members").replaceChildren();

  for (const [one, other] of links(count)) {
    const [x1, y1] = positionOf(one, count);
    const [x2, y2] = positionOf(other, count);
    const ends = { x1, y1, x2, y2 };
    const control = { class: "hit", role: "button", tabindex: 0 };
    append(network, "line", { id: `link-${one}-${other}`, ...ends });
    append(network, "line", { id: `hit-${one}-${other}`, ...ends, ...control });
  }

  for (let index = 0; index < count; index++) {
    const [x, y] = positionOf(index, count);
    const group = append(network, "g", { id: `member-${index}` });
    append(group, "circle", { cx: x, cy: y, r: MEMBER_RADIUS });
    append(group, "text", { x, y: y - 2 }, memberName(index));
    append(group, "text", { id: `caption-${index}`, x, y: y + 14 });
    buildCard(index);
  }
}

function buildCard(index) {
  const name = memberName(index);
  const card = append(byId("members"), "section", { class: "card", "aria-label": name });
  append(card, "h2", {}, name);
  append(card, "div", { id: `state-${index}` });
  append(card, "div", { id: `progress-${index}`, class: "progress" });
  for (const button of Object.keys(BUTTONS)) append(card, "button", { id: `${button}-${index}` });
  append(card, "div", { id: `trouble-${index}`, class: "trouble" });
  append(card, "div", { id: `log-${index}`, class: "log" });
}

// A control has the action that its label names in data-action. It is disabled unless `canAct`.
function drawCluster(view, canAct) {
  view.members.forEach((member, index) => {
    drawMember(member, index);
    drawButtons(view, index, canAct);
    drawLog(member, index);
  });
  for (const [one, other] of links(view.members.length)) drawLink(view, one, other, canAct);
}

function drawMember(member, index) {
  const hasProcess = member.state !== "down" && member.state !== "starting";
  const hasRole = hasProcess && member.state !== "paused";
  const progress = `term ${member.term}, revision ${member.revision}`;

  byId(`member-${index}`).setAttribute("class", `member ${member.state}`);
  setText(`caption-${index}`, hasRole ? `term ${member.term}` : member.state);
  setText(`state-${index}`, describeState(member));
  setText(`progress-${index}`, hasProcess ? progress : "");
  setText(`trouble-${index}`, describeTrouble(member));
}

function describeState({ state, leader }) {
  if (state !== "follower") return state;
  return leader === null ? "follower, no known leader" : `follower of ${memberName(leader)}`;
}

function describeTrouble(member) {
  const sentences = [];
  if (member.is_disk_full) {
    if (member.state === "starting") sentences.push("Disk full: cannot start.");
    else if (member.lacks_space) sentences.push("Disk full: cannot store writes.");
    else sentences.push("Disk full.");
  }
  if (member.has_no_space_alarm) sentences.push("NOSPACE alarm: puts are refused.");
  return sentences.join(" ");
}

function drawButtons(view, index, canAct) {
  for (const [name, labels] of Object.entries(BUTTONS)) {
    const button = byId(`${name}-${index}`);
    const kinds = Object.keys(labels);
    const possible = kinds.find((kind) => view.actions.includes(`${kind}-${index}`));
    const kind = possible ?? kinds[0];

    button.dataset.action = `${kind}-${index}`;
    button.disabled = !canAct || !possible;
    setText(button.id, labels[kind]);
  }
}

function drawLog(member, index) {
  const log = byId(`log-${index}`);
  const content = JSON.stringify([member.log, member.commit]);
  if (log.drawnContent === content) return;
  log.drawnContent = content;

  log.replaceChildren();
  for (const entry of member.log.toReversed()) {
    const isCommitted = entry.index <= member.commit;
    const attributes = {
      class: isCommitted ? "entry" : "entry uncommitted",
      title: `term ${entry.term}${isCommitted ? "" : ", not committed"}`,
      style: `--term: ${entry.term}`,
    };
    append(log, "div", attributes, `${entry.index} ${entry.command}`);
  }
}

function drawLink(view, one, other, canAct) {
  const isCut = view.cut.some(([first, second]) => first === one && second === other);
  byId(`link-${one}-${other}`).setAttribute("class", isCut ? "link cut" : "link");

  const hit = byId(`hit-${one}-${other}`);
  const ends = `${memberName(one)} and ${memberName(other)}`;
  hit.dataset.action = `${isCut ? "reconnect" : "cut"}-${one}-${other}`;
  hit.setAttribute("aria-label", `${isCut ? "Restore" : "Cut"} the connection between ${ends}`);
  hit.setAttribute("aria-disabled", !canAct);
}

// The status lines are live regions, so they have no numbers. Those are in the line below them.
function drawStatus(view) {
  const [invariant, detail] = view.failure ?? [];
  if (invariant) setStatus("checks", "bad", `Invariant violated: ${invariant}`);
  else setStatus("checks", "good", "All invariants hold.");
  setText("violation", detail ?? "");

  // On a narrow screen, the button that has caused the violation is far below it.
  const isNew = invariant && byId("violation").hidden;
  byId("violation").hidden = !invariant;
  if (isNew) byId("checks").scrollIntoView({ block: "center" });

  const { has_succeeded_since_action: hasSucceeded, are_failing: areFailing } = view.writes;
  if (invariant) setStatus("writes", "waiting", "The simulation has stopped.");
  else if (areFailing) setStatus("writes", "bad", "Writes are failing.");
  else if (!hasSucceeded) setStatus("writes", "waiting", "Waiting for the next write.");
  else setStatus("writes", "good", "Writes succeed.");
}

function drawCounts(view) {
  const { succeeded, failed } = view.writes;
  const totals = `Writes: ${succeeded} succeeded, ${failed} failed. Messages: ${view.messages}. `
    + `Comparisons of the members' data: ${view.compared}.`;

  setText("time", formatSeconds(view.now_ms));
  setText("totals", totals);
}
