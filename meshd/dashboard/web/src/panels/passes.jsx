// The daemon's recent passes: when each was predicted, and when its link was up.
import { clock } from "../format.js";
import { passes } from "../mesh.js";
import { Go, List, Row } from "./parts.jsx";

const FAULTS = ["late", "early", "interrupted", "missed"];

const seconds = (time) => time && Date.parse(time) / 1000;
const period = (ends) => ends.map((t) => (t ? clock(t) : "…")).join(" to ");
const sentence = (text) => `${text[0].toUpperCase()}${text.slice(1)}.`;

// The predicted time above the actual one, on one scale. An end that is not known is the edge.
function Pass({ row, now }) {
  const predicted = [row.predicted_start, row.predicted_end].map(seconds);
  const actual = [row.actual_start, row.actual_end].map(seconds);
  const linked = [actual[0], actual[1] ?? now];
  const known = [...predicted, ...(actual[0] ? linked : [])].filter(Boolean);
  const [first, last] = [Math.min(...known), Math.max(...known)];
  const share = (t, unknown) =>
    t && last > first ? (100 * (t - first)) / (last - first) : unknown;
  const bar = (kind, [from, to]) => (
    <i
      class={kind}
      style={{ marginLeft: `${share(from, 0)}%`, marginRight: `${100 - share(to, 100)}%` }}
    />
  );
  const isBad = FAULTS.includes(row.outcome);
  return (
    <Row title={<Go kind="node" ids={[row.peer]} />} value={row.message} bad={isBad}>
      <small class="pass">
        predicted {period(predicted)}
        {bar("predicted", predicted)}
        {actual[0] ? `linked ${period(actual)}` : "no link"}
        {actual[0] && bar(isBad ? "faulty" : "linked", linked)}
      </small>
    </Row>
  );
}

// `peer` selects the passes of one site.
export function Passes({ title, peer }) {
  const answer = passes(peer);
  if (!answer) return null;
  const { outcomes, trend, message } = answer.summary;
  const counts = Object.entries(outcomes).map(([name, n]) => `${name.replace("-", " ")}: ${n}`);
  const since = answer.since.slice(0, 19).replace("T", " ");
  return (
    <List
      title={title}
      items={[...answer.passes].reverse()}
      atFirst={4}
      row={(row) => <Pass row={row} now={seconds(answer.now)} />}
    >
      <p class="sub">
        Since {since} UTC ({counts.join(", ")}).
      </p>
      {message && <p class={trend ? "bad" : "sub"}>{sentence(message)}</p>}
      {answer.warnings.map((warning) => (
        <p class="sub">{sentence(warning)}</p>
      ))}
    </List>
  );
}
