// The panels of the regions and of one region, and the note on a job that waits for its satellite.
import { useEffect } from "preact/hooks";
import { AnswerCache, ask } from "../api.js";
import { clock, count, dateTime, duration, ms, percent, whole } from "../format.js";
import { now } from "../mesh.js";
import { CATALOG, refreshes, regionOf, satellitesOver, secondsOf } from "../regions.js";
import { change, select, view } from "../view.js";
import { Go, List, Row } from "./parts.jsx";

const START_REFRESH_MS = 10_000;
const starts = new AnswerCache(8);

const slotsOf = (row) => `${whole(row.free_slots)} of ${count(row.slots, "slot")} free`;

const factsOf = (row) =>
  [
    count(row.satellites, "satellite"),
    row.sunlit_share !== null && `${percent(row.sunlit_share)} sunlit`,
    row.round_trip_ms !== null && `${ms(row.round_trip_ms)} round trip`,
    row.age_s !== null && `reports up to ${duration(row.age_s)} old`,
  ]
    .filter(Boolean)
    .join(" · ");

const whenOf = (time) =>
  secondsOf(time) <= now()
    ? "now"
    : `at ${dateTime(secondsOf(time))}, in ${duration(secondsOf(time) - now())}`;

export const RegionsLink = () => (
  <List
    title="Regions"
    items={[CATALOG]}
    row={(id) => (
      <Row
        title={
          <Go kind="region" ids={[id]}>
            Regions and their capacity
          </Go>
        }
      />
    )}
  />
);

function Catalog({ regions }) {
  function open(event) {
    event.preventDefault();
    select("region", [event.target.elements.place.value.trim()]);
  }
  return (
    <>
      <form onSubmit={open}>
        <input name="place" aria-label="Region" placeholder="A country or city" required />
        <button class="action">Show</button>
      </form>
      <List
        title="Capacity now"
        items={regions}
        row={(row) => (
          <Row title={<Go kind="region" ids={[row.name]} />} value={slotsOf(row)}>
            {factsOf(row)}
          </Row>
        )}
      />
      <p class="sub">Outlines made with Natural Earth.</p>
    </>
  );
}

// A bar for the mean number of slots in each period, with a line from the least to the most.
function Forecast({ periods }) {
  const most = Math.max(1, ...periods.map((period) => period.slots_max));
  const y = (slots) => 80 - (64 * slots) / most;
  const time = (text) => clock(secondsOf(text)).slice(0, 5);
  return (
    <section aria-label="Forecast">
      <h3>Forecast of slots: mean and range</h3>
      <svg viewBox="0 0 300 98" role="img" aria-label="Slots in the next six hours" font-size="10">
        {periods.map((period, k) => (
          <g>
            <title>
              {`${time(period.begin)} UTC: ${period.slots} slots, from ${period.slots_min} to ${period.slots_max}`}
            </title>
            <path d={`M${25 * k + 3} 80V${y(period.slots)}h19V80z`} fill="var(--good)" />
            <path
              d={`M${25 * k + 12.5} ${y(period.slots_min)}V${y(period.slots_max)}`}
              stroke="var(--text)"
            />
            {k % 3 === 0 && (
              <text x={25 * k + 3} y="94" fill="var(--dim)">
                {time(period.begin)}
              </text>
            )}
          </g>
        ))}
        <text x="3" y="10" fill="var(--dim)">
          up to {whole(most)}
        </text>
      </svg>
    </section>
  );
}

function Region({ region }) {
  const { capacity, centre, earliest_start, forecast, passes = [] } = region;
  useEffect(() => {
    if (capacity.kind === "sunlit") return;
    const [lon, lat] = centre.map((angle) => (angle * Math.PI) / 180);
    change({ camera: { ...view.camera, lon, lat: 0.85 * lat } });
  }, [capacity.name]);
  const node = (name) => <Go kind="node" ids={[name]} />;
  return (
    <>
      <p class="sub">{factsOf(capacity)}</p>
      <p class="next">
        <b>{slotsOf(capacity)}</b>
        <span class="sub block">
          {earliest_start ? `Work can start ${whenOf(earliest_start)}.` : "No slot is coming."}
        </span>
      </p>
      <Forecast periods={forecast} />
      <List
        title={region.passes ? "Satellites in the region" : "Some satellites in the region"}
        items={satellitesOver(region)}
        row={(name) => <Row title={node(name)} />}
      />
      <List
        title="Next to come"
        items={passes.filter((pass) => pass.begin && secondsOf(pass.begin) > view.t)}
        row={(pass) => <Row title={node(pass.satellite)} value={clock(secondsOf(pass.begin))} />}
      />
    </>
  );
}

export function RegionPanel() {
  const [place] = view.ids;
  const { value, error } = regionOf(place);
  return (
    <>
      <h2>{place === CATALOG ? "Regions" : place}</h2>
      {(error || !value) && <p class="sub">{error ?? "Counting satellites…"}</p>}
      {value &&
        (place === CATALOG ? <Catalog regions={value.regions} /> : <Region region={value} />)}
    </>
  );
}

export function ExpectedStart({ job }) {
  const { value } = starts.get(job, refreshes(START_REFRESH_MS), () =>
    ask(`/v1/jobs/${encodeURIComponent(job)}/start`),
  );
  if (!value?.message) return null;
  if (!value.satellite) return <p class="next">Waiting: {value.message}.</p>;
  const isThere = secondsOf(value.expected_start) <= now();
  return (
    <p class="next">
      <Go kind="node" ids={[value.satellite]} />{" "}
      {isThere ? "qualifies for this job now" : `comes ${whenOf(value.expected_start)}`}.
    </p>
  );
}
