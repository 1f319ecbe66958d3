"use strict";
// Draws a run on a canvas: time runs from left to right, with one lane for each member, client and
// watcher.

const LEFT = 76, TOP = 20;
const OP_COLOUR = { ok: null, rejected: "refused", unknown: "unknown" };
// Beyond these numbers of visible arrows, arrowheads and labels respectively are omitted.
const HEADS_MAX = 1500, LABELS_MAX = 90;

class Timeline {
  constructor(run, canvas, overview) {
    Object.assign(this, { run, canvas, overview });
    this.view = [0, run.end];
    this.hidden = new Set();
    this.cursor = 0;
    this.selected = null;
    this.hits = [];
    this.readColours();
    matchMedia("(prefers-color-scheme: dark)").addEventListener("change", () => { this.readColours(); this.requestDraw(); });
    new ResizeObserver(() => this.requestDraw()).observe(canvas);
  }

  readColours() {
    const style = getComputedStyle(document.documentElement);
    this.colour = {};
    for (const name of ["back", "panel", "edge", "text", "faint", "follower", "precandidate", "candidate", "leader", "down",
      "pause", "cut", "bad", "cursor", "hit", "write", "read", "unknown", "refused", "delivered", "append", "reply", "vote", "beat",
      "prop", "snap", "index", "commit"]) {
      this.colour[name] = style.getPropertyValue("--" + name).trim();
    }
    this.overviewCache = null;
  }

  requestDraw() {
    if (this.drawPending) return;
    this.drawPending = true;
    requestAnimationFrame(() => { this.drawPending = false; this.draw(); });
  }

  // Divides the height between the lanes. Members get most of it.
  layout() {
    const { run } = this, height = this.canvas.clientHeight - TOP - 6;
    const others = run.clientIds.length * 3 + run.watcherIds.length * 2;
    const unit = Math.max(4, Math.min(11, height / (run.members.length * 9 + others)));
    this.lanes = [];
    let y = TOP;
    const add = (kind, number, name, units) => {
      const h = unit * units;
      this.lanes.push({ kind, number, name, y, h, middle: y + h / 2 });
      y += h;
    };
    const left = Math.max(unit * 9, Math.min(150, (height - others * unit) / Math.max(1, run.members.length)));
    for (const n of run.members) add("member", n, "n" + (n + 1), left / unit);
    for (const c of run.clientIds) add("client", c, "client " + c, 3);
    for (const w of run.watcherIds) add("watcher", w, "watcher " + w, 2);
    this.bottom = y;
  }

  x(us) {
    return LEFT + ((us - this.view[0]) / (this.view[1] - this.view[0])) * (this.width - LEFT - 8);
  }

  time(x) {
    return this.view[0] + ((x - LEFT) / (this.width - LEFT - 8)) * (this.view[1] - this.view[0]);
  }

  lane(kind, number) {
    return this.lanes.find((lane) => lane.kind === kind && lane.number === number);
  }

  draw() {
    const ratio = devicePixelRatio || 1, { canvas } = this;
    this.width = canvas.clientWidth;
    canvas.width = this.width * ratio;
    canvas.height = canvas.clientHeight * ratio;
    const g = (this.g = canvas.getContext("2d"));
    g.scale(ratio, ratio);
    g.font = '11px system-ui, "DejaVu Sans", sans-serif';
    g.textBaseline = "middle";
    this.layout();
    g.fillStyle = this.colour.back;
    g.fillRect(0, 0, this.width, canvas.clientHeight);
    g.save();
    g.beginPath();
    g.rect(LEFT, 0, this.width - LEFT, canvas.clientHeight);
    g.clip();
    [this.roleBands, this.terms] = [[], []];
    for (const lane of this.lanes) if (lane.kind === "member") this.member(lane);
    this.messages();
    this.overlays();
    for (const lane of this.lanes) {
      if (lane.kind === "member") this.commits(lane);
      if (lane.kind === "client") this.client(lane);
      if (lane.kind === "watcher") this.watcher(lane);
    }
    this.marks();
    this.failure();
    this.lines();
    g.restore();
    this.names();
    this.scale();
    this.drawOverview();
  }

  box(from, to, y, h, colour) {
    const left = Math.max(LEFT, this.x(from)), right = Math.min(this.width, this.x(to));
    if (right < LEFT || left > this.width) return;
    this.g.fillStyle = colour;
    this.g.fillRect(left, y, Math.max(1, right - left), h);
  }

  // Draws a member's lane: its role and term as the background, and the times when it was down,
  // paused or partitioned.
  member(lane) {
    const { run, g, colour } = this, n = lane.number, [from, to] = this.view;
    const top = lane.y + 3, h = lane.h - 6;
    g.fillStyle = colour.panel;
    g.fillRect(LEFT, top, this.width, h);
    for (const [start, end] of run.uptimes[n]) {
      if (end < from || start > to) continue;
      const places = run.statusesOf[n];
      let at = Math.max(0, lowerBound(places.length, (i) => places[i][0], Math.max(start, from)) - 1);
      let last = null, since = start;
      const labels = [];
      const finish = (until) => {
        if (last === null) return;
        this.box(since, until, top, h, colour[ROLES[last[2]]]);
        this.roleBands.push([since, until, lane.middle - 4, 8, colour[ROLES[last[2]]]]);
        labels.push([since, until, "term " + last[3]]);
      };
      for (; at < places.length && places[at][0] <= Math.min(end, to); at++) {
        const status = places[at];
        if (status[0] < start) continue;
        if (last === null || last[2] !== status[2] || last[3] !== status[3]) {
          finish(status[0]);
          [last, since] = [status, last === null ? start : status[0]];
        }
      }
      if (last === null) last = places[Math.min(at, places.length - 1)] || null;
      finish(Math.min(end, to));
      let free = -1;
      for (const [since, until, label] of labels) {
        const left = Math.max(LEFT, this.x(since)) + 3;
        if (this.x(until) - left > 42 && left > free) {
          this.terms.push([label, left, top + 8]);
          free = left + 46;
        }
      }
    }
    for (const [start, end, who] of run.pauses) {
      if (who === n && end > from && start < to) this.box(start, end, top, h, colour.pause);
    }
    this.down(lane, top, h);
    for (const [start, end, a, b] of run.cuts) {
      if (a === n || b === n) this.box(start, end < 0 ? run.end : end, a === n ? lane.y + lane.h - 5 : lane.y + 1, 3, colour.cut);
    }
  }

  // Draws the term labels on top of the arrows. If the arrows are dense, redraws the roles too, so
  // that they stay visible.
  overlays() {
    const isDense = this.visible.length >= HEADS_MAX;
    for (const [since, until, y, h, colour] of this.roleBands) if (isDense) this.box(since, until, y, h, colour);
    const { g, colour } = this;
    for (const [label, x, y] of this.terms) {
      g.globalAlpha = 0.75;
      g.fillStyle = colour.back;
      g.fillRect(x - 2, y - 7, g.measureText(label).width + 4, 14);
      g.globalAlpha = 1;
      g.fillStyle = colour.text;
      g.fillText(label, x, y);
    }
  }

  // Draws a dot where the commit index changed, labelled with the index if it fits.
  commits(lane) {
    const { run, g, colour } = this, places = run.statusesOf[lane.number];
    if (this.hidden.has("commits")) return;
    g.fillStyle = colour.commit;
    let last = -9, free = -9;
    for (let i = lowerBound(places.length, (i) => places[i][0], this.view[0]); i < places.length; i++) {
      const status = places[i], x = this.x(status[0]);
      if (status[0] > this.view[1]) break;
      if ((i > 0 && places[i - 1][5] === status[5]) || x - last < 3) continue;
      last = x;
      g.beginPath();
      g.arc(x, lane.middle, 2.5, 0, 7);
      g.fill();
      const text = String(status[5]), w = g.measureText(text).width;
      if (x - w > free + 6 && lane.h > 40) {
        g.fillText(text, x - w - 5, lane.middle - 8);
        free = x;
      }
    }
  }

  down(lane, top, h) {
    const { run, g, colour } = this;
    let last = 0;
    for (const [start, end] of [...run.uptimes[lane.number], [run.end, run.end]]) {
      if (start > last && start > this.view[0] && last < this.view[1]) {
        this.box(last, start, top, h, colour.back);
        const left = Math.max(LEFT, this.x(last)), right = Math.min(this.width, this.x(start));
        g.save();
        g.beginPath();
        g.rect(left, top, right - left, h);
        g.clip();
        g.strokeStyle = colour.down;
        g.beginPath();
        for (let x = left - h - ((left - h) % 9); x < right; x += 9) {
          g.moveTo(x, top + h);
          g.lineTo(x + h, top);
        }
        g.stroke();
        g.restore();
      }
      last = end;
    }
  }

  // Draws messages as arrows, with one path for each colour. Arrows on the same pixels are drawn
  // only once.
  messages() {
    const { run, g } = this, paths = {}, seen = new Set();
    const lanes = [];
    for (const n of run.members) lanes[n] = this.lane("member", n).middle;
    const visible = [], sent = (us) => lowerBound(run.messages.length, (i) => run.messages[i][0], us);
    const coarse = sent(this.view[1]) - sent(this.view[0]) > 20000 ? 3 : 1;
    run.messagesBetween(this.view[0], this.view[1], (m, i) => {
      const group = GROUPS[run.kinds[m[2]]] || "reply";
      if (this.hidden.has(run.kinds[m[2]]) || !(m[3] in lanes && m[4] in lanes)) return;
      const x0 = this.x(m[0]), x1 = this.x(m[1] < 0 ? m[0] + run.medianDelay : m[1]);
      const dx = Math.min(4095, Math.round((x1 - x0) / coarse));
      const key = ((((m[2] * 16 + m[3]) * 16 + m[4]) * 2 + (m[8] ? 1 : 0)) * 8192 + Math.round(Math.max(-2000, x0) / coarse) + 2000) * 4096 + dx;
      if (seen.has(key)) return;
      seen.add(key);
      visible.push([m, i, x0, x1, lanes[m[3]], lanes[m[4]], group]);
    });
    this.visible = visible;
    const hasHeads = visible.length < HEADS_MAX, thin = visible.length > 6000;
    for (const [m, , x0, x1, y0, y1, group] of visible) {
      const path = (paths[group] ||= { lines: new Path2D(), lost: new Path2D(), heads: new Path2D() });
      if (m[8]) {
        // The arrow of a lost message stops short of the receiver's lane.
        const x = x0 + (x1 - x0) * 0.6, y = y0 + (y1 - y0) * 0.6;
        path.lost.moveTo(x0, y0);
        path.lost.lineTo(x, y);
        if (hasHeads) path.heads.rect(x - 2, y - 2, 4, 4);
        continue;
      }
      path.lines.moveTo(x0, y0);
      path.lines.lineTo(x1, y1);
      if (hasHeads) head(path.heads, x0, y0, x1, y1);
    }
    const alpha = thin ? 0.35 : visible.length > 1500 ? 0.6 : 0.9;
    for (const group of ["beat", "reply", "append", "index", "prop", "vote", "snap"]) {
      const path = paths[group];
      if (!path) continue;
      // When arrows are dense, heartbeats matter least and are drawn almost transparent.
      g.globalAlpha = group === "beat" && !hasHeads ? alpha / 4 : alpha;
      g.strokeStyle = g.fillStyle = this.colour[group];
      g.lineWidth = group === "snap" ? 2 : 1;
      g.stroke(path.lines);
      g.setLineDash([3, 3]);
      g.stroke(path.lost);
      g.setLineDash([]);
      g.fill(path.heads);
    }
    g.globalAlpha = 1;
    g.lineWidth = 1;
    if (visible.length < LABELS_MAX) this.messageLabels(visible);
    if (this.selected && this.selected[1] === "messages") this.highlight(run.messages[this.selected[2]], lanes);
  }

  messageLabels(visible) {
    const { g, run } = this, taken = [];
    for (const [m, , x0, x1, y0, y1, group] of visible) {
      const text = run.kinds[m[2]].slice(3) + (m[6] ? " " + m[6] : "") + (m[7] ? "+" + m[7] : "");
      const x = x0 + (x1 - x0) * 0.3 + 4, y = y0 + (y1 - y0) * 0.3, w = g.measureText(text).width;
      if (taken.some(([a, b, c]) => Math.abs(b - y) < 11 && x < a + c && a < x + w)) continue;
      taken.push([x, y, w]);
      g.fillStyle = this.colour[group];
      g.fillText(text, x, y);
    }
  }

  highlight(m, lanes) {
    const { g } = this;
    g.strokeStyle = this.colour.cursor;
    g.lineWidth = 3;
    g.beginPath();
    g.moveTo(this.x(m[0]), lanes[m[3]]);
    g.lineTo(this.x(m[1] < 0 ? m[0] + this.run.medianDelay : m[1]), lanes[m[4]]);
    g.stroke();
    g.lineWidth = 1;
  }

  opColour(op) {
    const isRead = op[6].startsWith("Get") || op[6].startsWith("Range");
    return this.colour[OP_COLOUR[OUTCOMES[op[4]]] || (isRead ? "read" : "write")];
  }

  client(lane) {
    const { run, g, colour } = this, [from, to] = this.view;
    if (this.hidden.has("ops")) return;
    g.strokeStyle = colour.edge;
    g.strokeRect(LEFT, lane.y, this.width, 0);
    run.ops.forEach((op, i) => {
      const end = op[1] < 0 ? run.end : op[1];
      if (op[2] !== lane.number || end < from || op[0] > to) return;
      const x = this.x(op[0]), w = Math.max(2, this.x(end) - x);
      const isHit = this.selected && this.selected[1] === "ops" && this.selected[2] === i;
      g.fillStyle = this.opColour(op);
      g.globalAlpha = isHit ? 1 : 0.82;
      g.fillRect(x, lane.y + 4, w, lane.h - 8);
      g.globalAlpha = 1;
      if (isHit) {
        g.strokeStyle = colour.cursor;
        g.strokeRect(x - 1, lane.y + 3, w + 2, lane.h - 6);
      }
      const text = short(op[6]) + (op[4] === 0 ? " r" + op[5] : "");
      if (w > 26 && lane.h > 14) {
        g.save();
        g.beginPath();
        g.rect(x, lane.y, w, lane.h);
        g.clip();
        g.fillStyle = "#fff";
        g.fillText(text, x + 3, lane.middle);
        g.restore();
      }
    });
  }

  watcher(lane) {
    const { run, g, colour } = this, [from, to] = this.view;
    if (this.hidden.has("delivered")) return;
    for (const [start, end, watcher] of run.streams) {
      if (watcher === lane.number) this.box(start, end < 0 ? run.end : end, lane.middle - 1, 2, colour.delivered);
    }
    g.fillStyle = colour.delivered;
    let last = -9;
    for (let i = lowerBound(run.delivered.length, (i) => run.delivered[i][0], from); i < run.delivered.length && run.delivered[i][0] <= to; i++) {
      const delivered = run.delivered[i], x = this.x(delivered[0]);
      if (delivered[1] !== lane.number || (x - last < 1 && delivered[4] === 0)) continue;
      last = x;
      const h = delivered[4] > 0 ? lane.h - 6 : 4;
      g.fillRect(x - 1, lane.middle - h / 2, 2, h);
    }
  }

  // Draws faults and similar events as markers on the lanes. Cluster-wide events go at the top.
  marks() {
    const { run, g, colour } = this, [from, to] = this.view;
    const markers = { "power off": "▼", killed: "✖", ended: "◼", failed: "⚠", fault: "⚡", start: "▲", "start aborted": "△",
      snapshot: "▣", heal: "✚", reconnect: "∞", step: "·", violation: "✘" };
    g.textAlign = "center";
    g.font = '13px "DejaVu Sans", system-ui, sans-serif';
    const taken = {};
    for (let i = lowerBound(run.marks.length, (i) => run.marks[i][0], from); i < run.marks.length && run.marks[i][0] <= to; i++) {
      const [at, node, kind] = run.marks[i], marker = markers[kind], x = this.x(at);
      if (!marker || this.hidden.has(kind) || x - (taken[node + kind] || -99) < 9) continue;
      taken[node + kind] = x;
      const lane = node >= 0 && this.lane("member", node);
      const isBad = !["start", "snapshot", "heal", "reconnect", "step"].includes(kind);
      g.fillStyle = isBad ? colour.bad : colour.text;
      g.fillText(marker, x, lane ? lane.y + lane.h - 13 : TOP - 6);
    }
    g.textAlign = "left";
    g.font = '11px system-ui, "DejaVu Sans", sans-serif';
  }

  // Numbers the events that have led to the failure, as the side panel does, and retraces the messages.
  causes() {
    const { run, g } = this;
    const middle = (node) => {
      const lane = this.lane("member", node);
      return lane ? lane.y + lane.h / 2 : TOP;
    };

    run.causes.forEach(({ at, message }, i) => {
      const x = this.x(at);
      if (x < LEFT) return;

      // Neighbours take turns in three rows, so that their numbers do not overlap.
      g.fillText(i + 1, x + 2, message ? middle(message[3]) - 4 : TOP + 10 + (i % 3) * 10);
      g.beginPath();
      g.moveTo(x, message ? middle(message[3]) : TOP);
      if (message) g.lineTo(this.x(Math.max(at, message[1])), middle(message[4]));
      else g.lineTo(x, TOP + 10 + (i % 3) * 10);
      g.stroke();
    });
  }

  failure() {
    const { run, g, colour } = this;
    if (!run.invariant) return;
    g.strokeStyle = g.fillStyle = colour.bad;
    g.lineWidth = 2;
    this.causes();
    for (const i of run.failing) {
      const op = run.ops[i], lane = this.lane("client", op[2]);
      if (!lane) continue;
      const x = this.x(op[0]), w = Math.max(4, this.x(op[1] < 0 ? run.end : op[1]) - x);
      g.strokeRect(x - 3, lane.y + 1, w + 6, lane.h - 2);
      g.beginPath();
      g.moveTo(x + w / 2 - 6, lane.y - 9);
      g.lineTo(x + w / 2 + 6, lane.y - 9);
      g.lineTo(x + w / 2, lane.y);
      g.fill();
    }
    for (const i of run.badResponses) {
      const [at, watcher] = run.delivered[i], lane = this.lane("watcher", watcher);
      if (!lane) continue;
      const x = this.x(at);
      g.strokeRect(x - 5, lane.y, 10, lane.h);
      g.beginPath();
      g.moveTo(x - 6, lane.y - 10);
      g.lineTo(x + 6, lane.y - 10);
      g.lineTo(x, lane.y - 1);
      g.fill();
    }
    if (!run.failing.length && !run.badResponses.length) {
      const x = this.x(run.end);
      g.beginPath();
      g.moveTo(x, TOP);
      g.lineTo(x, this.bottom);
      g.stroke();
    }
    g.lineWidth = 1;
  }

  lines() {
    const { g, colour } = this, h = this.canvas.clientHeight;
    g.fillStyle = colour.hit;
    for (const [at] of this.hits.length < 5000 ? this.hits : []) {
      const x = this.x(at);
      if (x >= LEFT && x <= this.width) g.fillRect(x, TOP - 4, 1, 5);
    }
    const x = this.x(this.cursor);
    g.fillStyle = colour.cursor;
    g.fillRect(x, TOP - 4, 1, h);
  }

  names() {
    const { g, colour, run } = this;
    g.fillStyle = colour.text;
    for (const lane of this.lanes) {
      g.fillStyle = lane.kind === "member" ? colour.text : colour.faint;
      g.font = (lane.kind === "member" ? "bold 13px" : "11px") + ' system-ui, "DejaVu Sans", sans-serif';
      g.fillText(lane.name, 8, lane.middle);
      if (lane.kind !== "member") continue;
      const { status, isUp } = run.state(lane.number, this.cursor);
      g.font = '10px system-ui, "DejaVu Sans", sans-serif';
      g.fillStyle = colour.faint;
      g.fillText(isUp && status ? ROLES[status[2]] : "down", 8, lane.middle + 14);
    }
    g.font = '11px system-ui, "DejaVu Sans", sans-serif';
  }

  scale() {
    const { g, colour } = this, span = this.view[1] - this.view[0];
    const rough = (span / (this.width - LEFT)) * 110;
    const power = 10 ** Math.floor(Math.log10(Math.max(1, rough)));
    const step = [1, 2, 5, 10].map((n) => n * power).find((n) => n >= rough) || power * 10;
    g.fillStyle = colour.faint;
    for (let t = Math.ceil(this.view[0] / step) * step; t < this.view[1]; t += step) {
      const x = this.x(t);
      g.fillRect(x, 12, 1, 6);
      g.fillText(step >= 1e5 ? (t / 1e6).toFixed(1) + " s" : (t / 1e3).toFixed(step >= 1000 ? 0 : 3) + " ms", x + 3, 9);
    }
  }

  // Draws the overview of the whole run: event density and outages, which are rendered once and
  // cached, and the current viewport.
  drawOverview() {
    const { run, overview, colour } = this, ratio = devicePixelRatio || 1;
    const width = overview.clientWidth, height = overview.clientHeight;
    if (width <= LEFT || height === 0) return;
    if (!this.overviewCache || this.overviewWidth !== width) {
      const bins = new Float64Array(Math.max(1, width - LEFT));
      const bin = (t) => Math.min(bins.length - 1, Math.floor((t / Math.max(1, run.end)) * bins.length));
      for (const entry of run.all) bins[bin(entry[0])] += 1;
      const most = Math.max(1, ...bins);
      this.overviewCache = document.createElement("canvas");
      [this.overviewCache.width, this.overviewCache.height] = [width * ratio, height * ratio];
      const g = this.overviewCache.getContext("2d");
      g.scale(ratio, ratio);
      g.fillStyle = colour.panel;
      g.fillRect(0, 0, width, height);
      const xOf = (t) => LEFT + (t / Math.max(1, run.end)) * (width - LEFT);
      g.fillStyle = colour.reply;
      // Square-root scale: otherwise one burst would make the rest of the run look idle.
      const tall = (n) => Math.sqrt(n / most) * (height - 16);
      bins.forEach((n, i) => g.fillRect(LEFT + i, height - tall(n), 1, tall(n)));
      g.fillStyle = colour.cut;
      for (const [from, to] of run.cuts) g.fillRect(xOf(from), 2, Math.max(1, xOf(to < 0 ? run.end : to) - xOf(from)), 3);
      for (const [at, , kind] of run.marks) {
        if (["power off", "killed", "failed"].includes(kind)) g.fillRect(xOf(at), 6, 2, 8);
      }
      g.fillStyle = colour.bad;
      for (const i of run.failing) g.fillRect(xOf(run.ops[i][0]) - 1, 0, 3, height);
      for (const i of run.badResponses) g.fillRect(xOf(run.delivered[i][0]) - 1, 0, 3, height);
      this.overviewWidth = width;
    }
    [overview.width, overview.height] = [width * ratio, height * ratio];
    const g = overview.getContext("2d");
    g.drawImage(this.overviewCache, 0, 0);
    g.scale(ratio, ratio);
    const xOf = (t) => LEFT + (t / Math.max(1, run.end)) * (width - LEFT);
    g.strokeStyle = colour.cursor;
    g.lineWidth = 2;
    g.strokeRect(xOf(this.view[0]), 1, Math.max(3, xOf(this.view[1]) - xOf(this.view[0])), height - 2);
  }
}

function head(path, x0, y0, x1, y1) {
  const length = Math.hypot(x1 - x0, y1 - y0) || 1, ux = (x1 - x0) / length, uy = (y1 - y0) / length;
  path.moveTo(x1, y1);
  path.lineTo(x1 - ux * 7 - uy * 3, y1 - uy * 7 + ux * 3);
  path.lineTo(x1 - ux * 7 + uy * 3, y1 - uy * 7 - ux * 3);
  path.closePath();
}

// Short form of a request, such as "put k1".
function short(request) {
  const word = request.match(/^\w+/), key = request.match(/key: b"(\w+)"/);
  return (word ? word[0].toLowerCase() : "") + (key ? " " + key[1] : "");
}
