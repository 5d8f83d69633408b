// The rollout of each resident program, as its nodes last reported it.
import { count, duration } from "../format.js";
import { residents } from "../mesh.js";
import { Go, List, Row } from "./parts.jsx";

// Any other state is a failure, or the error code of a refusal.
const ORDINARY =
  /^(held|ordered|fetching|waiting|proving|running|stopping|stopped(-locally)?|removing)$/;

const ABSENCES = { "holder-gone": "gone", "certificate-revoked": "revoked" };

// The last report of a node that cannot report says nothing about it now.
const stateOf = (row) => ABSENCES[row.code] ?? (row.code || row.state);

const roleOf = (row) => (row.left_out ? " (taken out)" : row.canary && " (canary)");

const isFailing = (row) => !row.left_out && !ORDINARY.test(stateOf(row));

// A long list is cut short, so the nodes that need attention come first.
const byUrgency = (a, b) => isFailing(b) - isFailing(a) || b.canary - a.canary;

function tally(rows) {
  const counts = new Map();
  for (const state of rows.map(stateOf)) counts.set(state, (counts.get(state) ?? 0) + 1);
  return [...counts].map(([state, nodes]) => `${nodes} ${state}`).join(", ");
}

function report(row) {
  if (row.state === "missing") return "The next update includes this node.";
  const facts = [
    row.version && `version ${row.version}`,
    row.restarts > 0 && count(row.restarts, "restart"),
    row.age_s === null ? "no report yet" : `reported ${duration(row.age_s)} ago`,
    row.code && `last state: ${row.state}`,
    row.error && `last error: ${row.error}`,
  ];
  return facts.filter(Boolean).join("; ");
}

// Whole numbers are exact, and others have six significant digits.
const figure = (value) =>
  Number.isSafeInteger(value) ? String(value) : String(Number(value.toPrecision(6)));

const Metrics = ({ metrics = {} }) =>
  Object.keys(metrics).length > 0 && (
    <span class="metrics">
      {Object.entries(metrics).map(([name, value]) => (
        <span>
          {name} <b>{figure(value)}</b>
        </span>
      ))}
    </span>
  );

function Rollout({ program, node }) {
  const missing = program.missing.map((name) => ({ node_name: name, state: "missing" }));
  const rows = [...program.nodes].sort(byUrgency).concat(missing);
  return (
    <List
      title={`Rollout of ${program.name}`}
      items={rows}
      row={(row) => (
        <Row title={[node(row.node_name), roleOf(row)]} value={stateOf(row)} bad={isFailing(row)}>
          {report(row)}
          <Metrics metrics={row.metrics} />
        </Row>
      )}
    >
      <p class="sub">
        Latest version: {program.version}. Nodes: {tally(rows)}.
        {!program.started_here && [" For its other nodes, ask ", node(program.origin_name), "."]}
      </p>
    </List>
  );
}

export function Residents({ snapshot }) {
  const node = (name) => (snapshot.nodes.has(name) ? <Go kind="node" ids={[name]} /> : name);
  return residents().map((program) => (
    <Rollout key={`${program.origin} ${program.name}`} program={program} node={node} />
  ));
}
