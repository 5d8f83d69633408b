// The satellites of a lattice, which are never listed: their names and positions follow from the
// formulas of their shells (`SceneShell` in meshd/queries/scene/schema.py).
import { TAU } from "./maths.js";

export const satellitesIn = (shells) =>
  shells.reduce((sum, shell) => sum + shell.planes * shell.slots, 0);

// Returns [shell, plane, slot] for the exact name of a satellite, or else undefined.
export function addressOf(shells, name) {
  const [, prefix, plane, slot] = name.match(/^(.*?)([1-9]\d*)-([1-9]\d*)$/) ?? [];
  const shell = shells.find((each) => each.prefix === prefix);
  if (shell && plane <= shell.planes && slot <= shell.slots) return [shell, plane - 1, slot - 1];
}

// Returns the names of a few satellites that start with a text, in lower case, for the search box.
export function namesLike(shells, text) {
  const isNamed = ({ prefix }) => text.startsWith(prefix.toLowerCase());
  const typed = shells
    .filter(isNamed)
    .map(({ prefix }) => prefix + text.slice(prefix.length))
    .flatMap((name) => ["", "1", "-1", "1-1"].map((rest) => name + rest));
  const firsts = shells
    .filter(({ prefix }) => prefix.toLowerCase().includes(text))
    .map(({ prefix }) => `${prefix}1-1`);
  return [...typed, ...firsts].filter((name) => addressOf(shells, name));
}

// Returns two Earth-fixed vectors, in Earth radii: the position of a ring's first satellite, and the
// point a quarter turn ahead of it. `seconds` count from the start of the frame.
export function ringAxes(shell, plane, seconds) {
  const node = shell.node + plane * shell.node_step + seconds * shell.node_rate;
  const phase = shell.phase + plane * shell.phase_step + seconds * shell.phase_rate;
  return [phase, phase + TAU / 4].map((angle) => {
    const along = shell.radius * Math.cos(angle);
    const across = shell.radius * Math.sin(angle);
    const flat = across * Math.cos(shell.inclination);
    return [
      Math.cos(node) * along - Math.sin(node) * flat,
      Math.sin(node) * along + Math.cos(node) * flat,
      across * Math.sin(shell.inclination),
    ];
  });
}

// Returns the Earth-fixed position of a slot, which need not be a whole number.
export function positionAt([shell, plane, slot], seconds) {
  const [first, ahead] = ringAxes(shell, plane, seconds);
  const angle = (slot * TAU) / shell.slots;
  return first.map((value, axis) => value * Math.cos(angle) + ahead[axis] * Math.sin(angle));
}
