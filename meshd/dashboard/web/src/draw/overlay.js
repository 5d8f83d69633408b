// The flat graph, and what lies over either picture: route, failures, selection and names.
import { clockOn, duration, ms } from "../format.js";
import { isEclipsed, mix } from "../maths.js";
import { isAway, mesh } from "../mesh.js";
import { rttAt, waitsOf } from "../routes.js";
import { addressOf, positionAt } from "../shells.js";
import { view } from "../view.js";
import * as marks from "./marks.js";
import { drawRegion } from "./region.js";

const NAMED_MAX = 150;
const SOON_MAX = 60; // more would hide the mesh: then those of the selection alone
const LEVELS = 6;
const ZONE_POINTS = 12;

export function drawGraph({ g, look, layout, snapshot }) {
  const { ends, loads, frame, names } = snapshot;
  const levels = Array.from({ length: LEVELS }, () => []);
  const isFar = (k) =>
    frame.hasOrbits && frame.satellites > NAMED_MAX && ends[2 * k + 1] >= frame.satellites;
  loads.forEach(
    (load, k) =>
      isFar(k) ||
      levels[Math.round(load * (LEVELS - 1))].push(...layout.leg(ends[2 * k], ends[2 * k + 1])),
  );
  const faint = look.faint * 1.3;
  levels.forEach((lines, level) =>
    marks.line(
      g,
      lines,
      `rgba(${look.laser},${faint + ((1 - faint) * level) / (LEVELS - 1)})`,
      1 + level * 0.6,
    ),
  );
  const sun = frame.hasOrbits && frame.sunAt(view.t);
  const radius = sun || names.length > NAMED_MAX ? look.dot / 2 : 7;
  g.fillStyle = `rgb(${look.sat})`;
  for (let i = 0; i < (sun ? frame.satellites : names.length); i++) {
    const [x, y] = layout.at(i);
    g.globalAlpha = sun && isEclipsed(...frame.position(i, view.t), sun) ? 0.4 : 1;
    if (radius < 1.5) g.fillRect(x - radius, y - radius, 2 * radius, 2 * radius);
    else marks.spot(g, x, y, radius, g.fillStyle);
  }
  g.globalAlpha = 1;
}

export function drawOverlay(picture) {
  const { g, look, snapshot, width, height, covered } = picture;
  const names = new marks.Names(g, look, width, height);
  for (const box of covered) names.block(...box);
  const keys = ["node", "pair"].includes(view.kind) ? view.ids : [];
  const chosen = keys.map((key) => snapshot.indexOf(key)).filter((i) => i !== undefined);
  drawRegion(picture);
  drawZones(picture);
  drawLinks(picture, chosen);
  drawReplacedRoute(picture);
  const lit = drawRoute(picture, names);
  drawOccupied(picture);
  drawStates(picture, names);
  drawNames(picture, names, chosen, lit);
}

// A zone is an arc of a ring. It is drawn only if some of its satellites have reported their load,
// and dotted unless all have. Loads are known only for the present.
function drawZones({ g, look, layout, snapshot: { frame } }) {
  if (!frame.shells || !layout.project || !view.live) return;
  for (const zone of mesh.scene.zones) {
    const [shell, plane, first] = addressOf(frame.shells, zone.first);
    const points = Array.from({ length: ZONE_POINTS + 1 }, (_, k) => {
      const slot = first + ((zone.satellites - 1) * k) / ZONE_POINTS;
      return layout.project(positionAt([shell, plane, slot], view.t - frame.begin));
    });
    const arcs = [[]];
    for (const point of points)
      if (point[2]) arcs.at(-1).push(point);
      else arcs.push([]);
    const colour = `color-mix(in oklch, ${look.zone[1]} ${(100 * zone.used) / zone.slots}%, ${look.zone[0]})`;
    marks.line(g, arcs, look.casing, 6);
    marks.line(g, arcs, colour, 2.8, zone.reported < zone.satellites ? [0, 5.5] : []);
  }
}

// The path that a lattice's route would take if nothing had failed.
function drawReplacedRoute({ g, look, layout, snapshot, route }) {
  const path = (route?.span?.instead_of ?? []).map((key) => snapshot.indexOf(key));
  const legs = path.slice(1).flatMap((i, k) => layout.leg(path[k], i));
  marks.line(g, legs, look.casing, 4.5);
  marks.line(g, legs, look.fail, 1.6, [3, 5]);
}

function drawLinks({ g, look, layout, snapshot }, chosen) {
  const legs = (pairs) => pairs.flatMap(([a, b]) => layout.leg(a, b));
  const soon =
    snapshot.soon.length > SOON_MAX
      ? snapshot.soon.filter(([a, b]) => a === chosen[0] || b === chosen[0])
      : snapshot.soon;
  marks.line(g, legs(soon), `rgba(${look.laser},.6)`, 1.2, [1, 5]);
  if (view.layout === "globe") marks.line(g, legs(snapshot.standing), `rgba(${look.laser},.6)`, 1);
  const full = snapshot.full.map(([a, b]) => [snapshot.indexOf(a), snapshot.indexOf(b)]);
  marks.line(g, legs(full.filter((pair) => !pair.includes(undefined))), look.fail, 7);
  marks.line(g, legs(snapshot.slowed), look.slow, 6, [0, 12]);
  const own = chosen.length === 2 ? [chosen] : [];
  for (let k = 0; chosen.length === 1 && k < snapshot.ends.length; k++)
    if (snapshot.ends[k] === chosen[0]) own.push([chosen[0], snapshot.ends[k ^ 1]]);
  marks.line(g, legs(own), look.pick, 1.6, chosen.length === 2 ? [7, 5] : []);
  for (const pair of snapshot.failed) {
    const isOfNode = pair.some((i) => isAway(snapshot.nodes.get(snapshot.names[i])));
    for (const [p, q] of layout.leg(...pair)) marks.broken(g, p, q, look, !isOfNode);
  }
}

// The hops after a wait are dashed. They join the nodes where those are now.
function drawRoute({ g, look, layout, snapshot, path, route }, names) {
  const legs = (part, isSeen) => part.slice(1).flatMap((i, k) => layout.leg(part[k], i, isSeen));
  const waitsAt = waitsOf(route?.span, view.t)[0]?.k ?? path.length;
  const [lit, later] = [path.slice(0, waitsAt + 1), path.slice(waitsAt)].map((part) =>
    legs(part, true),
  );
  marks.line(g, legs(path, false), `${look.route}66`, 1.4, [2, 5]);
  marks.line(g, later, look.route, 1.8, [7, 6]);
  if (snapshot.frame.shells) marks.line(g, lit, look.casing, 8);
  marks.route(g, lit, look);
  for (const [x, y, isSeen] of path.map(layout.at))
    if (isSeen) marks.spot(g, x, y, 3, look.back, look.route, 1.8);
  for (const [p, q] of [...lit, ...later])
    for (let k = 0; k <= 8; k++) {
      const [x, y] = mix(p, q, k / 8);
      names.block(x - 5, y - 5, 10, 10);
    }
  return [...lit, ...later];
}

// A frame of corners marks each site that has a node. Every other site is only predicted.
function drawOccupied({ g, look, layout, snapshot }) {
  const r = 8;
  const corners = snapshot.occupied
    .map((i) => layout.at(i))
    .filter(([, , isSeen]) => isSeen)
    .flatMap(([x, y]) =>
      [-r, r].flatMap((dx) =>
        [-r, r].map((dy) => [
          [x + dx / 2, y + dy],
          [x + dx, y + dy],
          [x + dx, y + dy / 2],
        ]),
      ),
    );
  marks.line(g, corners, look.casing, 4);
  marks.line(g, corners, look.node, 1.6);
}

// Shapes say what colours say: a square is away, an empty square suspect, a ring at work.
function drawStates({ g, look, layout, snapshot }, names) {
  const r = snapshot.frame.hasOrbits ? 4.5 : 9;
  for (const node of snapshot.nodes.values()) {
    if (!node.state && (!node.allocated || snapshot.isAhead)) continue;
    const [x, y, isSeen] = layout.at(snapshot.indexOf(node.key));
    if (!isSeen) continue;
    g.fillStyle = g.strokeStyle = look.fail;
    g.lineWidth = 1.6;
    if (node.state) g[isAway(node) ? "fillRect" : "strokeRect"](x - r, y - r, 2 * r, 2 * r);
    else marks.spot(g, x, y, r + 2, null, look.jobs[0], 2.2);
    names.block(x - r, y - r, 2 * r, 2 * r);
  }
}

// The important come first, the rest give way.
function drawNames({ g, look, layout, snapshot, route, hover }, names, chosen, lit) {
  const { frame } = snapshot;
  const seen = (list) =>
    list
      .filter((i) => i !== undefined)
      .map((i) => [i, ...layout.at(i)])
      .filter((each) => each[3]);
  const ends = (route?.ends ?? []).map((key) => snapshot.indexOf(key));
  const first = frame.hasOrbits ? frame.satellites : 0;
  const places = seen(Array.from({ length: snapshot.names.length - first }, (_, k) => first + k));
  for (const [i, x, y] of places) {
    if (frame.hasOrbits) marks.station(g, x, y, look, ends.includes(i));
    names.block(x - 5, y - 5, 10, 10);
  }
  for (const [, x, y] of seen([...chosen, hover])) marks.spot(g, x, y, 11, null, look.pick, 1.6);
  const strong = new Set([...chosen, ...ends, hover]);
  const label = (i) =>
    snapshot.names[i] + (!frame.hasOrbits && snapshot.names[i] === mesh.scene.me ? " (this)" : "");
  for (const [i, x, y] of seen([...strong]))
    names.put(label(i), x, y, { size: 15, weight: 600, away: 15 });
  const replaced = (route?.span?.instead_of ?? []).map((key) => snapshot.indexOf(key));
  for (const [i, x, y] of seen(replaced)) {
    const node = snapshot.nodes.get(label(i));
    const text = `${label(i)} ${isAway(node) ? "has failed" : "is silent"}`;
    if (node?.state && !strong.has(i))
      names.put(text, x, y, { colour: look.fail, size: 13.5, weight: 600, away: 16 });
  }
  for (const { node, from, to } of waitsOf(route?.span, view.t))
    for (const [i, x, y] of seen([snapshot.indexOf(node)])) {
      marks.spot(g, x, y, 9, null, look.route, 2);
      const text = `waits ${duration(to - from)}${strong.has(i) ? "" : ` on ${node}`}`;
      names.put(text, x, y, { colour: look.route, size: 13.5, weight: 600, away: 16 });
    }
  if (lit.length && route.span.waiting) {
    const { arrives_s } = route.span.waiting;
    const [x, y] = mix(...lit[lit.length >> 1], 0.5);
    const arrival = `predicted; arrives at ${clockOn(arrives_s, view.t)}`;
    marks.tag(names, x, y, duration(arrives_s - view.t), arrival, look);
  } else if (lit.length) {
    const [x, y] = mix(...lit[lit.length >> 1], 0.5);
    const measured = route.latest
      ? route.latest[2]
        ? `; ${ms(route.latest[1])} measured`
        : ` round trip; ${ms(route.latest[1])} measured one way`
      : " round trip";
    marks.tag(names, x, y, ms(rttAt(route.span, view.t)), `predicted${measured}`, look);
  }
  const style = frame.hasOrbits ? { colour: look.dim } : { size: 14, weight: 600, away: 15 };
  for (const [i, x, y] of places.slice(0, NAMED_MAX))
    if (!strong.has(i)) names.put(label(i), x, y, style);
  for (const [a, b, fault] of snapshot.faulty.slice(0, NAMED_MAX)) {
    const colour = fault === "cut" ? look.fail : look.slow;
    for (const [p, q] of layout.leg(a, b))
      names.put(fault, ...mix(p, q, 0.5).slice(0, 2), { colour, weight: 600, away: 14 });
  }
  for (const [a, b, link] of snapshot.standing.slice(0, NAMED_MAX))
    for (const [p, q] of layout.leg(a, b))
      names.put(ms(link.rtt_ms ?? 0), ...mix(p, q, 0.5).slice(0, 2), { colour: look.dim });
  for (const [[x, y], text] of layout.captions ?? [])
    names.put(text, x - 3.2 * text.length, y, { colour: look.dim, away: 0, beside: true });
}
