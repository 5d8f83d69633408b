// What the user looks at: time, selection and camera. The address holds it, behind `#`.
import { changes, stored } from "./api.js";
import { iso } from "./format.js";
import { clamp } from "./maths.js";
import { firstInstant, isLive, mesh, now } from "./mesh.js";

const IDS_OF = { node: 1, pair: 2, job: 1, shard: 2, route: 2, region: 1 };
const owner = window.frameElement ? parent : window; // in a report, the report's address

export const view = {
  t: 0,
  live: false,
  playing: true,
  resumes: false, // a job has paused the live view, which goes on when that job is left
  rate: 1,
  axis: [0, 1],
  followed: 0, // the instant that the axis has last been moved for
  layout: "globe",
  kind: "", // of the selection
  ids: [],
  route: null, // stays lit while a node or a link is looked at
  camera: { lon: 0.3, lat: 0.4, zoom: 1, x: 0, y: 0 },
  facing: null, // names that the globe is to turn to
  tall: false,
  theme:
    stored("theme") ?? (matchMedia("(prefers-color-scheme: light)").matches ? "light" : "dark"),
};

let writing = 0;
const writeAddress = (how = "replaceState") =>
  owner.history[how](owner.history.state, "", address());

export function change(fields) {
  Object.assign(view, fields);
  clearTimeout(writing);
  writing = setTimeout(writeAddress, 200);
  changes.notify();
}

// Each new selection gets an entry in the browser's history.
export function select(kind = "", ids = [], turns = true) {
  const isOnGlobe = ["node", "pair", "route"].includes(kind);
  const isNew = String([kind, ids]) !== String([view.kind, view.ids]);
  const isSameJob = ["job", "shard"].includes(kind) && ids[0] === view.ids[0];
  if (isNew) writeAddress();
  if (view.resumes && !isSameJob) goLive();
  change({
    kind,
    ids,
    route: kind === "route" ? ids : kind ? view.route : null,
    facing: turns && isOnGlobe ? ids : null,
  });
  if (isNew) writeAddress("pushState");
}

// Fills the axis with the period of the selected job, and pauses in its middle.
export function showPeriod(from, to) {
  const resumes = view.live || view.resumes;
  const margin = (to - from) / 20 + 0.02;
  mesh.work.from = Math.min(mesh.work.from, from);
  goTo((from + to) / 2);
  change({ axis: [from - margin, to + margin], followed: view.t, resumes });
}

export const lastInstant = () => Math.max(now(), mesh.scene.end_s - 0.001);
export const goTo = (t) =>
  change({ t: clamp(t, firstInstant(), lastInstant()), live: false, playing: false });
export const goLive = () =>
  isLive() &&
  change({ live: true, playing: true, resumes: false, rate: 1, t: now(), axis: wholeAxis(now()) });
export const setLayout = (layout) => change({ layout: mesh.scene.has_orbits ? layout : "graph" });

// The seconds that the live axis shows before the cursor, and in all. A lattice's routes change often.
const liveAxis = ({ sky, is_lattice }) =>
  is_lattice ? [120, 300] : sky ? [300, 1500] : [120, 150];

export function play(rate = view.rate) {
  const t = view.t >= lastInstant() && !isLive() ? mesh.scene.start_s : view.t;
  change({ t, rate, playing: true, live: view.live && rate === 1 });
}

export const togglePlay = () => (view.playing ? goTo(view.t) : play());

export function toggleTheme() {
  change({ theme: view.theme === "dark" ? "light" : "dark" });
  stored("theme", view.theme);
}

export function wholeAxis(t = view.t) {
  const { start_s, end_s } = mesh.scene;
  if (!isLive()) return [start_s, Math.max(end_s, start_s + 1)];
  const [before, length] = liveAxis(mesh.scene);
  const from = Math.max(t < start_s ? firstInstant() : start_s, t - before);
  return [from, from + length];
}

export function zoomAxis(factor, around = view.t) {
  const length = view.axis[1] - view.axis[0];
  const by = clamp(length * factor, 0.02, 30 * 86400) / length;
  change({ axis: view.axis.map((edge) => around + (edge - around) * by) });
}

export function advance(seconds) {
  if (!view.playing) return;
  view.t = view.live ? now() : Math.min(lastInstant(), view.t + seconds * view.rate);
  if (view.live || view.t < lastInstant() - 0.001) return;
  if (isLive() && !mesh.scene.sky) goLive();
  else view.playing = false;
}

// The axis turns a page when the cursor has moved off it.
export function keepOnAxis() {
  const [from, to] = view.axis;
  if (view.t === view.followed) return;
  view.followed = view.t;
  if (view.t < from || view.t > to)
    view.axis = [view.t - (to - from) / 2, view.t + (to - from) / 2];
}

export function address() {
  const hash = new URLSearchParams({ view: view.layout });
  if (!view.live) hash.set("t", iso(view.t));
  if (!view.live) hash.set("axis", view.axis.map((edge) => +(edge - view.t).toFixed(3)).join("_"));
  for (const id of view.ids) hash.append(view.kind, id);
  for (const end of view.kind === "route" ? [] : (view.route ?? [])) hash.append("route", end);
  hash.set(
    "camera",
    Object.values(view.camera)
      .map((value) => +value.toFixed(3))
      .join("_"),
  );
  return `${owner.location.href.split("#")[0]}#${String(hash).replaceAll("%3A", ":")}`;
}

export function readAddress() {
  const hash = new URLSearchParams(owner.location.hash.slice(1));
  if (hash.has("token")) return location.reload();
  const numbers = (key) =>
    (hash.get(key) ?? "")
      .split("_")
      .map(parseFloat)
      .filter((value) => Math.abs(value) < 1e8);
  const { start_s, has_orbits, routes } = mesh.scene;
  const t = Date.parse(hash.get("t")) / 1000;
  const has = (each) => hash.getAll(each).length === IDS_OF[each];
  const kind = Object.keys(IDS_OF).find(has);
  view.live = isLive() && !t;
  view.resumes = isLive() && !view.live && ["job", "shard"].includes(kind);
  view.rate = view.live ? 1 : view.rate;
  view.playing = view.live || (!t && owner === window);
  view.t = clamp(t || (isLive() ? now() : start_s), firstInstant(), lastInstant());
  const [before, after] = numbers("axis");
  view.axis = after - before > 0.01 ? [view.t + before, view.t + after] : wholeAxis();
  view.layout = has_orbits && hash.get("view") !== "graph" ? "globe" : "graph";
  Object.assign(view, {
    kind: kind ?? "",
    ids: hash.getAll(kind),
    route: has("route") ? hash.getAll("route") : null,
  });
  if (!kind && !hash.has("view") && has_orbits && routes.length)
    Object.assign(view, { kind: "route", ids: routes[0], route: routes[0] });
  const [lon, lat, zoom, x, y] = numbers("camera");
  if (y !== undefined) view.camera = { lon, lat, zoom: clamp(zoom, 0.5, 12), x, y };
  view.facing = y === undefined ? view.ids : null;
  changes.notify();
}

owner.addEventListener("hashchange", ({ newURL }) => {
  // A delayed write of the view may have replaced the new address before this event arrived.
  owner.history.replaceState(owner.history.state, "", newURL);
  return mesh.scene ? readAddress() : location.reload();
});
