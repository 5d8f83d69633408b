// Where nodes are on the screen. `at(node)` is [x, y, isSeen]; `leg(a, b)` the lines of a link.
import { forceLink, forceManyBody, forceSimulation, forceX, forceY } from "d3-force";
import { FRAME_S } from "../frame.js";
import { mix, SPIN_RAD_S, TAU, wrap } from "../maths.js";
import { basis } from "./earth.js";

// Nodes without a place stand in a row along the top.
const inRow = (k, count, width) => [(width * (k + 0.2)) / Math.max(count, 5), 20, true];

export function globeLayout({ frame, placeless }, t, camera, width, height) {
  const m = basis(camera);
  const radius = (Math.min(width, height) * 0.485 * camera.zoom) / frame.reach;
  const sites = frame.names.length;
  const project = ([a, b, c]) => {
    const [x, y] = [m[0] * a + m[1] * b, m[3] * a + m[4] * b + m[5] * c];
    return [
      width / 2 + radius * x,
      height / 2 - radius * y,
      m[6] * a + m[7] * b + m[8] * c > 0 || x * x + y * y > 1.001,
    ];
  };
  const at = (i) =>
    i < sites ? project(frame.position(i, t)) : inRow(i - sites, placeless.size, width);
  const leg = (a, b, isSeen = true) => {
    const ends = [at(a), at(b)];
    if (ends[0][2] === ends[1][2] || Math.max(a, b) >= sites)
      return (ends[0][2] && ends[1][2]) === isSeen ? [ends] : [];
    const points = Array.from({ length: 25 }, (_, k) =>
      project(mix(frame.position(a, t), frame.position(b, t), k / 24)),
    ).filter((point) => point[2] === isSeen);
    return points.length ? [[points[0], points.at(-1)]] : [];
  };
  return { at, leg, project, m, radius };
}

// Inclination, node and argument of latitude of a site at a knot, in radians.
function anglesOf(knot, site) {
  const [x, y, z, , u, v, w] = knot.subarray(8 * site);
  const [vx, vy] = [u - SPIN_RAD_S * FRAME_S * y, v + SPIN_RAD_S * FRAME_S * x];
  const normal = [y * w - z * vy, z * vx - x * w, x * vy - y * vx];
  const tilt = Math.acos(normal[2] / Math.hypot(...normal));
  const node = tilt < 0.01 ? 0 : Math.atan2(normal[0], -normal[1]);
  const [along, across] = [
    x * Math.cos(node) + y * Math.sin(node),
    y * Math.cos(node) - x * Math.sin(node),
  ];
  return { tilt, node, latitude: Math.atan2(across * Math.cos(tilt) + z * Math.sin(tilt), along) };
}

// A band for each inclination; in it each satellite's column, from 0 to 1.
function unroll(frame) {
  const orbits = Array.from({ length: frame.satellites }, (_, site) => {
    const orbit = anglesOf(frame.a, site);
    const onward = wrap(anglesOf(frame.b, site).latitude - orbit.latitude + 1, TAU) - 1;
    return { ...orbit, site, onward };
  });
  const bands = [];
  for (const orbit of orbits.filter((each) => each.tilt >= 0).sort((a, b) => a.tilt - b.tilt))
    if (orbit.tilt - bands.at(-1)?.at(-1).tilt < 0.02) bands.at(-1).push(orbit);
    else bands.push([orbit]);
  const total = bands.reduce((sum, band) => sum + Math.sqrt(band.length), 0);
  let left = 0;
  const titles = bands.map((band) => {
    const share = Math.sqrt(band.length) / total;
    const first = band.reduce((a, b) => (a.site < b.site ? a : b));
    const turn = (orbit) => wrap(orbit.node - first.node + 0.02, TAU);
    const most = band.reduce((sum, orbit) => Math.max(sum, turn(orbit)), 0) + 0.02;
    for (const orbit of band)
      Object.assign(orbit, { share, x: left + share * (0.04 + (0.92 * turn(orbit)) / most) });
    left += share;
    return [
      left - share / 2,
      `Orbits at ${((first.tilt * 180) / Math.PI).toFixed(0)}°, a column each`,
    ];
  });
  return { orbits, titles };
}

function onScreen(camera, width, height, margin) {
  const [w, h] = [(width - 2 * margin) * camera.zoom, (height - 88) * camera.zoom];
  return (x, y) => [
    width / 2 + (x - 0.5 + camera.x) * w,
    height / 2 + (y - 0.5 + camera.y) * h,
    x + y > -Infinity,
  ];
}

// The mesh unrolled. Satellites that are near on the globe but fly opposite ways lie far apart.
export function planesLayout(snapshot, t, camera, width, height, path) {
  const { frame, ends, names } = snapshot;
  const { orbits, titles } = (frame.unrolled ??= unroll(frame));
  const project = onScreen(camera, width, height, width > 600 ? 90 : 10);
  const s = (t - frame.begin) / FRAME_S;
  const places = orbits.map((orbit) => [
    orbit.x,
    wrap(0.25 - (orbit.latitude + s * orbit.onward) / TAU, 1),
  ]);
  const beside = new Map(); // a station stands by a satellite that it is linked with
  for (let k = 0; k < ends.length; k += 2)
    if (ends[k + 1] >= orbits.length) beside.set(ends[k + 1], ends[k]);
  beside.set(path[0], path[1]).set(path.at(-1), path.at(-2));
  const gap = 0.3 / Math.sqrt(orbits.length + 20);
  for (let i = orbits.length; i < names.length; i++)
    places[i] =
      beside.get(i) < orbits.length
        ? places[beside.get(i)].map((value, axis) => value + gap * Math.sin(i * 2.4 + axis * 1.57))
        : [(i - orbits.length) / (names.length - orbits.length), -0.05];
  const points = places.map((place) => project(...place));
  const leg = (a, b, isSeen = true) => {
    if (!isSeen) return [];
    const [p, q] = [places[a], places[b]];
    const shift = [orbits[a]?.share, 1].map((period, axis) =>
      orbits[a] && orbits[b] && Math.abs(q[axis] - p[axis]) > 0.75 * period
        ? Math.sign(q[axis] - p[axis]) * period
        : 0,
    );
    if (!shift[0] && !shift[1]) return [[points[a], points[b]]];
    const half = p.map((value, axis) => (q[axis] - shift[axis] - value) / 2); // over an edge: two stubs
    return [
      [points[a], project(p[0] + half[0], p[1] + half[1])],
      [project(q[0] - half[0], q[1] - half[1]), points[b]],
    ];
  };
  const captions = [
    ...titles.map(([x, text]) => [project(x, 1.06), text]),
    [project(-0.04, 0.25), "northward"],
    [project(-0.04, 0.75), "southward"],
  ];
  return { at: (i) => points[i], leg, captions };
}

let settled = { links: new Set(), places: new Map() };

// Without orbits: links are springs. Nodes stay where they are unless a new one or a new link comes.
function settle({ names, frame, known }, path) {
  const pairs = [...known.values()].filter((link) => link.standing).map((link) => [link.a, link.b]);
  frame.eachContact((a, b) => pairs.push([names[a], names[b]]));
  if (frame.shells) pairs.push(...path.slice(1).map((i, k) => [names[path[k]], names[i]]));
  if (
    names.every((name) => settled.places.has(name)) &&
    pairs.every((pair) => settled.links.has(String(pair)))
  )
    return settled.places;
  const nodes = new Map(names.map((name) => [name, {}]));
  const links = pairs
    .map(([a, b]) => ({ source: nodes.get(a), target: nodes.get(b) }))
    .filter((link) => link.source && link.target);
  const all = [...nodes.values()];
  forceSimulation(all)
    .force("links", forceLink(links).distance(40))
    .force("apart", forceManyBody().strength(-300))
    .force("x", forceX().strength(0.02))
    .force("y", forceY().strength(0.08))
    .stop()
    .tick(Math.min(300, 100_000 / all.length));
  const [x, y] = ["x", "y"].map((axis) => {
    const [low, high] = [Math.min, Math.max].map((most) => most(...all.map((node) => node[axis])));
    return (node) => 0.5 + (node[axis] - (low + high) / 2) / (high - low + 60);
  });
  settled = {
    links: new Set(pairs.map(String)),
    places: new Map([...nodes].map(([name, node]) => [name, [x(node), y(node)]])),
  };
  return settled.places;
}

export function springLayout(snapshot, t, camera, width, height, path) {
  const [places, project] = [settle(snapshot, path), onScreen(camera, width, height, width / 12)];
  const at = (i) => project(...places.get(snapshot.names[i]));
  return { at, leg: (a, b, isSeen = true) => (isSeen ? [[at(a), at(b)]] : []), captions: [] };
}
