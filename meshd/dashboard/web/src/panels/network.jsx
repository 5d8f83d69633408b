// Why the network is as it is: the panels of a pair and a node.
import { act, session } from "../api.js";
import { fibreMs, LIGHT_KM_MS } from "../delays.js";
import { bytes, clock, count, duration, ms, percent, whole, withClocks } from "../format.js";
import { distance, distanceToSegment, EARTH_KM, isEclipsed } from "../maths.js";
import { isLive, mesh } from "../mesh.js";
import { reasonsOf } from "../routes.js";
import { select, view } from "../view.js";
import { Action, Fault, Go, List, Row } from "./parts.jsx";
import { Passes } from "./passes.jsx";
import { Problems } from "./problems.jsx";

const positionOf = ({ frame }, key) =>
  frame.hasOrbits && frame.index.has(key) ? frame.position(frame.index.get(key), view.t) : null;

export function rangeKm(snapshot, a, b) {
  const [p, q] = [a, b].map((key) => positionOf(snapshot, key));
  return p && q && distance(p, q) * EARTH_KM;
}

// The delay of the fibre between two ground stations, or null for any other pair. The plan joins
// two stations in no other way.
export function fibreDelayMs(snapshot, a, b) {
  const { frame } = snapshot;
  const areStations = [a, b].every((key) => frame.index.get(key) >= frame.satellites);
  const [p, q] = [a, b].map((key) => positionOf(snapshot, key));
  return areStations && p && q ? fibreMs(p, q) : null;
}

const remains = ({ frame }, contact) =>
  `for ${contact.finish >= frame.horizon ? "over " : ""}${duration(contact.finish - view.t)}`;
const measuredOf = (link) =>
  [
    link?.fault,
    link?.rtt_ms >= 0 && `${ms(link.rtt_ms)} round trip`,
    link?.bytes_s && `${bytes(link.bytes_s)}/s`,
    ...Object.entries(link?.full_ms ?? {}).map(
      ([from, waitMs]) => `full: packets wait ${ms(waitMs, 0)} at ${from}`,
    ),
  ]
    .filter(Boolean)
    .join(", ");
export const moment = (everyS = 10) =>
  view.playing ? Math.floor(view.t / (everyS * view.rate * mesh.scene.speed)) : view.t;

// A daemon explains with the nodes and links of the present, which may not be those at the cursor.
export const isBeforeChange = () => isLive() && !view.live && view.t < mesh.topologyTimes.at(-1);

// A report has no server to ask, and says what the page can see for itself.
function whyLinked(snapshot, [a, b], state) {
  if (snapshot.link(a, b)?.standing)
    return "A standing link, which does not depend on the contact plan.";
  if (![a, b].every((key) => snapshot.frame.index.has(key)))
    return "They are not both in the contact plan. To link them, use meshd connect.";
  const [p, q] = [a, b].map((key) => positionOf(snapshot, key));
  if ((session.answers || isBeforeChange()) && state !== "Not linked")
    return "The plan has a contact between them.";
  if (session.answers && p && distanceToSegment([0, 0, 0], p, q) < 0.996)
    return "The Earth is between them.";
  const { value, error } = reasonsOf([a, b], view.t, [state, moment()]);
  return error ?? withClocks(value?.link ?? "", view.t);
}

export function PairPanel({ snapshot }) {
  const [a, b] = view.ids;
  const contacts = snapshot.frame.contactsOf(a, view.t).filter((contact) => contact.peer === b);
  const [link, km] = [snapshot.link(a, b), rangeKm(snapshot, a, b)];
  const isOpen = link?.standing || contacts[0]?.begin <= view.t;
  const fibre = contacts.length > 0 && fibreDelayMs(snapshot, a, b);
  const state = !isOpen
    ? "Not linked"
    : snapshot.hasFailed(a, b, contacts[0]?.begin)
      ? "Failed"
      : "Linked";
  return (
    <>
      <h2>
        <Go kind="node" ids={[a]} /> and <Go kind="node" ids={[b]} />
      </h2>
      {km > 0 && (
        <p class="sub">
          {whole(km)} km apart,{" "}
          {fibre ? `${ms(fibre)} by fibre` : `${ms(km / LIGHT_KM_MS)} of light`}
        </p>
      )}
      <p class="next">
        <b class={state === "Failed" ? "bad" : ""}>{state}</b>
        <br />
        {whyLinked(snapshot, view.ids, state)}
        <span class="sub block">{measuredOf(link)}</span>
      </p>
      <button class="action" onClick={() => select("route", [a, b])}>
        Show the route
      </button>
      {(isOpen || link?.fault) && <Fault keys={view.ids} snapshot={snapshot} />}
      <List
        title="Contacts"
        items={contacts}
        row={(each) => (
          <Row
            title={each.begin > view.t ? `from ${clock(each.begin)}` : "open"}
            value={
              each.finish >= snapshot.frame.horizon
                ? snapshot.frame.shells
                  ? `beyond ${clock(each.finish)}`
                  : "beyond the plan"
                : `until ${clock(each.finish)}`
            }
          />
        )}
      />
    </>
  );
}

function whereabouts(snapshot, key) {
  const p = positionOf(snapshot, key);
  if (!p || Number.isNaN(p[0])) return "No position in a constellation";
  const angle = (radians, sides) =>
    `${Math.abs((radians * 180) / Math.PI).toFixed(0)}° ${sides[+(radians < 0)]}`;
  const place = `${angle(Math.asin(p[2] / Math.hypot(...p)), "NS")}, ${angle(Math.atan2(p[1], p[0]), "EW")}`;
  if (snapshot.indexOf(key) >= snapshot.frame.satellites) return `Ground station at ${place}`;
  return `Over ${place}, in ${isEclipsed(...p, snapshot.frame.sunAt(view.t)) ? "eclipse" : "sunlight"}`;
}

export const slotsOf = (node) =>
  `${node.used === undefined ? count(node.slots, "slot") : `${node.used} of ${node.slots} used`}, ${node.allocated ?? 0} allocated`;

// The node's state in words, or "" if it is alive, not drained and not behind.
export const stateOf = (node) =>
  [node.drained && "drained", node.state, node.behind && "behind with the sky"]
    .filter(Boolean)
    .join(", ");

function factsOf(node) {
  const isGossip = node.reserve !== undefined; // which says little of a node that has enough
  return [
    ["State", stateOf(node) || "alive"],
    ["Suspected by", node.state !== "left" && node.accusers?.join(", ")],
    ["Name", node.name !== node.key && node.name],
    ["Slots", node.slots >= 0 && slotsOf(node)],
    ["GPUs", node.gpus > 0 && `${node.gpus} × ${whole(node.gpu_memory_mb)} MB`],
    ["Queue", node.used >= 0 && count((node.allocated ?? 0) - node.used, "shard")],
    [
      "Charge",
      isGossip
        ? `${percent(node.reserve)}${node.reserve < 0.15 ? "" : " or more"} above its floor`
        : node.charge >= 0
          ? percent(node.charge)
          : "no limit reported",
    ],
    [
      "Temperature",
      node.temperature_c !== undefined &&
        `${node.temperature_c} °C${isGossip && node.temperature_c <= 60 ? " or less" : ""}`,
    ],
    ["Id ends in", node.id?.slice(-8)],
  ].filter(([, value]) => value);
}

function nearestUnlinked(snapshot, key, peers) {
  const { frame } = snapshot;
  const here = positionOf(snapshot, key);
  let nearest = [];
  // The frame of a lattice lists too few satellites to say which are the nearest.
  for (let site = 0; here && !frame.shells && site < frame.satellites; site++) {
    const [x, y, z] = frame.position(site, view.t);
    const [peer, km] = [
      frame.names[site],
      Math.hypot(x - here[0], y - here[1], z - here[2]) * EARTH_KM,
    ];
    if (km < (nearest[3]?.km ?? Infinity) && peer !== key && !peers.has(peer))
      nearest = [...nearest, { peer, km }].sort((a, b) => a.km - b.km).slice(0, 4);
  }
  return nearest;
}

async function undrain() {
  await act("/v1/undrain");
  return "This node accepts work again.";
}

async function drain() {
  const left = await act("/v1/drain");
  return `Drained: ${count(left.shards, "shard")} and ${count(left.packets, "packet")} are still here.`;
}

export function NodePanel({ snapshot }) {
  const [key] = view.ids;
  const { me } = mesh.scene;
  if (snapshot.indexOf(key) === undefined)
    return (
      <>
        <h2>{key}</h2>
        <p class="sub">No such node or site is known here.</p>
        <Problems node={key} />
      </>
    );
  const node = snapshot.nodes.get(key);
  const contacts = snapshot.frame.contactsOf(key, view.t);
  const peers = new Map(
    contacts
      .filter((each) => each.begin <= view.t)
      .map((each) => [each.peer, remains(snapshot, each)]),
  );
  for (const { a, b, standing } of snapshot.known.values())
    if (standing && [a, b].includes(key)) peers.set(a === key ? b : a, "standing");
  const pair = (peer) => (
    <Go kind="pair" ids={[key, peer]}>
      {peer}
    </Go>
  );
  return (
    <>
      <h2>{key}</h2>
      <p class="sub">
        {whereabouts(snapshot, key)}
        {!node && "; no daemon is known there"}
      </p>
      <Problems node={key} />
      {me && key !== me && (
        <button class="action" onClick={() => select("route", [me, key])}>
          Route from {me}
        </button>
      )}
      {key === me && session.mayAct && (
        <Action
          task={node?.drained ? undrain : drain}
          question={!node?.drained && `${me} will take no work or packets until it is undrained.`}
        >
          {node?.drained ? "Undrain" : "Drain"}
        </Action>
      )}
      <Fault keys={view.ids} snapshot={snapshot} />
      <List
        title={!isLive() ? "As sampled" : key === me ? "This daemon" : "From gossip"}
        items={node ? factsOf(node) : []}
        row={([title, value]) => (
          <Row title={title} value={value} bad={title === "State" && stateOf(node)} />
        )}
      />
      <List
        title="Linked with"
        items={[...peers]}
        row={([peer, value]) => (
          <Row
            title={pair(peer)}
            bad={snapshot.hasFailed(key, peer)}
            value={snapshot.hasFailed(key, peer) ? "failed" : value}
          >
            {measuredOf(snapshot.link(key, peer))}
          </Row>
        )}
      />
      {snapshot.frame.index.has(key) && (
        <Passes title={key === me ? "Recent passes" : `Recent passes with ${me}`} peer={key} />
      )}
      <List
        title="Contacts to come"
        items={contacts.filter((each) => each.begin > view.t).sort((x, y) => x.begin - y.begin)}
        row={(each) => (
          <Row title={pair(each.peer)} value={`in ${duration(each.begin - view.t)}`} />
        )}
      />
      <List
        title="Near, but not linked"
        items={nearestUnlinked(snapshot, key, peers)}
        row={({ peer, km }) => <Row title={pair(peer)} value={`${whole(km)} km`} />}
      />
    </>
  );
}
