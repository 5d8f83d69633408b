// The panel while nothing is selected: what is wrong, what works, and what can be done.
import { act, session } from "../api.js";
import { clock, count, ms } from "../format.js";
import { isLive, jobs, mesh } from "../mesh.js";
import { goTo } from "../view.js";
import { idAndTime, isRemote, progressOf, showJob } from "./jobs.jsx";
import { slotsOf, stateOf } from "./network.jsx";
import { Go, List, Row, useTask } from "./parts.jsx";
import { Passes } from "./passes.jsx";
import { Problems } from "./problems.jsx";
import { RegionsLink } from "./regions.jsx";
import { Residents } from "./residents.jsx";
import { Services } from "./services.jsx";
import { Submit } from "./submit.jsx";

const roomOf = (node) =>
  [node.slots && slotsOf(node), node.gpus && count(node.gpus, "GPU")].filter(Boolean).join(", ");

function Connect() {
  const [run, busy, outcome] = useTask();
  function onSubmit(event) {
    event.preventDefault();
    run(async () => {
      const { name, warning } = await act("/v1/connect", {
        address: event.target.address.value.trim(),
      });
      return `Linked to ${name}. ${warning ?? ""}`;
    });
  }
  return (
    <>
      <h3>Connect another daemon</h3>
      <form onSubmit={onSubmit}>
        <input
          name="address"
          aria-label="Address"
          placeholder="what meshd id --address prints"
          required
        />
        <button class="action" aria-disabled={busy}>
          Connect
        </button>
      </form>
      {outcome}
    </>
  );
}

export function Overview({ snapshot }) {
  const { me, routes, has_orbits, faults, fault_kinds } = mesh.scene;
  const nodes = [...snapshot.nodes.values()].sort(
    (a, b) => !stateOf(a) - !stateOf(b) || (b.allocated ?? 0) - (a.allocated ?? 0),
  );
  const guests = [...mesh.work.jobs.keys()].filter(isRemote).reverse();
  const named = (ids, value) => (
    <Row
      value={value}
      title={
        <Go kind={ids[1] ? "pair" : "node"} ids={ids}>
          {ids.join(" and ")}
        </Go>
      }
    />
  );
  const job = (id, name) => (
    <button class="go" onClick={() => showJob(id)}>
      {name || id}
    </button>
  );
  return (
    <>
      <h2>{me ? `The mesh, as ${me} knows it` : "The run"}</h2>
      <List
        title="Injected faults"
        items={faults ?? []}
        row={(ids, index) => named(ids, fault_kinds?.[index])}
      />
      <List
        title="Failed links"
        items={snapshot.failed}
        row={(pair) => named(pair.map((i) => snapshot.names[i]))}
      />
      <Problems />
      <p class="sub">
        Click a node, a link or a shard to see why it is as it is. Shift-click a second node for the
        pair.
      </p>
      {isLive() && !has_orbits && (
        <p class="next">
          <b>This mesh has no constellation.</b> For a globe, restart the daemon with one:
          <samp>meshd up --constellation iridium --stations London,Sydney --city London</samp>
        </p>
      )}
      {mesh.scene.is_lattice && (
        <p class="sub">
          In a lattice, a daemon knows only the nodes near it and those that it talks to. The globe
          computes all other satellites from their orbits, and does not know whether they are alive.
        </p>
      )}
      <List
        title="Full links"
        items={snapshot.full}
        row={([from, to, waitMs]) => (
          <Row
            title={
              <Go kind="pair" ids={[from, to]}>
                {from} to {to}
              </Go>
            }
            value={`${ms(waitMs, 0)} wait`}
            bad
          />
        )}
      />
      <List
        title="Routes"
        items={routes}
        row={(ends) => (
          <Row
            title={
              <Go kind="route" ids={ends}>
                {ends.join(" to ")}
              </Go>
            }
          />
        )}
      />
      {isLive() && has_orbits && <RegionsLink />}
      <Passes title="Recent passes" />
      <Residents snapshot={snapshot} />
      <Services snapshot={snapshot} />
      <List
        title={me ? "Jobs that this daemon accepted" : "Jobs"}
        items={jobs()}
        row={(each) => (
          <Row
            title={job(each.job, each.name)}
            value={progressOf(each)}
            bad={each.status === "failed"}
          >
            <small>{idAndTime(each.job, each.submitted_at)}</small>
          </Row>
        )}
      />
      <List
        title="Remote jobs that ran shards here"
        items={guests}
        row={(id) => (
          <Row title={job(id)}>
            <small>{idAndTime(id)}</small>
          </Row>
        )}
      />
      {session.mayAct && (
        <>
          <Submit />
          <Connect />
        </>
      )}
      <List
        title="Zones with a known load"
        items={mesh.scene.zones}
        row={(zone) => (
          <Row
            title={<Go kind="node" ids={[zone.first]} />}
            value={`${zone.used} of ${zone.slots} used`}
          >
            Reported by {zone.reported} of the {zone.satellites} satellites from this one on
          </Row>
        )}
      />
      <List
        title={me ? "Nodes and their slots, as last reported" : "Nodes"}
        items={nodes}
        row={(node) => (
          <Row
            title={<Go kind="node" ids={[node.key]} />}
            bad={stateOf(node)}
            value={stateOf(node) || roomOf(node)}
          />
        )}
      />
      <List
        title="Events"
        items={isLive() ? [...mesh.events].reverse() : mesh.events}
        row={(event) => (
          <Row
            title={
              <button class="go" onClick={() => goTo(event.at_s)}>
                {event.kind}
              </button>
            }
            value={clock(event.at_s)}
          >
            {event.text}
          </Row>
        )}
      />
    </>
  );
}
