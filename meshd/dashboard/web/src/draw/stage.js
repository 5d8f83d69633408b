// The large picture: draws it when something has moved, and takes the pointer.
import { changes } from "../api.js";
import { FRAME_S } from "../frame.js";
import { clamp, distance, distanceToSegment, TAU, wrap } from "../maths.js";
import { mesh } from "../mesh.js";
import { pathOf } from "../routes.js";
import { change, select, view } from "../view.js";
import { CanvasGlobe, PATHS_MAX } from "./globe_canvas.js";
import { gpu, WebglGlobe } from "./globe_webgl.js";
import { globeLayout, planesLayout, springLayout } from "./layouts.js";
import { lookOf } from "./look.js";
import { drawGraph, drawOverlay } from "./overlay.js";
import { ShellLayer } from "./shell_layer.js";

const ORBIT_RAD_S = 0.0011;
// Pictures of a lattice that follow each other within this time are drafts.
const DRAFT_MS = 250;
const isCalm = matchMedia("(prefers-reduced-motion: reduce)").matches;

// Sets the pixels of a canvas, and returns whether they changed.
export function resize(canvas, width, height, dpr) {
  const [w, h] = [width, height].map((side) => Math.max(1, Math.round(side * dpr)));
  return (
    (canvas.width !== w || canvas.height !== h) &&
    Boolean(Object.assign(canvas, { width: w, height: h }))
  );
}

export function cleared(canvas, width, height) {
  const [g, dpr] = [canvas.getContext("2d"), Math.min(2, devicePixelRatio)];
  resize(canvas, width, height, dpr);
  g.setTransform(dpr, 0, 0, dpr, 0, 0);
  g.clearRect(0, 0, width, height);
  return g;
}

export const zoom = (by) =>
  change({ camera: { ...view.camera, zoom: clamp(view.camera.zoom * by, 0.5, 12) } });

export class Stage {
  frames = 0;
  stillS = Infinity; // in so much mission time a satellite moves by a third of a pixel
  #fingers = new Map();
  #dragged = 0;
  #drawn = [];
  #shells = new ShellLayer();
  #shellsDrawnAt = -Infinity;
  #refining = 0;

  constructor(element) {
    this.element = element;
    [this.base, this.over] = element.querySelectorAll("canvas");
    this.#makeGlobe();
    this.base.addEventListener("webglcontextlost", (event) => event.preventDefault());
    this.base.addEventListener("webglcontextrestored", () => this.#makeGlobe());
    this.over.onpointerdown = (event) => {
      this.over.setPointerCapture(event.pointerId);
      this.#fingers.set(event.pointerId, [event.offsetX, event.offsetY]);
      this.#dragged = 0;
    };
    this.over.onpointermove = (event) => this.picture && this.#onMove(event);
    this.over.onpointerup = this.over.onpointercancel = (event) =>
      this.#fingers.delete(event.pointerId);
    this.over.onclick = (event) => this.picture && this.#dragged < 5 && this.#onClick(event);
    this.over.onwheel = (event) => {
      if (window.frameElement && !document.hasFocus()) return; // the report scrolls
      event.preventDefault();
      zoom(Math.exp(-event.deltaY * 0.0015));
    };
  }

  #makeGlobe() {
    const wanted = new URLSearchParams(location.search).get("draw") ?? (gpu() && "webgl");
    this.globe = new (wanted === "webgl" ? WebglGlobe : CanvasGlobe)(this.base);
    this.#drawn = [];
  }

  draw(snapshot, route, seconds) {
    const { frame } = snapshot;
    const { clientWidth: width, clientHeight: height } = this.element;
    const path = pathOf(route?.span)
      .map((key) => snapshot.indexOf(key))
      .filter((i) => i !== undefined);
    this.#face(frame, route, seconds);
    const moment = view.playing ? Math.floor(view.t / this.stillS) : view.t;
    const covered = this.#coveredBoxes();
    const shown = [
      snapshot,
      moment,
      view.camera,
      view.layout,
      view.theme,
      view.ids,
      route?.span,
      route?.latest,
      route?.span?.waiting && Math.floor(view.t),
      this.hover,
      frame.shells && mesh.scene.zones,
      width,
      height,
      String(covered),
    ];
    if (!height || shown.every((each, k) => each === this.#drawn[k])) return;
    this.#drawn = shown;
    const flat = frame.hasOrbits && !frame.shells ? planesLayout : springLayout;
    const arrange = view.layout === "globe" ? globeLayout : flat;
    const layout = arrange(snapshot, view.t, view.camera, width, height, path);
    const radius = layout.radius ?? (height * view.camera.zoom) / 2;
    const isCoarse = this.globe.how !== "webgl" && frame.names.length > PATHS_MAX;
    const look = lookOf(
      view.theme,
      snapshot.names.length,
      radius,
      isCoarse ? 1 : Math.min(2, devicePixelRatio),
    );
    const g = cleared(this.over, width, height);
    this.picture = {
      g,
      look,
      layout,
      snapshot,
      route,
      path,
      width,
      height,
      covered,
      hover: snapshot.indexOf(this.hover), // by name, because indices shift with the sky
    };
    this.stillS = frame.hasOrbits ? 0.3 / (radius * ORBIT_RAD_S) : Infinity;
    this.base.hidden = view.layout !== "globe";
    if (this.base.hidden) drawGraph(this.picture);
    else this.#drawGlobe(this.picture);
    if (!this.base.hidden && frame.shells) this.#drawShells(this.picture);
    drawOverlay(this.picture);
    this.frames++;
  }

  // Returns the parts of the picture that lie under a legend or a notice, as [x, y, width, height].
  #coveredBoxes() {
    const { x, y } = this.element.getBoundingClientRect();
    return [...document.querySelectorAll("#key, #jobs, #notice")]
      .map((element) => element.getBoundingClientRect())
      .filter((box) => box.width)
      .map((box) => [box.x - x, box.y - y, box.width, box.height].map(Math.round));
  }

  // A draft is replaced by the fine picture once the globe has come to rest.
  #drawShells({ g, look, layout, snapshot: { frame }, width, height }) {
    const isDraft = (this.isDraft = performance.now() - this.#shellsDrawnAt < DRAFT_MS);
    const { shells } = frame;
    const [seconds, sun] = [view.t - frame.begin, frame.sunAt(view.t)];
    this.#shells.draw(g, { shells, seconds, sun, layout, width, height, look, isDraft });
    this.#shellsDrawnAt = performance.now();
    clearTimeout(this.#refining);
    if (!isDraft) return;
    this.#refining = setTimeout(() => {
      this.#drawn = [];
      changes.notify();
    }, DRAFT_MS + 50);
  }

  #drawGlobe({ look, layout, snapshot, width, height }) {
    const { globe } = this;
    const { frame, ends, loads, planned } = snapshot;
    if (resize(this.base, width, height, look.dpr)) globe.key = null;
    if (globe.snapshot?.frame !== frame) globe.setKnots(frame.a, frame.b);
    if (globe.snapshot !== snapshot)
      globe.setLinks(ends.subarray(0, 2 * planned), loads.subarray(0, planned));
    globe.snapshot = snapshot;
    const [cx, cy, R] = [width / 2, height / 2, layout.radius].map((length) => length * look.dpr);
    globe.draw({
      m: layout.m,
      cx,
      cy,
      R,
      s: (view.t - frame.begin) / FRAME_S,
      look,
      sun: frame.sunAt(view.t),
    });
  }

  // Turns the globe towards the selection.
  #face(frame, route, seconds) {
    if (!view.facing || (view.kind === "route" && !route.basis && !route.error)) return;
    const path = view.kind === "route" ? pathOf(route.span) : [];
    // The middle of a route settles the side where its ends are opposite each other.
    const keys = [...view.facing, ...view.facing, path[path.length >> 1]];
    const points = keys
      .filter((key) => frame.index.has(key))
      .map((key) => frame.position(frame.index.get(key), view.t));
    const [x, y, z] = [0, 1, 2].map((axis) => points.reduce((sum, point) => sum + point[axis], 0));
    const { lon, lat } = view.camera;
    const turns = [
      wrap(Math.atan2(y, x) - lon + Math.PI, TAU) - Math.PI,
      0.85 * Math.asin(z / Math.hypot(x, y, z)) - lat,
    ];
    const share = isCalm || this.frames < 3 ? 1 : 1 - Math.exp(-6 * Math.min(seconds, 0.1));
    if (Math.hypot(...turns) > 0.02)
      view.camera = { ...view.camera, lon: lon + turns[0] * share, lat: lat + turns[1] * share };
    else if (window.frameElement && !document.hasFocus()) view.facing = null;
    else change({ facing: null });
  }

  // As a drag by so many pixels.
  move(dx, dy) {
    const { layout, width, height } = this.picture;
    const { lon, lat, x, y, zoom } = view.camera;
    const moved = layout.radius
      ? { lon: lon - dx / layout.radius, lat: clamp(lat + dy / layout.radius, -1.5, 1.5) }
      : { x: clamp(x + dx / width / zoom, -0.5, 0.5), y: clamp(y + dy / height / zoom, -0.5, 0.5) };
    change({ camera: { ...view.camera, ...moved }, facing: null });
  }

  #onMove({ pointerId, offsetX, offsetY }) {
    const [point, before] = [[offsetX, offsetY], this.#fingers.get(pointerId)];
    if (!before) {
      const hover = this.picture.snapshot.names[this.#nodeAt(point)];
      if (hover !== this.hover) changes.notify();
      this.hover = hover;
      return this.over.classList.toggle("hit", hover !== undefined);
    }
    const other = [...this.#fingers.values()].find((finger) => finger !== before);
    this.#fingers.set(pointerId, point);
    this.#dragged += distance(point, before);
    if (other) zoom(distance(point, other) / distance(before, other));
    else if (this.#dragged >= 5) this.move(point[0] - before[0], point[1] - before[1]);
  }

  #nodeAt([px, py]) {
    const { layout, snapshot } = this.picture;
    let [nearest, least] = [undefined, snapshot.names.length > 500 ? 5 : 11];
    for (let i = 0; i < snapshot.names.length; i++) {
      const [x, y, isSeen] = layout.at(i);
      const away = Math.hypot(x - px, y - py) - (i >= snapshot.frame.satellites ? 4 : 0);
      if (isSeen && away < least) [nearest, least] = [i, away];
    }
    return nearest;
  }

  #onClick({ offsetX, offsetY, shiftKey }) {
    const { layout, snapshot, path } = this.picture;
    const point = [offsetX, offsetY];
    const key = snapshot.names[this.#nodeAt(point)];
    const isSecond = shiftKey && ["node", "pair"].includes(view.kind) && key !== view.ids[0];
    if (key)
      return isSecond ? select("pair", [view.ids[0], key], false) : select("node", [key], false);
    const away = (pair) =>
      Math.min(
        ...layout
          .leg(...pair)
          .map(([p, q]) => distanceToSegment(point, p.slice(0, 2), q.slice(0, 2))),
      );
    if (view.kind !== "route" && path.slice(1).some((i, k) => away([path[k], i]) < 7))
      return select("route", view.route, false);
    const pairs = [
      ...snapshot.failed,
      ...snapshot.soon,
      ...Array.from(snapshot.loads, (_, k) => [...snapshot.ends.subarray(2 * k, 2 * k + 2)]),
    ];
    const [pair] = pairs.filter((each) => away(each) < 6).sort((a, b) => away(a) - away(b));
    if (pair)
      select(
        "pair",
        pair.map((i) => snapshot.names[i]),
        false,
      );
    else select();
  }
}
