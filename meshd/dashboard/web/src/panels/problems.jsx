// The problems that nodes have reported, each with the age of its report.
import { duration } from "../format.js";
import { mesh } from "../mesh.js";
import { Go, List, Row } from "./parts.jsx";

const DAY_S = 86400;

function ageOf({ age_s }) {
  if (age_s < 1) return "now";
  return `${age_s < 2 * DAY_S ? duration(age_s) : `${Math.floor(age_s / DAY_S)} days`} ago`;
}

// Lists the problems of the node with this key, with their advice, or else those of all nodes.
export function Problems({ node }) {
  return (
    <List
      title="Problems"
      items={mesh.scene.problems?.filter((each) => !node || each.node === node) ?? []}
      row={(each) => (
        <Row title={node ? "" : <Go kind="node" ids={[each.node]} />} value={each.code} bad>
          {each.message}
          <small class="block">
            {each.witness ? `Seen by ${each.witness}` : "Reported"} {ageOf(each)}
          </small>
          {node && <small class="block">Advice: {each.advice}</small>}
        </Row>
      )}
    />
  );
}
