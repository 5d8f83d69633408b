// Starts the page, takes the keyboard, and draws when something has changed or moved: else it rests.
import { render } from "preact";
import { changes, openSession } from "./api.js";
import { Axis } from "./draw/axis.js";
import { Stage, zoom } from "./draw/stage.js";
import { FRAME_S } from "./frame.js";
import { follow, frameAt, mesh } from "./mesh.js";
import { Page } from "./page.jsx";
import { measure, pathOf, routeOf } from "./routes.js";
import { snapshotAt } from "./snapshot.js";
import {
  advance,
  change,
  goLive,
  goTo,
  keepOnAxis,
  play,
  readAddress,
  select,
  setLayout,
  togglePlay,
  toggleTheme,
  view,
  zoomAxis,
} from "./view.js";

const TEXT_EVERY_MS = 250;

const shown = { view, mesh, snapshot: null, route: null, stage: null, axis: null };
window.meshd = shown; // for tests, and the console

let [isDue, hasNews, timer, drawnAt, writtenAt, wasPlaying] = [false, true, 0, 0, 0, false];

function schedule() {
  clearTimeout(timer);
  if (!isDue) requestAnimationFrame(draw);
  isDue = true;
}

function draw(at) {
  const seconds = Math.min(2, (at - drawnAt) / 1000);
  [isDue, drawnAt] = [false, at];
  advance(wasPlaying ? seconds : 0);
  keepOnAxis();
  const selected = ["node", "pair"].includes(view.kind) ? view.ids : [];
  const { value: frame, error } = frameAt(view.t, selected[0]);
  const rate = view.live ? mesh.scene.speed : view.rate;
  wasPlaying = view.playing && Boolean(frame);
  if (wasPlaying) frameAt(view.t + Math.min(FRAME_S, 20 * rate), selected[0]);
  const route = (shown.route = view.route && routeOf(view.route, view.t, view.axis));
  if (frame) shown.snapshot = snapshotAt(withSitesInView(frame, selected, route), view.t);
  const { snapshot } = shown;
  if (hasNews || !view.playing || at - writtenAt >= TEXT_EVERY_MS) {
    [hasNews, writtenAt] = [false, at];
    document.documentElement.className = view.theme;
    const notice = mesh.trouble || error || (frame ? mesh.scene.note : "Predicting…");
    render(<Page snapshot={snapshot} route={route} notice={notice} jump={jump} />, document.body);
    (shown.axis ??= new Axis(document.getElementById("dock"))).draw(route, snapshot);
  }
  const stage = (shown.stage ??= new Stage(document.getElementById("stage")));
  if (frame) stage.draw(snapshot, route, seconds);
  if (frame && view.live && route?.span?.path.length) measure(view.route, snapshot.nodes);
  const restMs =
    view.facing && frame ? 0 : view.playing ? (1000 * Math.min(1, stage.stillS)) / rate : Infinity;
  if (restMs < 30) schedule();
  else if (restMs < Infinity) timer = setTimeout(schedule, restMs);
}

// Adds the satellites that are selected, on the route or known as nodes to the frame of a lattice.
function withSitesInView(frame, selected, route) {
  if (!frame.shells) return frame;
  const [path, instead_of] = [pathOf(route?.span), route?.span?.instead_of ?? []];
  const nodes = mesh.nodes.at(view.t).keys();
  return frame.including([...selected, ...(route?.ends ?? []), ...path, ...instead_of, ...nodes]);
}

// To the nearest event, or change of what is selected, before or after the cursor.
function jump(direction) {
  const { snapshot, route } = shown;
  let times = route?.changes.map((span) => span.begin_s) ?? [];
  if (view.kind !== "route") {
    const sites = ["node", "pair"].includes(view.kind)
      ? view.ids.map((key) => snapshot.indexOf(key))
      : [];
    snapshot.frame.eachContact(
      (a, b, ...edges) => sites.every((site) => site === a || site === b) && times.push(...edges),
    );
  }
  times = [...times, ...mesh.events.map((event) => event.at_s)].filter(
    (t) => (t - view.t) * direction > 0.01,
  );
  if (times.length) goTo(times.reduce((a, b) => ((a - b) * direction < 0 ? a : b)) + 0.002);
}

function nextRoute() {
  const { routes } = mesh.scene;
  if (routes.length)
    select("route", routes[(routes.map(String).indexOf(String(view.route)) + 1) % routes.length]);
}

const KEYS = {
  " ": togglePlay,
  l: goLive,
  1: () => play(1),
  2: () => play(10),
  3: () => play(60),
  ",": () => goTo(view.t - 30),
  ".": () => goTo(view.t + 30),
  "<": () => goTo(view.t - 300),
  ">": () => goTo(view.t + 300),
  p: () => jump(-1),
  n: () => jump(1),
  "[": () => zoomAxis(2),
  "]": () => zoomAxis(0.5),
  ArrowLeft: () => shown.stage.move(24, 0),
  ArrowRight: () => shown.stage.move(-24, 0),
  ArrowUp: () => shown.stage.move(0, 24),
  ArrowDown: () => shown.stage.move(0, -24),
  "+": () => zoom(1.2),
  "=": () => zoom(1.2),
  "-": () => zoom(1 / 1.2),
  g: () => setLayout("globe"),
  f: () => setLayout("graph"),
  r: nextRoute,
  t: toggleTheme,
  w: () => change({ tall: !view.tall }),
  "/": () => document.getElementById("search").focus(),
  "?": () => document.querySelector("dialog").showModal(),
  Escape: () => select(),
};

addEventListener("keydown", (event) => {
  const { key, target } = event;
  const isTaken =
    target.closest("input, dialog") ||
    (key === " " && target.closest("button")) ||
    (key.startsWith("Arrow") && target.closest("#why, #lanes")); // they scroll
  if (
    !shown.stage?.picture ||
    isTaken ||
    event.ctrlKey ||
    event.metaKey ||
    !Object.hasOwn(KEYS, key) ||
    (event.altKey && key.length > 1)
  )
    return;
  event.preventDefault();
  KEYS[key]();
});

// After a click on a button, space still means play and pause.
addEventListener("click", (event) => event.detail && event.target.closest("button")?.blur());

try {
  await openSession();
  await follow();
  document.title = `${mesh.scene.me || mesh.scene.title} · meshd`;
  changes.notify = () => {
    hasNews = true;
    schedule();
  };
  addEventListener("resize", changes.notify);
  readAddress();
} catch (error) {
  render(
    <p id="notice" role="alert">
      {error.message}
    </p>,
    document.body,
  );
}
