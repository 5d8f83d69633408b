// The mesh at one instant: the plan's contacts, corrected by what is known of nodes and links.
import { clamp, indexAt } from "./maths.js";
import { isAway, isLive, mesh, now, pairKey } from "./mesh.js";

const SOON_S = 60;

// From 100 B/s to 10 MB/s: a daemon's traffic is nothing beside the rate of a laser.
const loadOf = (link) => clamp((Math.log10(link?.bytes_s || 1) - 2) / 5, 0, 1);

let last = null;

// The same object until a contact or a state changes.
export function snapshotAt(frame, t) {
  const stateAt = mesh.changeTimes[indexAt(mesh.changeTimes, t)];
  const isAhead = t > now() + 2;
  if (
    last?.frame !== frame ||
    last.stateAt !== stateAt ||
    last.isAhead !== isAhead ||
    t < last.from ||
    t >= last.until
  )
    last = new Snapshot(frame, t, stateAt, isAhead);
  return last;
}

class Snapshot {
  from = -Infinity;
  until = Infinity;
  failed = []; // pairs of numbers into `names`
  faulty = []; // such pairs, each followed by its injected fault in words
  soon = [];
  standing = [];
  full = []; // the names of sender and receiver, and the wait in milliseconds

  constructor(frame, t, stateAt, isAhead) {
    Object.assign(this, {
      frame,
      stateAt,
      isAhead,
      nodes: mesh.nodes.at(stateAt),
      known: mesh.links.at(stateAt),
    });
    const placeless = [...this.nodes.keys()].filter((key) => !frame.index.has(key)).sort();
    this.names = frame.names.concat(placeless);
    this.placeless = new Map(placeless.map((key, k) => [key, frame.names.length + k]));
    // The sites with a node are marked only if there are others to tell them from.
    const sited = [...this.nodes.values()].filter((node) => frame.index.has(node.key));
    this.hasVacant =
      isLive() && frame.hasOrbits && Boolean(frame.shells || sited.length < frame.names.length);
    this.occupied = (this.hasVacant ? sited : [])
      .filter((node) => !isAway(node))
      .map((node) => frame.index.get(node.key));
    const ends = new Uint32Array(frame.contacts.length / 2 + 2 * this.known.size);
    const loads = new Float32Array(ends.length / 2);
    let open = 0;
    const add = (a, b, link, hasFailed) => {
      if (link?.fault) this.faulty.push([a, b, link.fault]);
      if (hasFailed) return this.failed.push([a, b]);
      ends[2 * open] = a;
      ends[2 * open + 1] = b;
      loads[open++] = link && !isAhead ? loadOf(link) : 0;
    };
    this.#addContacts(t, add);
    this.planned = open; // these come first, and have both ends in the frame
    for (const link of this.known.values()) {
      const [a, b] = [link.a, link.b].map((key) => this.indexOf(key));
      if (!link.standing || a === undefined || b === undefined) continue;
      add(a, b, link, this.hasFailed(link.a, link.b));
      if (!this.hasFailed(link.a, link.b)) this.standing.push([a, b, link]);
    }
    for (const { a, b, full_ms } of isAhead ? [] : this.known.values())
      for (const [from, waitMs] of Object.entries(full_ms ?? {}))
        this.full.push([from, from === a ? b : a, waitMs]);
    this.ends = ends.subarray(0, 2 * open);
    this.loads = loads.subarray(0, open);
  }

  #addContacts(t, add) {
    const { names } = this;
    const isNoted = new Uint8Array(names.length);
    for (const node of this.nodes.values())
      if (isAway(node) || node.side) isNoted[this.indexOf(node.key)] = 1;
    for (const link of this.known.values()) isNoted[this.indexOf(link.a)] = 1;
    const edge = (at) => {
      if (at > t) this.until = Math.min(this.until, at);
      else this.from = Math.max(this.from, at);
    };
    this.frame.eachContact((a, b, begin, finish) => {
      edge(begin - SOON_S);
      edge(begin);
      edge(finish);
      if (begin > t && begin - SOON_S <= t) this.soon.push([a, b]);
      if (begin > t || finish <= t) return;
      if (!isNoted[a] && !isNoted[b]) return add(a, b);
      const link = this.link(names[a], names[b]);
      if (!link?.standing) add(a, b, link, this.hasFailed(names[a], names[b], begin));
    });
  }

  get slowed() {
    return this.faulty.filter(([, , fault]) => fault !== "cut");
  }

  indexOf(key) {
    return this.frame.index.get(key) ?? this.placeless.get(key);
  }

  link(a, b) {
    return this.known.get(pairKey(a, b));
  }

  // A link that is down may be up again in its next contact.
  hasFailed(a, b, begin = -Infinity) {
    const [one, other] = [this.nodes.get(a), this.nodes.get(b)];
    return (
      isAway(one) ||
      isAway(other) ||
      one?.side !== other?.side ||
      (this.link(a, b)?.failed && begin <= now())
    );
  }
}
