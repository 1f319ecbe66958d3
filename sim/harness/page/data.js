"use strict";
// The events of a run, sorted by time, and queries over them. This file does not use the DOM.

const ROLES = ["follower", "precandidate", "candidate", "leader"];
const OUTCOMES = ["ok", "rejected", "unknown"];
const DROP_REASONS = ["", "lost", "link cut", "no receiver", "never delivered"];

// Message types grouped by purpose. Each group has its own colour.
const GROUPS = {
  MsgApp: "append", MsgAppResp: "reply", MsgVote: "vote", MsgVoteResp: "vote", MsgPreVote: "vote", MsgPreVoteResp: "vote",
  MsgHeartbeat: "beat", MsgHeartbeatResp: "beat", MsgProp: "prop", MsgSnap: "snap", MsgReadIndex: "index",
  MsgReadIndexResp: "index", MsgTimeoutNow: "vote", MsgTransferLeader: "vote",
};

// First index in a sorted list whose key is at least `value`.
function lowerBound(count, key, value) {
  let low = 0, high = count;
  while (low < high) {
    const middle = (low + high) >> 1;
    if (key(middle) < value) low = middle + 1; else high = middle;
  }
  return low;
}

function seconds(us) {
  return (us / 1e6).toFixed(6) + " s";
}

class Run {
  constructor(rows) {
    Object.assign(this, rows);
    // The rows of the messages are about to be sorted.
    this.causes = this.causes.map(([at, text, row]) => ({ at, text, message: row === null ? null : this.messages[row] }));
    this.messages.sort((a, b) => a[0] - b[0]);
    this.ops.sort((a, b) => a[0] - b[0]);
    this.statusesOf = Array.from({ length: this.nodes }, () => []);
    for (const status of this.places) if (this.statusesOf[status[1]]) this.statusesOf[status[1]].push(status);
    this.uptimes = this.findUptimes();
    // Machines that never ran have no lane.
    this.members = this.uptimes.map((_, n) => n).filter((n) => this.uptimes[n].length > 0);
    this.clientIds = [...new Set(this.ops.map((op) => op[2]))].sort((a, b) => a - b);
    this.watcherIds = [...new Set(this.streams.map((s) => s[2]))].sort((a, b) => a - b);
    const implicated = new Set(this.calls.map(([client, at]) => client + " " + at));
    this.failing = this.ops.map((op, i) => (implicated.has(op[2] + " " + op[0]) ? i : -1)).filter((i) => i >= 0);
    this.badResponses = this.findBadResponses();
    this.latest = this.blocks(this.messages);
    this.all = this.order();
    // Lost messages have no arrival time, so they are drawn with the median delay.
    const delays = this.messages.slice(0, 5000).filter((m) => m[1] >= 0).map((m) => m[1] - m[0]).sort((a, b) => a - b);
    this.medianDelay = delays[delays.length >> 1] || 1000;
  }

  // The intervals during which each member was running, as [from, to].
  findUptimes() {
    const uptimes = Array.from({ length: this.nodes }, () => []);
    for (const [at, node, kind] of this.marks) {
      const last = node >= 0 && uptimes[node] && uptimes[node][uptimes[node].length - 1];
      if (kind === "start" && uptimes[node]) uptimes[node].push([at, this.end]);
      if (["power off", "killed", "ended", "start aborted"].includes(kind) && last && last[1] === this.end) last[1] = at;
    }
    return uptimes;
  }

  // The watch responses that violate an invariant, as indexes into `delivered`.
  findBadResponses() {
    if (!this.watch) return [];
    const [node, start, revision] = this.watch, found = [];
    for (const [from, to, watcher, where, first] of this.streams) {
      if (where !== node || first !== start) continue;
      const delivered = this.delivered.map((row, i) => i).filter((i) => {
        const [at, who] = this.delivered[i];
        return who === watcher && from <= at && (to < 0 || at <= to);
      });
      const exact = delivered.filter((i) => this.delivered[i][3] === revision && this.delivered[i][4] > 0);
      found.push(...(exact.length ? exact.slice(0, 1) : delivered.slice(-1)));
    }
    return found;
  }

  // The latest arrival time in each block of messages. This finds messages that were sent long ago
  // and are still in flight without a full scan.
  blocks(messages) {
    const latest = [];
    messages.forEach((m, i) => {
      const block = i >> 8;
      latest[block] = Math.max(latest[block] || 0, m[1], m[0]);
    });
    return latest;
  }

  // Calls `visit(message, index)` for each message in flight at any time between `from` and `to`.
  messagesBetween(from, to, visit) {
    const end = lowerBound(this.messages.length, (i) => this.messages[i][0], to);
    for (let block = 0; block << 8 < end; block++) {
      if (this.latest[block] + this.medianDelay < from) continue;
      for (let i = block << 8; i < Math.min(end, (block + 1) << 8); i++) {
        const m = this.messages[i];
        if ((m[1] < 0 ? m[0] + this.medianDelay : m[1]) >= from) visit(m, i);
      }
    }
  }

  // All events sorted by time, as [time, list, index].
  order() {
    const all = [];
    for (const list of ["messages", "places", "ops", "delivered", "marks"]) {
      this[list].forEach((row, i) => all.push([row[0], list, i]));
      if (list === "ops") this.ops.forEach((row, i) => row[1] >= 0 && all.push([row[1], "responses", i]));
    }
    return all.sort((a, b) => a[0] - b[0]);
  }

  at(moment) {
    return lowerBound(this.all.length, (i) => this.all[i][0], moment);
  }

  // One-line description of an entry of `all`.
  line([, list, i]) {
    switch (list) {
      case "messages": {
        const [, , kind, from, to, term, index, entries, fate] = this.messages[i];
        const more = entries ? " +" + entries : "";
        const end = fate ? " (" + DROP_REASONS[fate] + ")" : "";
        return `n${from + 1}→n${to + 1} ${this.kinds[kind].slice(3)} term ${term} index ${index}${more}${end}`;
      }
      case "places": {
        const [, node, role, term, , commit, applied, revision] = this.places[i];
        return `n${node + 1} ${ROLES[role]} term ${term} commit ${commit} applied ${applied} rev ${revision}`;
      }
      case "ops": {
        const op = this.ops[i];
        return `c${op[2]}→n${op[3] + 1} ${op[6]}`;
      }
      case "responses": {
        const op = this.ops[i];
        return `c${op[2]}←n${op[3] + 1} ${OUTCOMES[op[4]]} rev ${op[5]} ${op[7]}`;
      }
      case "delivered": {
        const [, watcher, node, revision, events] = this.delivered[i];
        return `w${watcher}←n${node + 1} ${events} events to rev ${revision}`;
      }
      default: {
        const [, node, kind, more] = this.marks[i];
        return `${node >= 0 ? "n" + (node + 1) + " " : ""}${kind} ${more}`;
      }
    }
  }

  // The state of a member at the given time.
  state(node, moment) {
    const places = this.statusesOf[node];
    const at = lowerBound(places.length, (i) => places[i][0], moment + 1) - 1;
    const isUp = this.uptimes[node].some(([from, to]) => from <= moment && (moment < to || to === this.end));
    const isPaused = this.pauses.some(([from, to, who]) => who === node && from <= moment && moment < to);
    const cuts = this.cuts.filter(([from, to, a, b]) => from <= moment && (to < 0 || moment < to) && (a === node || b === node));
    return { status: at < 0 ? null : places[at], isUp, isPaused, cuts };
  }

  // The name of host `i` at one end of a link. In the cluster tier, clients have links too.
  host(i) {
    return i < Math.max(this.nodes, this.machines) ? "n" + (i + 1) : "c" + (i - this.machines);
  }

  // Returns a predicate that tests whether an entry of `all` matches a search query.
  matcher(query) {
    const words = query.trim().toLowerCase();
    const number = words.match(/^(term|t|index|i|revision|rev|r)\s*(\d+)$/);
    if (number) {
      const [what, n] = [number[1][0], Number(number[2])];
      return ([, list, i]) => {
        if (list === "messages") {
          const m = this.messages[i];
          return what === "t" ? m[5] === n : what === "i" && (m[6] === n || (n > m[6] && n <= m[6] + m[7]));
        }
        if (list === "places") {
          const p = this.places[i];
          return what === "t" ? p[3] === n : what === "i" ? p[5] === n || p[6] === n : p[7] === n;
        }
        if (what !== "r") return false;
        return (list === "responses" && this.ops[i][5] === n) || (list === "delivered" && this.delivered[i][3] === n);
      };
    }
    const key = /^[kl]\d+$/.test(words) ? `b"${words}"` : null;
    return (entry) => {
      const [, list, i] = entry;
      if (key) {
        const delivered = list === "delivered" && this.delivered[i][5].includes(key);
        return delivered || (list === "ops" && this.ops[i][6].includes(key)) || (list === "responses" && this.ops[i][6].includes(key));
      }
      return this.line(entry).toLowerCase().includes(words);
    };
  }

  search(query) {
    if (!query.trim()) return [];
    const matches = this.matcher(query);
    return this.all.filter(matches);
  }
}
