// Five minutes of the predicted mesh: two knots of each orbit, joined by a cubic, and the contacts.
import { fromBase64 } from "./api.js";
import { SPIN_RAD_S } from "./maths.js";
import { addressOf, positionAt } from "./shells.js";

export const FRAME_S = 300;
export const frameStart = (t) => Math.floor(t / FRAME_S) * FRAME_S;

export class Frame {
  constructor({
    begin_s = 0,
    horizon_s,
    names = [],
    satellites = 0,
    knots = "",
    contacts = "",
    sun,
    shells,
  }) {
    Object.assign(this, { begin: begin_s, horizon: horizon_s, names, satellites, sun, shells });
    this.index = new Map(names.map((name, site) => [name, site]));
    this.contacts = new Int32Array(fromBase64(contacts).buffer);
    const packed = new Float32Array(fromBase64(knots).buffer);
    const padded = new Float32Array((packed.length / 3) * 4); // a vector is one texel on a GPU
    for (let k = 0; k < packed.length; k++) padded[k + Math.floor(k / 3)] = packed[k];
    this.a = padded.subarray(0, padded.length / 2);
    this.b = padded.subarray(padded.length / 2);
    this.hasOrbits = packed.length > 0 || Boolean(shells);
    const radii = Float32Array.from(
      names,
      (_, site) => Math.hypot(...this.position(site, begin_s)) || 1,
    ).sort();
    this.reach = radii.at(-1 - Math.floor(radii.length / 500)) ?? 1; // without a few strays
    if (shells) this.reach = Math.max(...shells.map((shell) => shell.radius));
  }

  // Returns this frame of a lattice with more satellites listed, whose orbits follow from the shells.
  // The same names give the same object.
  including(wanted) {
    const isMissing = (name) => !this.index.has(name) && addressOf(this.shells, name);
    const added = [...new Set(wanted)].filter(isMissing).sort();
    if (!added.length) return this;
    if (String(added) === this.extended?.key) return this.extended.frame;
    const names = [...added, ...this.names];
    const knotsAt = (seconds, listed) =>
      Float32Array.from([...added.flatMap((name) => this.#knot(name, seconds)), ...listed]);
    const frame = Object.assign(new Frame({}), this, {
      names,
      index: new Map(names.map((name, site) => [name, site])),
      satellites: this.satellites + added.length,
      contacts: this.contacts.map((value, k) => (k % 4 < 2 ? value + added.length : value)),
      a: knotsAt(0, this.a),
      b: knotsAt(FRAME_S, this.b),
      extended: null,
    });
    this.extended = { key: String(added), frame };
    return frame;
  }

  #knot(name, seconds) {
    const address = addressOf(this.shells, name);
    const [before, here, after] = [-0.5, 0, 0.5].map((step) => positionAt(address, seconds + step));
    return [...here, 0, ...after.map((value, axis) => (value - before[axis]) * FRAME_S), 0];
  }

  // Earth-fixed, in Earth radii.
  position(site, t) {
    const { a, b } = this;
    const s = (t - this.begin) / FRAME_S;
    const [h0, h1, h3] = [(2 * s - 3) * s * s + 1, s * (s - 1) ** 2, s * s * (s - 1)];
    const at = (k) => h0 * a[k] + h1 * a[k + 4] + (1 - h0) * b[k] + h3 * b[k + 4];
    return [at(8 * site), at(8 * site + 1), at(8 * site + 2)];
  }

  sunAt(t) {
    const angle = -SPIN_RAD_S * (t - this.begin);
    const [x, y, z] = this.sun;
    return [
      x * Math.cos(angle) - y * Math.sin(angle),
      x * Math.sin(angle) + y * Math.cos(angle),
      z,
    ];
  }

  eachContact(visit) {
    const { contacts: c, begin } = this;
    for (let k = 0; k < c.length; k += 4)
      visit(c[k], c[k + 1], begin + c[k + 2] / 1000, begin + c[k + 3] / 1000);
  }

  contactsOf(name, t) {
    const site = this.index.get(name);
    const found = [];
    this.eachContact((a, b, begin, finish) => {
      if ((a === site || b === site) && finish > t)
        found.push({ peer: this.names[a + b - site], begin, finish });
    });
    return found;
  }
}
