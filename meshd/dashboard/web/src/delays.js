// The one-way delays of links. Fibre follows meshd/orbits/contacts/terrestrial.py, with which
// tests/dashboard/test_fibre_hops.py compares it.
import { distance } from "./maths.js";

export const LIGHT_KM_MS = 299.792458;

const EARTH_MEAN_KM = 6371.0088;
const FIBRE_INDEX = 1.47;
const ROUTE_STRETCH = 1.5;
const EQUIPMENT_MS = 0.1;

const direction = (p) => p.map((value) => value / Math.hypot(...p));

// The delay between the ground stations at two positions.
export function fibreMs(p, q) {
  const angle = 2 * Math.asin(Math.min(1, distance(direction(p), direction(q)) / 2));
  return EQUIPMENT_MS + (angle * EARTH_MEAN_KM * ROUTE_STRETCH * FIBRE_INDEX) / LIGHT_KM_MS;
}
