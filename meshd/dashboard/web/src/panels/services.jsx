// Services and served models: where they are, who uses them, and how they have moved.
import { clock, count, ms } from "../format.js";
import { models, services } from "../mesh.js";
import { goTo } from "../view.js";
import { Go, List, Row } from "./parts.jsx";

const WHY = { begun: "first", left: "the previous node left", lost: "the previous node was lost" };

const seconds = (time) => Date.parse(time) / 1000;

function Model({ model, node }) {
  const stage = (row) => (model.stages > 1 ? `stage ${row.stage + 1}: ` : "");
  const role = (row) =>
    row.switch_at ? `takes over at ${clock(seconds(row.switch_at))}` : row.role;
  return (
    <>
      <List
        title={`Replicas of ${model.name}`}
        items={model.replicas}
        row={(row) => (
          <Row
            title={[stage(row), node(row.node_name)]}
            value={row.state === "ready" ? role(row) : row.state}
            bad={row.state === "failed"}
          >
            {row.role === "serving" && `${Math.round(100 * row.busy)}% busy`}
          </Row>
        )}
      />
      <List
        title={`Clients of ${model.name}`}
        items={model.clients}
        row={(row) => (
          <Row title={node(row.node_name)} value={count(row.answers, "answer")}>
            {row.served_by && `from ${row.served_by}`}
            {row.hand_overs > 0 &&
              `${row.served_by ? "; " : ""}${count(row.hand_overs, "handover")}, the longest gap ${ms(row.gap_ms_max, 0)}`}
          </Row>
        )}
      />
      <List
        title={`Handovers of ${model.name}`}
        items={model.hand_overs.filter((row) => row.before).reverse()}
        row={(row) => (
          <Row
            title={[stage(row), node(row.before), " to ", node(row.after)]}
            value={
              <button class="go" onClick={() => goTo(seconds(row.at))}>
                {clock(seconds(row.at))}
              </button>
            }
          >
            {WHY[row.why]}
          </Row>
        )}
      />
    </>
  );
}

export function Services({ snapshot }) {
  const node = (name) => (snapshot.nodes.has(name) ? <Go kind="node" ids={[name]} /> : name);
  const elsewhere = models().filter((model) => model.status === "elsewhere");
  const running = services().filter((service) => service.status === "running");
  return (
    <>
      <List
        title="Services"
        items={[...running, ...elsewhere]}
        row={(each) =>
          each.keeper ? (
            <Row title={each.name} value={["controlled by ", node(each.keeper)]} />
          ) : (
            <Row title={each.service} value={node(each.node_name)} bad={each.code}>
              {each.message || count(each.hand_overs, "handover")}
              {each.next_name && `; next: ${each.next_name}`}
            </Row>
          )
        }
      />
      {models().map((model) => (
        <Model key={model.name} model={model} node={node} />
      ))}
    </>
  );
}
