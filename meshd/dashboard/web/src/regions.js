// The capacity of regions and the passes over them, which a daemon is asked for while they are shown.
import { AnswerCache, ask } from "./api.js";
import { mesh } from "./mesh.js";
import { view } from "./view.js";

// The id that selects the list of regions instead of one region.
export const CATALOG = "*";

const REFRESH_MS = 20_000;
const answers = new AnswerCache(8);

export const refreshes = (everyMs = REFRESH_MS) => Math.floor(performance.now() / everyMs);
export const secondsOf = (time) => Date.parse(time) / 1000;

async function load(place) {
  if (place === CATALOG) return ask("/v1/regions");
  const forecast = await ask("/v1/regions/forecast", { place, for: "6h" });
  if (mesh.scene.is_lattice) return forecast;
  const { now, next } = await ask("/v1/region", { place, for: "30m" });
  return { ...forecast, passes: [...now, ...next] };
}

export const regionOf = (place) => answers.get(place, refreshes(), () => load(place));

// Returns the satellites in a region at the cursor. A lattice has only a sample, and only live.
export function satellitesOver({ passes, overhead }) {
  if (!passes) return view.live ? overhead : [];
  const covers = ({ begin, finish }) =>
    (!begin || secondsOf(begin) <= view.t) && (!finish || view.t < secondsOf(finish));
  return passes.filter(covers).map((pass) => pass.satellite);
}
