// The selected region on the globe: its outline, the hatched area that counts, and its satellites.
import { EARTH_KM, mix, TAU, unit } from "../maths.js";
import { CATALOG, regionOf, satellitesOver } from "../regions.js";
import { addressOf, positionAt } from "../shells.js";
import { view } from "../view.js";
import * as marks from "./marks.js";

const STEP_DEG = 2;
const CIRCLE_POINTS = 90;

// Returns the unit vectors along a line of [longitude, latitude] points.
const along = (points) =>
  points
    .slice(1)
    .flatMap((to, k) => {
      const from = points[k];
      const steps = Math.ceil(Math.hypot(to[0] - from[0], to[1] - from[1]) / STEP_DEG);
      return Array.from({ length: steps }, (_, step) => mix(from, to, step / steps));
    })
    .concat([points.at(-1)])
    .map(([longitude, latitude]) => unit(latitude, longitude));

function circleOf({ centre: [longitude, latitude], radius_km }) {
  const axes = [unit(latitude, longitude), unit(latitude + 90, longitude), unit(0, longitude + 90)];
  const angle = radius_km / EARTH_KM;
  return Array.from({ length: CIRCLE_POINTS + 1 }, (_, k) => {
    const turn = (k * TAU) / CIRCLE_POINTS;
    return axes[0].map(
      (up, axis) =>
        up * Math.cos(angle) +
        Math.sin(angle) * (axes[1][axis] * Math.cos(turn) + axes[2][axis] * Math.sin(turn)),
    );
  });
}

function shapeOf(region) {
  const isCircle = ["city", "point"].includes(region.capacity.kind);
  return {
    border: isCircle ? [circleOf(region)] : region.rings.map((ring) => along([...ring, ring[0]])),
    hatching: region.bands.map(([latitude, west, east]) =>
      along([
        [west, latitude],
        [east, latitude],
      ]),
    ),
  };
}

// Projects lines, and cuts out what lies behind the Earth.
function visibleParts(lines, project) {
  const parts = [];
  for (const line of lines) {
    parts.push([]);
    for (const point of line.map(project))
      if (point[2]) parts.at(-1).push(point);
      else if (parts.at(-1).length) parts.push([]);
  }
  return parts;
}

export function drawRegion({ g, look, layout, snapshot }) {
  const region = view.kind === "region" && view.ids[0] !== CATALOG && regionOf(view.ids[0]).value;
  if (!region) return;
  const { frame } = snapshot;
  const colour = look.zone[0];
  if (layout.project) {
    const { border, hatching } = (region.shape ??= shapeOf(region));
    marks.line(g, visibleParts(hatching, layout.project), `${colour}66`, 1.2);
    marks.line(g, visibleParts(border, layout.project), colour, 1.6);
  }
  for (const name of satellitesOver(region)) {
    const address = frame.shells && layout.project && addressOf(frame.shells, name);
    const site = snapshot.indexOf(name);
    const [x, y, isSeen] = address
      ? layout.project(positionAt(address, view.t - frame.begin))
      : site === undefined
        ? []
        : layout.at(site);
    if (isSeen)
      marks.spot(g, x, y, frame.satellites > 500 || address ? 2.5 : 4, colour, look.casing);
  }
}
