// All that the page knows of the mesh, with its past: the answers of /v1/scene, put together.
import { AnswerCache, ask, changes, NoAnswer } from "./api.js";
import { clock } from "./format.js";
import { Frame, frameStart } from "./frame.js";
import { indexAt } from "./maths.js";
import { Work } from "./work.js";

const PAST_MAX = 8_000; // changes of one node or link; events
const PATIENCE_MS = 3_000; // for an answer, before the page says that it is out of date

export const LOSS = /gone|suspected|left|kill|outage|failed|starved|mismatch/; // kinds of events

export const pairKey = (a, b) => JSON.stringify(a < b ? [a, b] : [b, a]);
export const isAway = (node) => ![undefined, "alive", "suspect"].includes(node?.state);

// The rows of a table over time.
class History {
  #series = new Map();

  // Returns whether anything changed. With `whole`, rows that are not named have ended.
  update(t, rows, whole) {
    let changed = false;
    for (const key of new Set([...rows.keys(), ...(whole ? this.#series.keys() : [])])) {
      const series = this.#series.get(key) ?? { times: [-Infinity], rows: [undefined] };
      const text = JSON.stringify(rows.get(key));
      if (text === series.text) continue;
      series.text = text;
      series.times.push(t);
      series.rows.push(rows.get(key));
      if (series.times.length > PAST_MAX)
        for (const list of [series.times, series.rows]) list.shift();
      this.#series.set(key, series);
      changed = true;
    }
    return changed;
  }

  at(t) {
    const rows = [...this.#series].map(([key, { times, rows }]) => [key, rows[indexAt(times, t)]]);
    return new Map(rows.filter(([, row]) => row));
  }
}

export const mesh = {
  scene: null,
  heardAt: 0,
  trouble: "",
  nodes: new History(),
  links: new History(),
  changeTimes: [],
  topology: 0, // counts the changes that can change a route
  topologyTimes: [], // since when each of those states has held
  events: [],
  work: new Work(),
};

export const isLive = () => Boolean(mesh.scene.me);

// A daemon's past goes back beyond its start, to the jobs that it remembers.
export const firstInstant = () =>
  Math.min(mesh.scene.start_s, isLive() ? mesh.work.from : Infinity);

export function now() {
  const waited = isLive() && !mesh.trouble ? (performance.now() - mesh.heardAt) / 1000 : 0;
  return mesh.scene.now_s + waited * mesh.scene.speed;
}

let topologyText = "";

// A link comes up before its peer has introduced itself, so an event may arrive with only its id.
function nameEvents(nodes) {
  const keys = new Map(nodes.map((node) => [node.id, node.key]));
  for (const event of mesh.events)
    event.text = event.text.replace(/\w{46,}/g, (id) => keys.get(id) ?? id);
}

function absorb(scene) {
  if (mesh.scene && mesh.scene.start_s !== scene.start_s) return location.reload(); // a restart
  Object.assign(mesh, { scene, heardAt: performance.now(), trouble: "" });
  for (const { at_s, nodes, links } of scene.states) {
    const changed = [
      mesh.nodes.update(at_s, new Map(nodes.map((node) => [node.key, node])), isLive()),
      mesh.links.update(
        at_s,
        new Map(links.map((link) => [pairKey(link.a, link.b), link])),
        isLive(),
      ),
    ];
    if (changed.includes(true)) mesh.changeTimes.push(at_s);
  }
  const { nodes, links } = scene.states.at(-1);
  const unplanned = links
    .filter((link) => link.failed || link.standing)
    .map((link) => [link.a, link.b, link.failed, link.fault]);
  // The routes of a lattice do not depend on which of its nodes are known.
  const text = JSON.stringify([
    scene.is_lattice
      ? nodes.filter((node) => node.state).map((node) => node.key)
      : [scene.sky, nodes.map(isAway)],
    unplanned.sort(),
    nodes.filter((node) => node.drained).map((node) => node.key),
  ]);
  if (text !== topologyText) {
    const isHealthy = !nodes.some(isAway) && !links.some((link) => link.failed);
    const troubledAt = scene.events.findLast((event) => LOSS.test(event.kind))?.at_s;
    const isFirst = !mesh.topology++;
    mesh.topologyTimes.push(isFirst && isHealthy ? (troubledAt ?? -Infinity) : scene.now_s);
  }
  topologyText = text;
  mesh.changeTimes = mesh.changeTimes.slice(-PAST_MAX);
  mesh.events = [...mesh.events, ...scene.events].slice(isLive() ? -PAST_MAX : 0);
  nameEvents(nodes);
  mesh.work.add(scene.shards);
  mesh.work.setWaits(scene.waits, scene.now_s);
}

function reportSilence() {
  const { me, now_s } = mesh.scene;
  mesh.trouble = `${me} has not answered since ${clock(now_s)} UTC. It may be paused, restarting or overloaded. This page continues when it answers.`;
  changes.notify();
}

const stopped = ({ me }) =>
  `${me} has stopped, or has closed its dashboard. Start it with “meshd up” or “meshd local start ${me}”, then run “meshd dashboard” for a new address.`;

// Asks once, and a daemon again and again: the less often the more nodes it has, never unseen.
export async function follow() {
  const silence = mesh.scene && setTimeout(reportSilence, PATIENCE_MS);
  try {
    if (!mesh.scene || !document.hidden)
      absorb(await ask("/v1/scene", mesh.scene?.cursors ?? { events: 0, shards: 0 }));
  } catch (error) {
    if (!mesh.scene) throw error;
    mesh.trouble = error instanceof NoAnswer ? stopped(mesh.scene) : error.message;
  }
  clearTimeout(silence);
  changes.notify();
  const hurries = mesh.scene.has_more && !mesh.trouble && !document.hidden;
  if (isLive()) setTimeout(follow, hurries ? 0 : 1500 + 2 * mesh.scene.states[0].nodes.length);
}

const frames = new AnswerCache(12);
const NO_FRAME = { value: new Frame({}) };

// The frame of a lattice lists all contacts of one site only, which `site` names.
export function frameAt(t, site) {
  const at_s = frameStart(Math.max(firstInstant(), Math.min(t, mesh.scene.end_s - 0.001)));
  if (!mesh.scene.sky) return NO_FRAME;
  const query = mesh.scene.is_lattice && site ? { at_s, site } : { at_s };
  return frames.get(
    at_s,
    `${mesh.scene.sky} ${query.site}`,
    async () => new Frame(await ask("/v1/scene/frame", query)),
  );
}

const modelList = new AnswerCache(1);
export const models = () =>
  isLive() ? (modelList.get("", mesh.heardAt, () => ask("/v1/served")).value ?? []) : [];

const serviceList = new AnswerCache(1);
export const services = () =>
  isLive() ? (serviceList.get("", mesh.heardAt, () => ask("/v1/services")).value ?? []) : [];

const residentList = new AnswerCache(1);
export const residents = () =>
  isLive() ? (residentList.get("", mesh.heardAt, () => ask("/v1/residents")).value ?? []) : [];

const passLists = new AnswerCache(4);
export function passes(peer) {
  if (!mesh.scene.has_passes) return null;
  const query = peer ? { peer } : {};
  return passLists.get(query, mesh.heardAt, () => ask("/v1/passes", query)).value;
}

const jobList = new AnswerCache(1);
// A long list costs the daemon about 0.2 ms for each job, so it is kept for ten times as long.
const LONG_LIST_JOBS = 250;
const KEEP_MS_PER_JOB = 2;
let keptUntil = 0;
let listVersion = 0;
let listedAt = -Infinity;

// Whether the list of jobs was asked for after a time of `performance.now()`.
export const isListedSince = (at) => listedAt > at;

// The list follows every answer of the daemon, because a removal or a wait changes no shard.
export function jobs() {
  if (Date.now() >= keptUntil) listVersion = mesh.heardAt;
  const { value } = jobList.get("", listVersion, async () => {
    const askedAt = performance.now();
    const list = await ask("/v1/jobs");
    listedAt = askedAt;
    if (list.length > LONG_LIST_JOBS) keptUntil = Date.now() + KEEP_MS_PER_JOB * list.length;
    return list;
  });
  return value ?? [];
}
export const jobName = (id) => jobs().find((job) => job.job === id)?.name || id;
