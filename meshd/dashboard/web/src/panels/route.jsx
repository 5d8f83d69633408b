// The panel of a route: its hops and waits, what it avoids, and when it will change.
import { LIGHT_KM_MS } from "../delays.js";
import { clock, clockOn, count, duration, ms, withClocks } from "../format.js";
import { isLive, mesh } from "../mesh.js";
import { pathOf, reasonsOf, rttAt, waitsOf } from "../routes.js";
import { change, goTo, view } from "../view.js";
import { fibreDelayMs, isBeforeChange, moment, rangeKm } from "./network.jsx";
import { Go, List, Row } from "./parts.jsx";

const BASIS = {
  plan: "Predicted over all satellites, with or without a daemon",
  members: "Predicted over the nodes that are alive",
  standing: "Predicted from the current standing links",
  lattice: "Predicted over all satellites, around known failures",
};

// The daemon says why a path changed; here it has yet to.
const foretold = ({ why, waiting }) =>
  withClocks(waiting && !why.includes(" ended") ? "Another way arrives first" : why, view.t)
    .replace(
      /^(.+) - (.+) ended: too low: .* over (.+), at least (.+)$/,
      (_, a, b, place, least) => `${a === place ? b : a} sinks below ${least}° over ${place}`,
    )
    .replace(/^(.+) - (.+?) ended\b/, "The link of $1 and $2 ends")
    .replace(/^(.+) - (.+) began$/, "The link of $1 and $2 opens")
    .replace(/^became shorter$/, "Another path becomes shorter");

const longerBy = (extraMs) =>
  `${Math.abs(extraMs).toFixed(2)} ms ${extraMs < 0 ? "shorter" : "longer"}`;

// Says which failure a route of a lattice avoids, and what that costs.
function Repair({ span, snapshot }) {
  const failed = span.instead_of.find((key) => snapshot.nodes.get(key)?.state);
  return (
    <p class="next">
      <b>Repaired</b> around {failed ? <Go kind="node" ids={[failed]} /> : "a failed link"}
      <span class="sub block">{longerBy(span.longer_ms)} than the failed path</span>
    </p>
  );
}

// When a packet that is sent at the cursor arrives, and where it waits for contacts.
function Journey({ span }) {
  const { arrives_s } = span.waiting;
  const margin = (arrives_s - view.t) / 20;
  const showWhole = () => change({ axis: [view.t - margin, arrives_s + margin] });
  return (
    <>
      <p class="big">
        {duration(arrives_s - view.t)}
        <small>one way</small>
      </p>
      <p class="next">
        <button class="go" title="Show the whole way on the time axis" onClick={showWhole}>
          <b>Arrives at {clockOn(arrives_s, view.t)}</b>
        </button>
        <span class="sub block">No path is open, so a packet waits for contacts.</span>
        {waitsOf(span, view.t).map(({ node, k, from, to }) => (
          <span class="block">
            It waits {duration(to - from)} {k ? "on board" : "at"} {node}.
          </span>
        ))}
      </p>
    </>
  );
}

function then({ path, waiting, rtt_ms }) {
  if (waiting)
    return `${count(waiting.path.length - 1, "hop")}, arrives at ${clockOn(waiting.arrives_s, view.t)}`;
  return path.length ? `${count(path.length - 1, "hop")}, ${ms(rtt_ms)}` : "no route";
}

function outlook({ steadyUntil }) {
  if (!steadyUntil) return "";
  if (steadyUntil - view.t >= 1)
    return `No change is predicted for the next ${duration(steadyUntil - view.t)}.`;
  return isLive() && steadyUntil >= mesh.scene.end_s ? "The prediction ends here." : "";
}

export function RoutePanel({ route, snapshot }) {
  const { span, ends, latest, basis } = route;
  const path = pathOf(span);
  const isOpen = span?.path.length > 0;
  const [roundTrip, unit] = isOpen ? ms(rttAt(span, view.t)).split(" ") : [];
  const waitsAt = waitsOf(span, view.t)[0]?.k ?? path.length;
  const [next, ...later] = route.changes.filter((each) => each.begin_s > view.t);
  const isExplained = isOpen && basis !== "standing" && (basis === "plan" || !isBeforeChange());
  const reasons = isExplained ? reasonsOf(ends, view.t, [path, moment(120)]) : {};
  const hop = (k) => {
    if (k >= waitsAt) return `at ${clockOn(span.waiting.departs_s[k], view.t)}`;
    const [a, b] = path.slice(k);
    const [link, km] = [snapshot.link(a, b), rangeKm(snapshot, a, b)];
    if (link?.full_ms?.[a] >= 0) return <b class="bad">full, {ms(link.full_ms[a], 0)} wait</b>;
    if (link?.standing) return ms((link.rtt_ms ?? 0) / 2);
    const fibre = fibreDelayMs(snapshot, a, b);
    return fibre ? `fibre, ${ms(fibre)}` : km ? ms(km / LIGHT_KM_MS) : "link";
  };
  return (
    <>
      <h2>
        {ends[0]} to {ends[1]}
      </h2>
      {route.isUnknown ? (
        <p class="next">
          <b>Not known</b>
          <br />
          This page did not follow the route at that time, and the links may have changed since.
        </p>
      ) : (
        !span && <p class="sub">{route.error ?? "Following the route…"}</p>
      )}
      {span?.waiting && <Journey span={span} />}
      {span && !path.length && (
        <p class="next">
          <b>No route</b>
          <br />
          {withClocks(span.why, view.t)}
        </p>
      )}
      {isOpen && (
        <p class="big">
          {roundTrip}
          <small>{unit} round trip</small>
        </p>
      )}
      {span && <p class="sub">{BASIS[basis]}</p>}
      {latest && (
        <p>
          <b>{ms(latest[1])} measured</b>
          {latest[2] ? "" : " one way"}, at {clock(latest[0])}
        </p>
      )}
      {view.live && isOpen && <p class="sub">{route.note}</p>}
      {isOpen && span.instead_of && <Repair span={span} snapshot={snapshot} />}
      {next && (
        <p class="next">
          <button class="go" onClick={() => goTo(next.begin_s + 0.002)}>
            <b>Changes in {duration(next.begin_s - view.t)}</b>, at {clock(next.begin_s)}
          </button>
          <br />
          {foretold(next)}
          <span class="sub block">Then {then(next)}</span>
        </p>
      )}
      {span && <p class="sub">{outlook(route)}</p>}
      {path.length > 0 && <h3>{count(path.length - 1, "hop")}, one way</h3>}
      <ol class="hops">
        {path.map((key, k) => (
          <li class={ends.includes(key) ? "end" : ""}>
            <Go kind="node" ids={[key]} />
            {path[k + 1] && (
              <Go kind="pair" ids={[key, path[k + 1]]}>
                <span>{hop(k)}</span>
              </Go>
            )}
          </li>
        ))}
      </ol>
      {reasons.value && (
        <>
          <h3>Next best</h3>
          <p>
            {reasons.value.longer_ms === null
              ? "There is no other path."
              : longerBy(reasons.value.longer_ms)}
          </p>
          <p class="sub">
            {reasons.value.next_best.slice(1, -1).map((key, k) => (
              <>
                {k ? " › " : ""}
                <Go kind="node" ids={[key]} />
              </>
            ))}
          </p>
        </>
      )}
      <List
        title="Later changes"
        items={later}
        row={(each) => (
          <Row
            title={
              <button class="go" onClick={() => goTo(each.begin_s + 0.002)}>
                {clock(each.begin_s)}
              </button>
            }
            value={then(each)}
          >
            {foretold(each)}
          </Row>
        )}
      />
    </>
  );
}
