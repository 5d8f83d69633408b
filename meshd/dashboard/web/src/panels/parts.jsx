// What the panels are made of. Preact sets all text as text.
import { useState } from "preact/hooks";
import { act, session } from "../api.js";
import { mesh } from "../mesh.js";
import { select } from "../view.js";

const ROWS_AT_FIRST = 12;

export const Go = ({ kind, ids, children }) => (
  <button class="go" onClick={() => select(kind, ids)}>
    {children ?? ids[0]}
  </button>
);

export const Row = ({ title, value, bad, children }) => (
  <li>
    <div class="top">
      <div>{title}</div>
      <span class={bad ? "bad" : ""}>{value}</span>
    </div>
    {children ? <p>{children}</p> : null}
  </li>
);

export function List({ title, items, row, atFirst = ROWS_AT_FIRST, children }) {
  const [shown, setShown] = useState(atFirst);
  return (
    items.length > 0 && (
      <section aria-label={title}>
        <h3>{title}</h3>
        {children}
        <ul class="rows">{items.slice(0, shown).map(row)}</ul>
        {items.length > shown && (
          <button class="go sub" onClick={() => setShown(shown * 5)}>
            and {items.length - shown} more
          </button>
        )}
      </section>
    )
  );
}

// Returns a function that runs a task, whether one runs, and a line with what came of it.
// Its button must not be disabled meanwhile, because that would take away its focus.
export function useTask() {
  const [state, setState] = useState({});
  async function run(task) {
    if (state.busy) return;
    setState({ busy: true, text: "Working…" });
    try {
      setState({ text: await task() });
    } catch (error) {
      setState({ text: error.message, bad: true });
    }
  }
  return [
    run,
    state.busy,
    state.text && (
      <p role="status" class={state.bad ? "outcome bad" : "outcome"}>
        {state.text}
      </p>
    ),
  ];
}

export function Action({ task, question, children }) {
  const [run, busy, outcome] = useTask();
  return (
    <>
      <button
        class="action"
        aria-disabled={busy}
        onClick={() => (busy || !question || confirm(question)) && run(task)}
      >
        {children}
      </button>
      {outcome}
    </>
  );
}

// In a laboratory: fails a node, or the link between two, or restores it.
export function Fault({ keys, snapshot }) {
  const nodes = keys.map((key) => snapshot.nodes.get(key)?.id);
  if (!session.mayAct || !mesh.scene.faults || nodes.includes(undefined)) return null;
  const isFailed = mesh.scene.faults.some(
    (fault) => fault.length === keys.length && keys.every((key) => fault.includes(key)),
  );
  async function toggle() {
    await act("/v1/faults", { nodes, failed: !isFailed });
    return isFailed
      ? "Restored: links return with the next dial."
      : "Nothing passes now. The mesh notices in a few seconds.";
  }
  return (
    <Action task={toggle}>
      {isFailed ? "Restore" : "Fail"} this {keys[1] ? "link" : "node"}
    </Action>
  );
}
