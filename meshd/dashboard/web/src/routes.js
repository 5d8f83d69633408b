// The route of a pair over time: predicted five minutes at a time, and measured.
import { act, AnswerCache, ask, changes, session } from "./api.js";
import { FRAME_S, frameStart } from "./frame.js";
import { indexAt } from "./maths.js";
import { firstInstant, isLive, mesh, now, pairKey } from "./mesh.js";

const PLAN_PIECES_AROUND = 48; // four hours, which is the usual length of a contact plan
const PIECES_AROUND = 8; // of a lattice, whose pieces are costly, or of standing links
const WAIT_MIN_S = 0.5; // a shorter time between two departures is that of light
const PING_EVERY_MS = 5_000;
const PINGS_MAX = 2_000;

const pieces = new AnswerCache(200);
const reasons = new AnswerCache(20);
const pings = new Map();
let pingAt = 0;

// An answer holds only since the last change of the nodes and links that it has taken into account.
// What was drawn of the time before that stays, and the rest of it is not known.
// A piece of a lattice takes dozens of searches, so the path at the cursor is asked for first.
// A route over standing links follows their measured delays, so it is renewed with each scene.
function piece([a, b], at_s, cursor) {
  const isStanding = pieces.peek([a, b, at_s])?.basis === "standing";
  const isPast = at_s + FRAME_S < now();
  const latest = isPast ? indexAt(mesh.topologyTimes, at_s + FRAME_S) : mesh.topology - 1;
  const version = isStanding && !isPast ? mesh.heardAt : latest;
  return pieces.get([a, b, at_s], version, async (old, show) => {
    const [askedAt, changes] = [now(), [...mesh.topologyTimes]];
    if (!old && cursor >= changes.at(-1) && isLive() && mesh.scene.is_lattice)
      show(await ask("/v1/scene/route", { at_s: cursor - 0.001, a, b, brief: true }));
    const fresh = await ask("/v1/scene/route", { at_s, a, b });
    if (!isLive()) return fresh;
    const oldUntil = old ? (changes[old.topology] ?? askedAt) : -Infinity;
    const since = Math.max(oldUntil, holdsSince(fresh.basis, changes.at(-1)));
    const spans = [
      ...within(old?.spans ?? [], -Infinity, fresh.basis === "plan" ? -Infinity : oldUntil),
      ...within(fresh.spans, fresh.basis === "plan" ? -Infinity : since, Infinity),
    ];
    return { ...fresh, spans, topology: changes.length };
  });
}

// Nothing tells how standing links were before the page was opened.
const holdsSince = (basis, changedAt) =>
  basis === "standing" ? Math.max(changedAt, mesh.changeTimes[0]) : changedAt;

const within = (spans, from, to) =>
  spans
    .filter((span) => span.begin_s < to && span.finish_s > from)
    .map((span) => clipped(span, from, to));

// The nodes that a packet passes, whether or not it has to wait.
export const pathOf = (span) => span?.waiting?.path ?? span?.path ?? [];

// The stays of a packet that is sent at t, each with its node, its position on the path and its times.
export function waitsOf(span, t) {
  const { path = [], departs_s = [] } = span?.waiting ?? {};
  return departs_s
    .map((to, k) => ({ node: path[k], k, from: Math.max(t, departs_s[k - 1] ?? t), to }))
    .filter(({ from, to }) => to - from >= WAIT_MIN_S);
}

const wayOf = (span) => `${pathOf(span)} ${Math.round(span?.waiting?.arrives_s)}`;

export const rttAt = (span, t) =>
  span.rtt_ms +
  ((span.rtt_end_ms - span.rtt_ms) * (t - span.begin_s)) / (span.finish_s - span.begin_s);

function clipped(span, from, to) {
  const [begin_s, finish_s] = [Math.max(from, span.begin_s), Math.min(to, span.finish_s)];
  return {
    ...span,
    begin_s,
    finish_s,
    rtt_ms: rttAt(span, begin_s),
    rtt_end_ms: rttAt(span, finish_s),
  };
}

// What is known of a route at t and, nearest first, on the axis around it and up to its next change.
export function routeOf(ends, t, [from, to]) {
  const { end_s } = mesh.scene;
  const last = Math.max(end_s, now()) - 0.001;
  const here = frameStart(Math.min(t, last));
  const { value, error } = piece(ends, here, Math.min(t, last));
  const known = value ? [value] : [];
  const begun = value?.spans.findLast((each) => each.begin_s <= t);
  const isPast = isLive() && t < now() - 1; // a brief answer stands in for the present
  const span = isPast && t > begun?.finish_s && value.topology ? undefined : begun;
  const isSteady = (part) =>
    part?.spans.every((each) => each.begin_s <= t || wayOf(each) === wayOf(span));
  const reach = ["lattice", "standing"].includes(value?.basis) ? PIECES_AROUND : PLAN_PIECES_AROUND;
  let seeksChange = value?.basis !== "standing" && isSteady(value);
  for (let k = 1; value && k <= reach; k++) {
    const [ahead, behind] = [here + k * FRAME_S, here - k * FRAME_S];
    if (ahead <= last && (seeksChange || ahead <= Math.max(to, t + FRAME_S))) {
      known.push(piece(ends, ahead).value);
      seeksChange &&= isSteady(known.at(-1));
    }
    if (behind + FRAME_S > Math.max(from, firstInstant())) known.push(piece(ends, behind).value);
  }
  const spans = known.flatMap((each) => each?.spans ?? []).sort((x, y) => x.begin_s - y.begin_s);
  const pinged = pings.get(pairKey(...ends));
  const measured =
    pinged?.rows ?? known.flatMap((each) => each?.measured ?? []).sort((x, y) => x[0] - y[0]);
  return {
    ends,
    error,
    spans,
    span,
    measured,
    steadyUntil: seeksChange ? Math.min(end_s, here + reach * FRAME_S) : null,
    basis: value?.basis,
    isUnknown: Boolean(value) && !span && isPast,
    note: pinged?.note,
    changes: spans.filter((each, k) => k && wayOf(each) !== wayOf(spans[k - 1])),
    latest: measured.findLast(([at]) => at <= t && at > t - 30),
  };
}

// Asked at `t`, and again when `version` changes.
export const reasonsOf = ([a, b], t, version) =>
  reasons.get([a, b], `${version} ${mesh.topology}`, () =>
    ask("/v1/scene/pair", { at_s: t, a, b }),
  );

// A daemon measures round trips from itself alone.
export async function measure(ends, nodes) {
  const other = nodes.get(ends.find((end) => end !== mesh.scene.me));
  if (!session.mayAct || !ends.includes(mesh.scene.me) || !other || performance.now() < pingAt)
    return;
  pingAt = Infinity;
  const known = pings.get(pairKey(...ends)) ?? { rows: [] };
  pings.set(pairKey(...ends), known);
  try {
    const {
      note,
      pings: [ping],
    } = await act("/v1/ping", { node: other.id });
    known.note = ping.message ?? note;
    if (ping.measured_rtt_ms !== null)
      known.rows = [...known.rows, [now(), ping.measured_rtt_ms, true]].slice(-PINGS_MAX);
  } catch (error) {
    known.note = error.message;
  }
  pingAt = performance.now() + PING_EVERY_MS;
  changes.notify();
}
