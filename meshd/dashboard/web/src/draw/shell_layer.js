// Draws every satellite of a lattice, from the formulas of its shells, as light that adds up in each
// pixel. A ring is an ellipse on the screen, so a satellite costs a few multiplications with a table
// of sines. That is fast enough for a million without a GPU, so both globes share this layer.
import { TAU } from "../maths.js";
import { ringAxes, satellitesIn } from "../shells.js";

// Shells from this inclination on are polar, as in meshd/orbits/lattice/wiring.py, and get the second colour.
const POLAR = TAU / 6;
// The share of its light that a satellite keeps in eclipse, and behind the plane of the Earth's rim.
const ECLIPSED = 0.4;
const BEHIND = 0.5;
// The shells that stations link to are this much brighter, which shows the weave of their rings.
const ACCESS = 11;
// The number of brightness levels of each colour, and the light at which a colour is saturated.
const LEVELS = 128;
const LIGHT_MAX = 4095;

export const isPolar = (shell) => shell.inclination >= POLAR;

export class ShellLayer {
  canvas = new OffscreenCanvas(1, 1);
  #glow = new OffscreenCanvas(1, 1);
  #tables = new Map();

  // Draws onto `g`. A draft, for a picture in motion, puts each satellite into its nearest pixel at
  // the page's resolution. Otherwise four pixels of the screen's resolution share its light.
  draw(g, { shells, seconds, sun, layout, width, height, look, isDraft }) {
    const scale = isDraft ? 1 : look.dpr;
    const reach = layout.radius * Math.max(...shells.map((shell) => shell.radius)) + 16;
    const [w, h] = [width, height].map((side) => Math.ceil(Math.min(side, 2 * reach) * scale));
    this.#prepare(w, h, look);
    const R = layout.radius * scale;
    // The whole constellation gives the same light however many satellites share it.
    const light = Math.min(900, (620 * R * R) / satellitesIn(shells));
    const { m } = layout;
    const rows = [m.slice(0, 3), m.slice(3, 6), m.slice(6), sun];
    const project = (v) => rows.map(([x, y, z]) => x * v[0] + y * v[1] + z * v[2]);
    for (const shell of shells.filter((each) => !each.relay))
      for (let plane = 0; plane < shell.planes; plane++) {
        const [first, ahead] = ringAxes(shell, plane, seconds).map(project);
        this.#addRing(shell, first, ahead, R, light, isDraft);
      }
    this.#develop();
    if (look.id === "dark") this.#drawGlow(g, width, height, scale);
    g.drawImage(
      this.canvas,
      (width - w / scale) / 2,
      (height - h / scale) / 2,
      w / scale,
      h / scale,
    );
    this.#drawRelays(g, shells, seconds, project, layout.radius, [width / 2, height / 2], look);
  }

  #prepare(w, h, look) {
    if (this.canvas.width !== w || this.canvas.height !== h || !this.sums) {
      Object.assign(this.canvas, { width: w, height: h });
      this.sums = [new Float32Array(w * h), new Float32Array(w * h)];
      this.picture = new ImageData(w, h);
    }
    if (this.theme === look.id) return;
    this.theme = look.id;
    this.levels = Uint8Array.from({ length: LIGHT_MAX + 1 }, (_, light) =>
      Math.round((LEVELS - 1) * Math.sqrt(light / LIGHT_MAX)),
    );
    this.colours = Int32Array.from({ length: LEVELS * LEVELS }, (_, k) =>
      colourOf([Math.floor(k / LEVELS), k % LEVELS], look),
    );
  }

  // Returns the cosine and sine of each slot of a ring, interleaved.
  #table(slots) {
    if (!this.#tables.has(slots))
      this.#tables.set(
        slots,
        Float64Array.from({ length: 2 * slots }, (_, k) =>
          (k & 1 ? Math.sin : Math.cos)(((k >> 1) * TAU) / slots),
        ),
      );
    return this.#tables.get(slots);
  }

  // `first` and `ahead` are the ring's axes as [right, up, towards the eye, towards the Sun].
  #addRing(shell, first, ahead, R, light, isDraft) {
    const { width: w, height: h } = this.canvas;
    const sum = this.sums[+isPolar(shell)];
    const table = this.#table(shell.slots);
    const [x1, y1, z1, s1] = [R * first[0], -R * first[1], first[2], first[3]];
    const [x2, y2, z2, s2] = [R * ahead[0], -R * ahead[1], ahead[2], ahead[3]];
    // On a circular orbit, the Earth hides all that is further than this behind its centre.
    const hidden = -Math.sqrt(shell.radius ** 2 - 1);
    // A draft skips satellites that are closer together than a pixel.
    const stride = isDraft ? Math.max(1, Math.floor(shell.slots / (TAU * R * shell.radius))) : 1;
    const [cx, cy] = [w, h].map((side) => side / 2 - (isDraft ? 0 : 0.5));
    const full = light * stride * (shell.access && !isPolar(shell) ? ACCESS : 1);
    for (let k = 0; k < table.length; k += 2 * stride) {
      const cos = table[k];
      const sin = table[k + 1];
      const z = z1 * cos + z2 * sin;
      if (z < hidden) continue;
      const x = cx + x1 * cos + x2 * sin;
      const y = cy + y1 * cos + y2 * sin;
      if (x < 0 || y < 0 || x >= w - 1 || y >= h - 1) continue;
      let own = s1 * cos + s2 * sin < hidden ? full * ECLIPSED : full;
      if (z < 0) own *= BEHIND;
      const column = x | 0;
      const row = y | 0;
      const pixel = row * w + column;
      if (isDraft) {
        sum[pixel] += own;
        continue;
      }
      const right = x - column;
      const lower = own * (y - row);
      sum[pixel] += (own - lower) * (1 - right);
      sum[pixel + 1] += (own - lower) * right;
      sum[pixel + w] += lower * (1 - right);
      sum[pixel + w + 1] += lower * right;
    }
  }

  // Turns the light into colours, and clears it for the next picture.
  #develop() {
    const { levels, colours } = this;
    const [inclined, polar] = this.sums;
    const out = new Int32Array(this.picture.data.buffer);
    for (let k = 0; k < out.length; k++) {
      const a = inclined[k] | 0;
      const b = polar[k] | 0;
      out[k] =
        a | b
          ? colours[
              levels[a > LIGHT_MAX ? LIGHT_MAX : a] * LEVELS + levels[b > LIGHT_MAX ? LIGHT_MAX : b]
            ]
          : 0;
    }
    inclined.fill(0);
    polar.fill(0);
    this.canvas.getContext("2d").putImageData(this.picture, 0, 0);
  }

  // A bloom: the layer is shrunk, blurred and added at its full size again.
  #drawGlow(g, width, height, scale) {
    const [w, h] = [this.canvas.width / scale, this.canvas.height / scale];
    Object.assign(this.#glow, { width: Math.ceil(w / 8), height: Math.ceil(h / 8) });
    const small = this.#glow.getContext("2d");
    small.filter = "blur(1px)";
    small.imageSmoothingQuality = "medium";
    small.drawImage(this.canvas, 0, 0, this.#glow.width, this.#glow.height);
    g.globalAlpha = 0.55;
    g.drawImage(this.#glow, (width - w) / 2, (height - h) / 2, w, h);
    g.globalAlpha = 1;
  }

  // Relays are too few to show as light, so each is a dot.
  #drawRelays(g, shells, seconds, project, R, [cx, cy], look) {
    g.fillStyle = `rgba(${look.sat},.6)`;
    for (const shell of shells.filter((each) => each.relay)) {
      const table = this.#table(shell.slots);
      for (let plane = 0; plane < shell.planes; plane++) {
        const [first, ahead] = ringAxes(shell, plane, seconds).map(project);
        for (let k = 0; k < table.length; k += 2) {
          const along = (axis) => first[axis] * table[k] + ahead[axis] * table[k + 1];
          if (along(2) > 0) g.fillRect(cx + R * along(0) - 0.6, cy - R * along(1) - 0.6, 1.2, 1.2);
        }
      }
    }
  }
}

// Returns the pixel, as ImageData holds it, for a level of inclined and a level of polar satellites.
// Light saturates softly and turns from the family's colour towards that of a satellite.
function colourOf(levels, look) {
  const lights = levels.map((level) => LIGHT_MAX * (level / (LEVELS - 1)) ** 2);
  const total = lights[0] + lights[1];
  if (!total) return 0;
  const glare = 1 - Math.exp(-total / 2600);
  const [r, g, b] = look.sat.split(",").map((bright, channel) => {
    const own = (lights[0] * look.inclined[channel] + lights[1] * look.polar[channel]) / total;
    return Math.round(own + (bright - own) * glare);
  });
  return (Math.round(255 * (1 - Math.exp(-total / 420))) << 24) | (b << 16) | (g << 8) | r;
}
